//! The files of one version, and the text of a file.

use capstan_types::{
    cluster::SpecsVersion,
    input::search::quoted,
    words::{size, version::short},
};
use maud::html;

use super::{PATH, all_versions_link, difference_address, page_of, push_facts, version_address};
use crate::{
    page::{Block, Page},
    pages::{
        amounts::count,
        text::{address, shortened},
    },
    parts::{StatusStyle, badge, command, empty, head},
};

/// The most files in a list.
const FILES_MAX: usize = 100;
/// The page has a search field from this number of files on.
const FILES_TO_SEARCH: u64 = 10;
/// The most lines of a file on a page.
const LINES_MAX: u64 = 1_000;
/// The longest line on a page, in characters.
const LINE_CHARS_MAX: usize = 1_000;
/// The lines before the one that a link leads to.
const LINES_BEFORE: u64 = 20;

/// The data of the page of one version of the specs, without the contents of its files.
#[derive(Debug, Clone)]
pub struct Version {
    pub version: SpecsVersion,
    /// The version in use.
    pub current: String,
    /// The files whose paths have [`Self::find`] in them.
    pub files: Vec<VersionFile>,
    /// The text in the field.
    pub find: String,
    pub may_revert: bool,
}

/// The path and size of one file in a version of the specs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionFile {
    pub path: String,
    pub bytes: u64,
}

/// A file of a version.
#[derive(Debug, Clone)]
pub struct SpecFile {
    pub version: SpecsVersion,
    pub path: String,
    pub text: String,
    /// The first line on the page, counted from 1.
    pub from: u64,
}

/// The address of a line in a file.
pub(super) fn line_address(version: &str, file: &str, line: u64) -> String {
    let from = line.saturating_sub(LINES_BEFORE).max(1);
    format!("{}#L{line}", file_page_address(version, file, from))
}

/// The address of the page that begins with this line.
fn file_page_address(version: &str, file: &str, line: u64) -> String {
    let line = if line > 1 { line.to_string() } else { String::new() };
    address(PATH, &[("version", version), ("file", file), ("line", &line)])
}

/// Renders the page of one version: its heading with links to diffs, a search field if it has many files, and the
/// list of its files.
pub fn version_page(shown: &Version) -> Page {
    let Version { version, current, files, find, may_revert } = shown;
    let id = &*version.version;
    let is_current = id == current;
    let in_use_badge = if is_current {
        badge(StatusStyle::Good, "in use")
    } else {
        html! {}
    };
    let links = html! {
        @if let Some(parent) = &version.parent { a.go href=(difference_address(parent, id)) { "Changes" } }
        @if !is_current && *may_revert { a.go href=(difference_address(current, id)) { "Revert…" } }
    };
    let mut facts = vec![all_versions_link()];
    facts.extend(push_facts(version));
    facts.push(html! { (count(version.file_count, "file")) ", " (size(version.bytes)) });

    let title = format!("Specs {}", short(id));
    let top = html! {
        (head(&title, in_use_badge, links, &facts))
        @if version.file_count >= FILES_TO_SEARCH || !find.is_empty() {
            form.find action=(PATH) role="search" {
                input type="hidden" name="version" value=(id);
                input type="search" id="find-file" name="find" value=(find) data-key="/"
                    placeholder="Find: a part of a path" aria-label="Find: a part of a path";
            }
        }
    };

    let list = html! {
        @if files.is_empty() { (empty("No file has such a path.", None)) }
        ul.files id="files-rows" {
            @for file in files.iter().take(FILES_MAX) {
                li {
                    a href=(file_page_address(id, &file.path, 1)) { (file.path) }
                    " " small.dim { (size(file.bytes)) }
                }
            }
        }
        @if files.len() > FILES_MAX {
            p.dim { "and " (files.len() - FILES_MAX) " more: find them by their paths" }
        }
    };
    let command_line = command(&format!("capstan spec show --version {}", short(id)));
    page_of(
        title,
        vec![Block::new("top", top), Block::new("files", list), Block::new("command", command_line)],
    )
}

/// Renders up to `LINES_MAX` numbered lines of a file, with links to the previous and the next page.
pub fn file_page(shown: &SpecFile) -> Page {
    let SpecFile { version, path, text, from } = shown;
    let id = &*version.version;
    let line_count = text.lines().count() as u64;
    let from = (*from).clamp(1, line_count.max(1));
    let next_page_line = from + LINES_MAX;
    let version_link = html! { "version " a href=(version_address(id)) { code { (short(id)) } } };
    let facts = [
        all_versions_link(),
        version_link,
        html! { (count(line_count, "line")) ", " (size(text.len() as u64)) },
    ];

    let skipped = usize::try_from(from - 1).unwrap_or(usize::MAX);
    let content = html! {
        @if from > 1 {
            p { a href=(file_page_address(id, path, from.saturating_sub(LINES_MAX).max(1))) { "Lines before" } }
        }
        ol.code start=(from) {
            @for (line, number) in text.lines().skip(skipped).zip(from..next_page_line) {
                li id={ "L" (number) } { (shortened(line, LINE_CHARS_MAX)) }
            }
        }
        @if next_page_line <= line_count {
            p { a href=(file_page_address(id, path, next_page_line)) { "Lines after" } }
        }
    };
    let command_line = command(&format!("capstan spec show {} --version {}", quoted(path), short(id)));
    let top = html! { (head(path, html! {}, html! {}, &facts)) };
    let blocks =
        vec![Block::new("top", top), Block::new("file", content), Block::new("command", command_line)];
    page_of(path.clone(), blocks)
}
