//! The navigation, and the state of the page beside it.

use maud::{Markup, html};

use super::{PageContext, notices};
use crate::page::Section;

/// The sections with their addresses, names and keys.
const SECTIONS: [(Section, &str, &str, &str); 5] = [
    (Section::Now, "/ui/", "Now", "g n"),
    (Section::Requests, "/ui/requests", "Requests", "g r"),
    (Section::Stacks, "/ui/compose", "Stacks", "g s"),
    (Section::Processes, "/ui/processes", "Processes", "g p"),
    (Section::Cluster, "/ui/cluster", "Cluster", "g c"),
];

/// The pages of [`Section::More`].
const MORE: [(&str, &str); 8] = [
    ("/ui/tasks", "Tasks"),
    ("/ui/events", "Events"),
    ("/ui/specs", "Specs"),
    ("/ui/triggers", "Triggers"),
    ("/ui/variables", "Variables"),
    ("/ui/secrets", "Secrets"),
    ("/ui/volumes", "Volumes"),
    ("/ui/access", "Access"),
];

/// The addresses of the pages in the header.
pub fn navigation() -> impl Iterator<Item = &'static str> {
    SECTIONS.into_iter().map(|(_, address, ..)| address).chain(MORE.map(|(address, _)| address))
}

fn is_offered(context: Option<&PageContext>, address: &'static str) -> bool {
    context.is_none_or(|context| !context.denied.contains(&address))
}

/// Renders the header with the links that the user may open. `current_section` is marked as the open one.
pub(super) fn header(current_section: Option<Section>, context: Option<&PageContext>) -> Markup {
    let aria_current = |section: Section| (current_section == Some(section)).then_some("page");
    html! {
        header {
            a.brand href="/ui/" { "Capstan" }
            nav aria-label="Sections" {
                @for (section, address, name, keys) in SECTIONS {
                    @if is_offered(context, address) {
                        a href=(address) data-key=(keys) aria-current=[aria_current(section)] {
                            (name)
                            @if section == Section::Cluster { (notices::findings(context)) }
                        }
                    } @else if section == Section::Cluster {
                        // The script updates this element.
                        span hidden { (notices::findings(context)) }
                    }
                }
                details.menu {
                    summary aria-current=[aria_current(Section::More)] { "More" }
                    (more(context))
                }
            }
            (notices::lag(context))
            // The script writes "live", or the time of the state that the page shows.
            span id="live" data-own {}
            button.plain type="button" data-choice="zone" title="Show times in your zone, or in UTC" { "UTC" }
            form.find action="/ui/requests" role="search" {
                input type="search" id="find" name="find" data-key="/" placeholder="Find"
                    title="Key: /" aria-label="Find requests, processes, tasks and machines";
            }
        }
    }
}

/// The header of a document that shows no data of the cluster. It marks no section as the current one.
pub(super) fn without_context() -> Markup {
    let current_section = None;
    let context = None;
    header(current_section, context)
}

/// Renders the content of the header's menu: further pages, browser settings, and the button to sign in or out.
fn more(context: Option<&PageContext>) -> Markup {
    html! {
        div {
            @for (address, name) in MORE { @if is_offered(context, address) { a href=(address) { (name) } } }
            hr;
            button.plain type="button" data-choice="theme" { "Theme: system" }
            button.plain type="button" data-key="y" data-copy-link { "Copy link" }
            button.plain type="button" data-key="?" data-dialog="keys" { "Keys" }
            hr;
            @match context.and_then(|context| context.user.as_ref()) {
                Some(user) => {
                    p { "Signed in as " b { (user) } }
                    button.plain type="button" data-sign-out { "Sign out" }
                }
                None => button.plain type="button" data-sign-in { "Sign in" },
            }
        }
    }
}
