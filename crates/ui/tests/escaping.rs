//! All text stays text: no name, error or output can add an element or an attribute to a page.

use std::{fs, path::Path};

use capstan_types::spin_cycle::UtcTime;
use capstan_ui::{
    document::{PageContext, document},
    page::{Block, Page, Row, Section},
    parts::{self, Action, Field, OutputLine, StatusStyle, Tab},
};
use maud::{Markup, html};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::json;

/// Text with many characters that mean something in HTML.
fn text() -> impl Strategy<Value = String> {
    let special = [
        "<",
        ">",
        "\"",
        "'",
        "&",
        "=",
        "/",
        " ",
        "\n",
        "\0",
        "&lt;",
        "]]>",
        "-->",
        "</a><script>",
        "\" onfocus=\"",
        "javascript:",
        "\u{1b}[1m",
    ];
    let piece =
        prop_oneof![select(special.to_vec()).prop_map(str::to_owned), any::<char>().prop_map(String::from)];
    vec(piece, 1..8).prop_map(|pieces| pieces.concat())
}

/// A page that has the text wherever the parts and the document take one.
fn page(text: &str) -> String {
    let moment = UtcTime::from_unix_nanos(0);
    let own = || text.to_owned();
    let action = Action {
        label: own(),
        method: "POST",
        path: own(),
        body: Some(json!({ text: text })),
        ask: Some(own()),
        fields: vec![Field { name: own(), label: own(), value: own(), is_number: false }],
        seen: Some(own()),
        refused: Some(own()),
        is_main: true,
        then: Some(own()),
        shows: None,
    };
    let tab = Tab { name: text, address: own(), key: Some("t"), is_open: true };
    let some_text = || html! { (text) };
    let all: [Markup; 12] = [
        parts::head(
            text,
            parts::badge(StatusStyle::Good, text),
            action.button(),
            &[some_text(), some_text()],
        ),
        parts::tabs(&[tab]),
        parts::find("/ui/requests", "find", text, text),
        parts::problem(StatusStyle::Bad, text, some_text(), Some(text), html! {}),
        parts::command(text),
        parts::copy_link(),
        parts::empty(text, Some(text)),
        parts::failure(text),
        parts::icon(StatusStyle::Asks, text),
        parts::bar(&[(StatusStyle::Runs, 1)], 2, text),
        parts::at(moment),
        parts::took(moment, None, moment),
    ];
    let row = Row::new("row", html! { li id="row" title=(text) { (text) } });
    let page = Page {
        title: own(),
        section: Section::Requests,
        blocks: vec![
            Block::new("all", html! { @for part in &all { (part) } }),
            Block::list("list", vec![row], |rows| html! { ul id="list-rows" { (rows) } }),
        ],
    };
    let around = PageContext {
        version: own(),
        user: Some(own()),
        node: own(),
        others: vec![(own(), own())],
        leaderless_since: Some(moment),
        state_at: moment,
        behind: 1_000,
        findings: 1,
        denied: Vec::new(),
        now: moment,
    };
    document(&page, &around)
}

/// What is left of HTML without its texts and the values of its attributes.
fn structure(html: &str) -> String {
    let mut is_tag = false;
    let mut is_value = false;
    let mut structure = String::new();
    for c in html.chars() {
        match c {
            '"' if is_tag => is_value = !is_value,
            _ if is_value => {}
            '<' => is_tag = true,
            '>' => is_tag = false,
            _ if !is_tag => {}
            _ => structure.push(c),
        }
        if c == '>' && !is_value {
            structure.push('\n');
        }
    }
    structure
}

/// The text that a browser shows for escaped text.
fn shown(escaped: &str) -> String {
    escaped.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

proptest! {
    #[test]
    fn text_never_becomes_markup(text in text()) {
        let html = page(&text);
        prop_assert_eq!(structure(&html), structure(&page("x")));
        let (_, title) = html.split_once("<title>").unwrap();
        let (title, _) = title.split_once(" · Capstan</title>").unwrap();
        prop_assert_eq!(shown(title), text);
    }

    /// Outputs may only add links to web pages, and colours.
    #[test]
    fn outputs_add_nothing_but_links(text in text(), address in "https?://[a-z\"'<>&]{1,20}") {
        let text = format!("{text}{address}{text}");
        let lines = [OutputLine { text: &text, style: Some(StatusStyle::Bad), ..OutputLine::default() }];
        let block = parts::output("log", &lines, html! {}, Some(&text), html! { (text) });
        let html = Page { title: String::new(), section: Section::Now, blocks: vec![block] }.content().0;
        let (_, lines) = html.split_once("aria-label=\"Output\">").unwrap();
        let (lines, _) = lines.split_once("<div class=\"end\">").unwrap();
        for tag in structure(lines).lines().filter(|tag| !tag.is_empty()) {
            let is_known = ["div id= class=", "span", "span class=", "/span", "/div", "a href= rel= target=", "/a"].contains(&tag);
            prop_assert!(is_known, "<{}> in {}", tag, lines);
        }
        let links = lines.matches("<a href=\"").count();
        let web_links = lines.matches("<a href=\"http://").count() + lines.matches("<a href=\"https://").count();
        prop_assert_eq!(links, web_links);
    }
}

/// clippy refuses the types that put text into a page as it is. It does not see their constructors.
#[test]
fn no_source_has_a_way_around_the_escaping() {
    fn check(directory: &Path) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                check(&path);
                continue;
            }
            let source = fs::read_to_string(&path).unwrap();
            for way in ["PreEscaped", "render_to", ".0.push_str"] {
                assert!(!source.contains(way), "{way} in {}", path.display());
            }
        }
    }
    check(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src")));
}
