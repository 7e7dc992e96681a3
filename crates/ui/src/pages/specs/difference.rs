//! The difference between two versions. If the first one is in use, a revert to the other would make
//! these changes, and the page has the button for it.

use capstan_types::{cluster::SpecsVersion, words::version::short};
use maud::{Markup, html};
use similar::{ChangeTag, TextDiff};

use super::{all_versions_link, page_of, push_facts, version_address};
use crate::{
    page::{Block, Page},
    pages::text::shortened,
    parts::{Action, command, empty, head},
};

/// Unchanged lines around a change.
const CONTEXT_LINES: usize = 3;
/// The most lines on a page.
const LINES_MAX: usize = 1_000;
/// The longest line on a page, in characters.
const LINE_CHARS_MAX: usize = 500;
/// The most bytes of both texts of a file. Comparing longer ones takes too much time for a page.
const COMPARED_BYTES_MAX: usize = 256 * 1024;

/// The differences between two versions of the specs.
#[derive(Debug, Clone)]
pub struct Difference {
    pub from: SpecsVersion,
    pub to: SpecsVersion,
    /// The version in use.
    pub current: String,
    /// By path, without those that are the same.
    pub files: Vec<ChangedFile>,
    /// Why the reader cannot change specs; `None` if the reader can.
    pub refused: Option<String>,
}

/// A file with other text than before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedFile {
    pub path: String,
    /// `None` for a new file.
    pub old: Option<String>,
    /// `None` for a removed file.
    pub new: Option<String>,
}

/// A line of a difference. `sign` is `+`, `-`, a blank, or `…` for left out lines.
struct Line {
    sign: char,
    text: String,
}

/// Renders the diff between two versions of the specs. A diff from the current version to another one is the preview
/// of a revert, and has the button for it.
pub fn difference_page(shown: &Difference) -> Page {
    let Difference { from, to, current, files, .. } = shown;
    let is_revert = from.version == *current && to.version != *current;
    let revert = if is_revert { Some(revert(shown)) } else { None };
    let link = |version: &SpecsVersion| {
        html! {
            a href=(version_address(&version.version)) { code { (short(&version.version)) } }
            @if version.version == *current { " (in use)" }
        }
    };
    let mut facts = vec![all_versions_link(), html! { "from " (link(from)) " to " (link(to)) }];
    facts.extend(push_facts(to));
    let title = if revert.is_some() {
        format!("Revert to {}", short(&to.version))
    } else {
        format!("Changes of {}", short(&to.version))
    };
    let button = html! { @if let Some(revert) = &revert { (revert.button()) } };
    let command_line = if revert.is_some() {
        format!("capstan spec revert {}", short(&to.version))
    } else {
        format!("capstan spec diff --from {} --to {}", short(&from.version), short(&to.version))
    };

    let mut lines_left = LINES_MAX;
    let content = html! {
        @if files.is_empty() { (empty("Both versions have the same files.", None)) }
        @for changed in files { (file(changed, &mut lines_left)) }
    };
    let top = html! { (head(&title, html! {}, button, &facts)) };
    let blocks = vec![
        Block::new("top", top),
        Block::new("difference", content),
        Block::new("command", command(&command_line)),
    ];
    page_of(title, blocks)
}

/// Builds the button that makes version `to` current. The revert fails if `from` is not the current version any more.
fn revert(shown: &Difference) -> Action {
    let from = &shown.from.version;
    let to = &shown.to.version;
    let files = match shown.files.len() {
        1 => "1 file changes".to_owned(),
        count => format!("{count} files change"),
    };
    let question = format!(
        "Replace version {} by {}? {files}. Requests that run now keep their version.",
        short(from),
        short(to)
    );
    Action {
        seen: Some(format!("\"{from}\"")),
        refused: shown.refused.clone(),
        is_main: true,
        then: Some("/ui/specs".to_owned()),
        ..Action::post("Revert", format!("/cluster/v1/specs/{to}/revert"), question)
    }
}

/// Renders the diff of a file, and subtracts its lines from `lines_left`, the budget of the page. A file that is too
/// large to compare gets only a note.
fn file(changed: &ChangedFile, lines_left: &mut usize) -> Markup {
    let ChangedFile { path, old, new } = changed;
    let old_text = old.as_deref().unwrap_or_default();
    let new_text = new.as_deref().unwrap_or_default();
    let change_kind = match (old, new) {
        (None, _) => "new",
        (_, None) => "removed",
        _ => "changed",
    };
    let is_too_large = old_text.len() + new_text.len() > COMPARED_BYTES_MAX;
    let mut lines = if is_too_large || *lines_left == 0 { Vec::new() } else { compare(old_text, new_text) };
    let is_truncated = is_too_large || lines.len() > *lines_left || *lines_left == 0;
    lines.truncate(*lines_left);
    *lines_left -= lines.len();
    html! {
        h3 { (path) " " small.dim { (change_kind) } }
        @if !lines.is_empty() {
            div.difference {
                @for Line { sign, text } in &lines {
                    div class=[class(*sign)] { (sign) " " (shortened(text, LINE_CHARS_MAX)) }
                }
            }
        }
        @if is_truncated { p.dim { "The command below shows all changes of this file." } }
    }
}

fn class(sign: char) -> Option<&'static str> {
    match sign {
        '+' => Some("good"),
        '-' => Some("bad"),
        '…' => Some("dim"),
        _ => None,
    }
}

/// Returns the lines of a unified diff, with a line of `…` between the hunks.
fn compare(old: &str, new: &str) -> Vec<Line> {
    let diff = TextDiff::from_lines(old, new);
    let mut lines = Vec::new();
    for (index, hunk) in diff.grouped_ops(CONTEXT_LINES).iter().enumerate() {
        if index > 0 {
            lines.push(Line { sign: '…', text: String::new() });
        }
        for change in hunk.iter().flat_map(|operation| diff.iter_changes(operation)) {
            let sign = match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            };
            let text = change.value().trim_end_matches(['\r', '\n']).to_owned();
            lines.push(Line { sign, text });
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_has_the_lines_around_each_change() {
        let old: String = (1..=20).map(|number| format!("{number}\n")).collect();
        let new = old.replace("2\n3\n", "2\n3!\n").replace("19\n", "");
        let lines: Vec<String> =
            compare(&old, &new).iter().map(|line| format!("{}{}", line.sign, line.text)).collect();
        let expected = [" 1", " 2", "-3", "+3!", " 4", " 5", " 6", "…", " 16", " 17", " 18", "-19", " 20"];
        assert_eq!(lines, expected);
        assert!(compare("a\n", "a\n").is_empty());
    }

    #[test]
    fn long_differences_are_cut() {
        let changed = |lines: usize| ChangedFile {
            path: "a.yaml".to_owned(),
            old: None,
            new: Some("a\n".repeat(lines)),
        };
        let mut left = 5;
        assert!(!file(&changed(3), &mut left).0.contains("shows all changes"));
        assert_eq!(left, 2);
        assert!(file(&changed(3), &mut left).0.contains("shows all changes"));
        assert_eq!(left, 0);
        assert!(file(&changed(1), &mut left).0.contains("shows all changes"));
        assert!(file(&changed(COMPARED_BYTES_MAX), &mut 5).0.contains("shows all changes"));
    }
}
