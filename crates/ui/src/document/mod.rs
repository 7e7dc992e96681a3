//! The HTML document around a page: its head, navigation, notices, dialogs and icons.
//!
//! A browser cannot send a token with its first call. If calls need one, it gets a [`frame`], whose script
//! loads the same address with the token, or lets the user sign in. `capstan ui` opens a page with a one-time
//! code behind its address, as in `/ui/requests#code=CODE`, which the script exchanges for a session.
//!
//! The script follows the page at `GET /ui/live?page=ADDRESS&version=VERSION`. `ADDRESS` is the path of the
//! page with its query, and `VERSION` is [`PageContext::version`]. Each line of the response is a step or a list of
//! steps, as JSON: [`SentPage::steps_to`](crate::changes::SentPage::steps_to) and [`PageContext::state`] make them. An
//! empty line is a heartbeat. The script connects again after 30 s without any line.

mod dialogs;
mod header;
mod icons;
mod notices;

use capstan_types::spin_cycle::UtcTime;
use maud::{DOCTYPE, Markup, html};

pub use self::header::navigation;
use crate::{assets, page::Page};

/// The facts around a page: its version, the user, the node and the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageContext {
    /// The version of the page, from [`SentPage::version`](crate::changes::SentPage::version). The script does not
    /// follow a page with an empty one, such as an error.
    pub version: String,
    /// The user's name; `None` for an anonymous caller.
    pub user: Option<String>,
    /// The name of this node.
    pub node: String,
    /// The names of the other nodes, with the addresses of their HTTP servers, such as `http://10.0.0.12:8641`.
    pub others: Vec<(String, String)>,
    /// When this node lost its leader; `None` while it has one.
    pub leaderless_since: Option<UtcTime>,
    /// When the state that the page shows was current. Only pages without a leader show it.
    pub state_at: UtcTime,
    /// The committed entries that this node has not applied; 0 while they are few.
    pub behind: u64,
    /// The number of problems that the doctor finds in the cluster.
    pub findings: usize,
    /// The addresses of the [`navigation`] that the user may not open.
    pub denied: Vec<&'static str>,
    /// The wall clock of this node.
    pub now: UtcTime,
}

/// The HTML document of a page.
pub fn document(page: &Page, context: &PageContext) -> String {
    let title = format!("{} · Capstan", page.title);
    let notices = notices::notices(context, context.now);
    let main = html! { main id="main" tabindex="-1" data-version=(context.version) { (page.content()) } };
    html_document(&title, header::header(Some(page.section), Some(context)), notices, main)
}

/// A document without a page, and without any data of the cluster.
pub fn frame() -> String {
    let main = html! { main id="main" tabindex="-1" data-frame {} };
    html_document("Capstan", header::without_context(), notices::empty(), main)
}

/// Renders a page without cluster data, such as the reason for a refusal, for a caller who may not see that data. The
/// script does not keep this page up to date.
pub fn refusal(page: &Page) -> String {
    let title = format!("{} · Capstan", page.title);
    let main = html! { main id="main" tabindex="-1" { (page.content()) } };
    html_document(&title, header::without_context(), notices::empty(), main)
}

