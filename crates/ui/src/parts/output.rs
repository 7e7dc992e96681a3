//! A panel with the output of a job or an instance.

use std::collections::HashMap;

use capstan_types::spin_cycle::UtcTime;
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use super::{StatusStyle, ansi, clock};
use crate::page::{Block, Row};

/// A line of an output.
#[derive(Debug, Clone, Copy, Default)]
pub struct OutputLine<'a> {
    /// When it was written; `None` if that is not known.
    pub at: Option<UtcTime>,
    /// Its writer, if the panel has several.
    pub instance: Option<&'a str>,
    pub text: &'a str,
    pub is_stderr: bool,
    /// [`StatusStyle::Bad`] for errors; [`StatusStyle::Idle`] for lines that the page adds, such as the end of an instance.
    pub style: Option<StatusStyle>,
}

/// A panel with the last lines of an output. It scrolls to new lines as long as the reader is at its
/// end, and never replaces a line. `id` names the object, such as a job and its try.
///
/// `tools` are more controls above the lines, `raw` is the address of the whole output, and `end` says below
/// the lines whether more will come.
pub fn output(id: &str, lines: &[OutputLine<'_>], tools: Markup, raw: Option<&str>, end: Markup) -> Block {
    let tools = html! {
        (tools)
        input type="search" id={ (id) "-filter" } data-filter placeholder="Filter lines"
            aria-label="Filter lines";
    };
    output_with_search(id, lines, tools, raw, end)
}

/// Renders a panel of output lines like [`output`], but without a filter field, for `tools` that have their own
/// search.
pub fn output_with_search(
    id: &str,
    lines: &[OutputLine<'_>],
    tools: Markup,
    raw: Option<&str>,
    end: Markup,
) -> Block {
    // The oldest lines leave the panel, so a line is named by its content instead of its number.
    let mut repeats_by_hash: HashMap<u64, u32> = HashMap::new();
    let rows = lines.iter().map(|line| {
        let content = format!("{:?} {}{}", line.at, line.instance.unwrap_or_default(), line.text);
        let hash = xxh3_64(content.as_bytes()) >> 32;
        let repeat = repeats_by_hash.entry(hash).and_modify(|repeat| *repeat += 1).or_insert(0);
        let id = format!("{id}-{hash:08x}-{repeat}");
        let markup = html! {
            div id=(id) class=[line.style.map(StatusStyle::class)] {
                @if let Some(at) = line.at { time data-at=(at) { (clock(at)) } }
                @if let Some(instance) = line.instance { b.instance { (instance) } }
                @if line.is_stderr { abbr title="standard error" { "err" } }
                span { (coloured(line.text)) }
            }
        };
        Row::new(id, markup)
    });
    Block::list(id, rows.collect(), |rows| {
        html! {
            div.output {
                div.tools {
                    (tools)
                    label.plain { input.wrap type="checkbox" id={ (id) "-wrap" } checked; "Wrap" }
                    button.plain type="button" data-copy-lines { "Copy" }
                    @if let Some(raw) = raw { a href=(raw) { "Raw" } }
                }
                div.lines id={ (id) "-rows" } data-output tabindex="0" role="region" aria-label="Output" {
                    (rows)
                }
                div.end { (end) }
            }
        }
    })
}

/// Output with its colours, and with links where it has the address of a web page.
pub fn coloured(text: &str) -> Markup {
    html! {
        @for (style, piece) in ansi::pieces(text) {
            @let classes = style.classes();
            @if classes.is_empty() { (linkify(&piece)) } @else { span class=(classes) { (linkify(&piece)) } }
        }
    }
}

/// Renders the text with each `http://` or `https://` URL as a link.
fn linkify(text: &str) -> Markup {
    const URL_DELIMITERS: [char; 6] = ['"', '\'', '<', '>', '`', '|'];
    let mut pieces = Vec::new();
    let mut consumed = 0;
    for (start, _) in text.match_indices("http") {
        let url = &text[start..];
        let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        let has_host = host.is_some_and(|host| host.starts_with(|c: char| c.is_alphanumeric() || c == '['));
        let is_inside_previous_link = start < consumed;
        if is_inside_previous_link || !has_host {
            continue;
        }
        let end = url.find(|c: char| c.is_whitespace() || URL_DELIMITERS.contains(&c));
        // A sentence may end after the URL.
        let url = url[..end.unwrap_or(url.len())].trim_end_matches(['.', ',', ';', ':', ')']);
        pieces.push((&text[consumed..start], url));
        consumed = start + url.len();
    }
    html! {
        @for (before, url) in pieces {
            (before) a href=(url) rel="noreferrer" target="_blank" { (url) }
        }
        (&text[consumed..])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{
        changes::SentPage,
        page::{Page, Section},
    };

    #[test]
    fn web_addresses_become_links() {
        let link = |address: &str| {
            format!("<a href=\"{address}\" rel=\"noreferrer\" target=\"_blank\">{address}</a>")
        };
        let cases = [
            ("no address: http, http://, https:// or xhttps", None),
            ("see https://a.example/x?y=1.", Some(("see ", "https://a.example/x?y=1", "."))),
            ("(http://[::1]:80/) too", Some(("(", "http://[::1]:80/", ") too"))),
            ("http://a.example/http://b", Some(("", "http://a.example/http://b", ""))),
        ];
        for (text, parts) in cases {
            let expected = parts.map_or_else(
                || text.to_owned(),
                |(before, address, after)| format!("{before}{}{after}", link(address)),
            );
            assert_eq!(linkify(text).0, expected);
        }
        assert_eq!(linkify("javascript:alert(1)").0, "javascript:alert(1)");
        assert_eq!(
            linkify("http://a.example/\"><b>").0,
            format!("{}&quot;&gt;&lt;b&gt;", link("http://a.example/"))
        );
    }

    #[test]
    fn a_line_has_its_instance_its_stream_and_its_colours() {
        let text = "\x1b[31m<b>\x1b[0m end";
        let lines = [OutputLine { instance: Some("web/1"), text, is_stderr: true, ..OutputLine::default() }];
        let blocks = vec![output("log", &lines, html! {}, None, html! {})];
        let html = Page { title: String::new(), section: Section::Requests, blocks }.content().0;
        let expected = concat!(
            r#"<b class="instance">web/1</b><abbr title="standard error">err</abbr>"#,
            r#"<span><span class="ansi-red">&lt;b&gt;</span> end</span>"#,
        );
        assert!(html.contains(expected), "{html}");
    }

    #[test]
    fn new_lines_are_added_and_no_line_is_replaced() {
        let page = |lines: &[&str]| {
            let lines: Vec<_> =
                lines.iter().map(|text| OutputLine { text, ..OutputLine::default() }).collect();
            let block = output("log", &lines, html! {}, None, html! {});
            Page { title: "t".to_owned(), section: Section::Requests, blocks: vec![block] }
        };
        let steps = SentPage::of(&page(&["a", "b", "b"])).steps_to(&page(&["b", "b", "b", "c"]));
        let names: Vec<Value> =
            steps.unwrap().as_array().unwrap().iter().map(|step| step[0].clone()).collect();
        assert_eq!(names, ["cut", "add", "version"]);
    }
}