fn html_document(title: &str, header: Markup, notices: Markup, main: Markup) -> String {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                title { (title) }
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                // The browser waits for the script, which sets the theme before anything shows.
                script src=(assets::script().path) {}
                link rel="stylesheet" href=(assets::style().path);
                link rel="icon" type="image/svg+xml" href=(assets::icon().path);
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                (icons::sprite())
                (header)
                (notices)
                (main)
                (dialogs::dialogs())
            }
        }
    };
    document.into_string()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::page::{Block, Section};

    fn time(text: &str) -> UtcTime {
        UtcTime::parse(text).unwrap()
    }

    fn context() -> PageContext {
        PageContext {
            denied: Vec::new(),
            version: "v1".to_owned(),
            user: Some("ann".to_owned()),
            node: "1".to_owned(),
            others: vec![
                ("2".to_owned(), "http://10.0.0.12:8641".to_owned()),
                ("3".to_owned(), "http://10.0.0.13:8641".to_owned()),
            ],
            leaderless_since: None,
            state_at: time("2026-11-21T02:51:07Z"),
            behind: 0,
            findings: 0,
            now: time("2026-11-21T02:51:13Z"),
        }
    }

    fn shown(context: &PageContext) -> String {
        let blocks = vec![Block::new("one", html! { "content" })];
        document(&Page { title: "upgrade-fleet".to_owned(), section: Section::Requests, blocks }, context)
    }

    #[test]
    fn a_document_has_its_page_between_navigation_and_dialogs() {
        let shown = shown(&context());
        assert!(shown.starts_with("<!DOCTYPE html>"), "{shown}");
        for part in [
            "<title>upgrade-fleet · Capstan</title>",
            " data-version=\"v1\"><section id=\"one\">content</section></main>",
            "href=\"/ui/requests\" data-key=\"g r\" aria-current=\"page\"",
            "Signed in as <b>ann</b>",
        ] {
            assert!(shown.contains(part), "{part} in {shown}");
        }
        assert_eq!(shown.matches("aria-current").count(), 1);
    }

    #[test]
    fn a_caller_without_rights_sees_no_data() {
        let frame = frame();
        assert!(frame.contains("<main id=\"main\" tabindex=\"-1\" data-frame></main>"), "{frame}");
        let blocks = vec![Block::new("one", html! { "reason" })];
        let refusal = refusal(&Page { title: "Not allowed".to_owned(), section: Section::Now, blocks });
        assert!(
            refusal.contains(" tabindex=\"-1\"><section id=\"one\">reason</section></main>"),
            "{refusal}"
        );
        for document in [frame, refusal] {
            assert!(!document.contains("Signed in as") && !document.contains("data-version"), "{document}");
        }
    }

    #[test]
    fn the_script_finds_its_elements() {
        let leaderless = PageContext { leaderless_since: Some(context().now), ..context() };
        let shown = shown(&leaderless);
        let mut ids = assets::script().content.split("byId(\"").skip(1).peekable();
        assert!(ids.peek().is_some());
        for id in ids {
            let id = id.split('"').next().unwrap();
            assert_eq!(shown.matches(&format!("id=\"{id}\"")).count(), 1, "{id}");
        }
    }

    /// The content security policy of the pages forbids inline styles and scripts.
    #[test]
    fn nothing_is_inline() {
        for html in [shown(&context()), frame()] {
            assert!(!html.contains("style=") && !html.contains("<style"), "{html}");
            assert_eq!(html.matches("<script").count(), html.matches("<script src=\"/ui/assets/").count());
        }
    }

    #[test]
    fn a_page_says_what_its_node_lacks() {
        let healthy = shown(&context());
        let ill = PageContext {
            leaderless_since: Some(time("2026-11-21T02:51:07Z")),
            behind: 311,
            findings: 2,
            ..context()
        };
        let shown = shown(&ill);
        for part in [
            "No leader for",
            ">6 s</time>",
            "This page shows the state of",
            "311 entries behind",
            "2 problems",
        ] {
            assert!(shown.contains(part), "{part} in {shown}");
            assert!(!healthy.contains(part), "{part} in {healthy}");
        }
    }

    #[test]
    fn the_state_changes_only_with_its_facts() {
        let html = |context: &PageContext| match context.state() {
            Value::Array(step) if step[0] == "state" => step[1]["html"].as_str().unwrap().to_owned(),
            other => panic!("{other}"),
        };
        let leaderless = PageContext { leaderless_since: Some(time("2026-11-21T02:51:07Z")), ..context() };
        let later = PageContext { now: time("2026-11-21T02:59:00Z"), ..leaderless.clone() };
        assert_eq!(leaderless.state(), later.state());
        assert_ne!(leaderless.state(), context().state());
        let document = shown(&context());
        for element in ["notices", "lost", "lag", "findings"] {
            let id = format!("id=\"{element}\"");
            assert!(html(&leaderless).contains(&id), "the state has no {element}");
            assert_eq!(document.matches(&id).count(), 1, "{element}");
        }
    }
}
