//! The versions of the cluster's request specs.
//!
//! * this module: all versions, and the requests of the current one
//! * `version`: the files of one version, and the text of a file
//! * `difference`: what changed between two versions, and the way back to an older one

mod difference;
#[cfg(test)]
mod tests;
mod version;

use capstan_types::{
    cluster::{SpecFinding, SpecsList, SpecsVersion},
    words::version::short,
};
use maud::{Markup, html};

pub use self::{
    difference::{ChangedFile, Difference, difference_page},
    version::{SpecFile, Version, VersionFile, file_page, version_page},
};
use super::text::{address, encoded};
use crate::{
    page::{Block, Page, Row, Section},
    parts::{StatusStyle, at, badge, command, empty, failure, head, icon},
};

/// The most rows of a list on a page.
pub const ROWS_MAX: usize = 50;
const PATH: &str = "/ui/specs";

/// All versions, and the requests that can be started.
#[derive(Debug, Clone)]
pub struct Specs {
    pub list: SpecsList,
    /// The requests of the specs in use, or why they cannot be used.
    pub requests: Result<Vec<RequestType>, String>,
    /// The findings of the linter in the specs in use.
    pub findings: Vec<SpecFinding>,
}

/// A request that can be started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestType {
    pub name: String,
    /// Why the reader cannot start it; `None` if the reader can.
    pub refused: Option<String>,
}

/// The address of one version.
fn version_address(version: &str) -> String {
    address(PATH, &[("version", version)])
}

/// The address of the difference between two versions.
fn difference_address(from: &str, to: &str) -> String {
    address(PATH, &[("from", from), ("to", to)])
}

fn page_of(title: String, blocks: Vec<Block>) -> Page {
    Page { title, section: Section::More, blocks }
}

/// Renders the overview of the specs: the requests that can be started, the linter's findings, and the versions.
pub fn page(shown: &Specs) -> Page {
    let versions = &shown.list.versions;
    let mut blocks = vec![Block::new("top", top(shown)), Block::new("requests", requests(shown))];
    if !shown.findings.is_empty() {
        let current = shown.list.current.as_deref();
        blocks.push(Block::new("findings", findings(&shown.findings, current)));
    }
    if !versions.is_empty() {
        let rows = versions.iter().take(ROWS_MAX).map(|version| row(version, &shown.list)).collect();
        blocks.push(Block::list("versions", rows, |rows| {
            html! {
                h2 { "Versions" }
                table.sheet.versions {
                    thead {
                        tr { th { "Version" } th { "Pushed" } th { "By" } th.number { "Files" } th {} }
                    }
                    tbody id="versions-rows" { (rows) }
                }
            }
        }));
    }
    let footer = html! {
        @if versions.len() > ROWS_MAX { p { "and " (versions.len() - ROWS_MAX) " older" } }
        div.actions { (command("capstan spec ls")) (command("capstan spec push DIRECTORY")) }
    };
    blocks.push(Block::new("others", footer));
    page_of("Specs".to_owned(), blocks)
}

fn top(shown: &Specs) -> Markup {
    let facts = match shown.list.versions.first() {
        Some(current) => {
            let mut facts = vec![html! {
                "version " a href=(version_address(&current.version)) { code { (short(&current.version)) } }
            }];
            facts.extend(push_facts(current));
            facts
        }
        None => vec![html! { "the cluster has no specs of its own yet, and uses the files of its nodes" }],
    };
    head("Specs", html! {}, html! {}, &facts)
}

/// The link from the page of one version to all versions.
fn all_versions_link() -> Markup {
    html! { a href=(PATH) { "All versions" } }
}

/// When a version was pushed, and by whom.
fn push_facts(version: &SpecsVersion) -> Vec<Markup> {
    let mut facts = vec![html! { "pushed " (at(version.pushed_at)) }];
    if !version.pushed_by.is_empty() {
        facts.push(html! { "by " (version.pushed_by) });
    }
    facts
}

/// Renders the request types of the specs in use, with a link to start each one that the reader may start.
fn requests(shown: &Specs) -> Markup {
    let requests = match &shown.requests {
        Ok(requests) => requests,
        Err(message) => return failure(message),
    };
    if requests.is_empty() {
        return empty(
            "The specs define no request that can be started.",
            Some("capstan spec push DIRECTORY"),
        );
    }
    html! {
        h2 { "Start a request" }
        ul.types {
            @for request in requests.iter().take(ROWS_MAX) {
                li title=[&request.refused] {
                    @if request.refused.is_some() {
                        (icon(StatusStyle::Stopped, "not allowed")) " " span.dim { (request.name) }
                    } @else {
                        a.go href={ "/ui/start/" (encoded(&request.name)) } { (request.name) }
                    }
                }
            }
        }
        p {
            @if requests.len() > ROWS_MAX { "and " (requests.len() - ROWS_MAX) " more · " }
            a href="/ui/requests?start" { "All requests with their args" }
        }
    }
}

fn findings(findings: &[SpecFinding], current: Option<&str>) -> Markup {
    html! {
        h2 { "Warnings" }
        ul.findings {
            @for finding in findings.iter().take(ROWS_MAX) {
                li {
                    (icon(StatusStyle::Again, &finding.level)) " "
                    // Without a current version, the specs are local files of the nodes, which have no page to link to.
                    a href=[current.map(|version| finding_address(finding, version))] {
                        (finding.file) @if let Some(line) = finding.line { ":" (line) }
                    }
                    " " (finding.message) " " small.dim { (finding.rule) }
                }
            }
        }
        @if findings.len() > ROWS_MAX { p { "and " (findings.len() - ROWS_MAX) " more" } }
        (command("capstan spec lint DIRECTORY"))
    }
}

/// The address of the line that a finding is about.
fn finding_address(finding: &SpecFinding, version: &str) -> String {
    match finding.line {
        Some(line) => version::line_address(version, &finding.file, line),
        None => address(PATH, &[("version", version), ("file", &finding.file)]),
    }
}

/// Renders the row of a version, with links to its diff from its parent and to the preview of a revert to it.
fn row(version: &SpecsVersion, list: &SpecsList) -> Row {
    let SpecsVersion { number, version: id, parent, pushed_at, pushed_by, file_count, .. } = version;
    let current = list.current.as_deref();
    let is_newest = list.versions.first().is_some_and(|newest| newest.number == *number);
    // An old version may be removed while its successor is kept.
    let parent = parent.as_deref().filter(|parent| list.versions.iter().any(|kept| kept.version == *parent));
    let row_id = format!("version-{number}");
    let markup = html! {
        tr id=(row_id) {
            td {
                a href=(version_address(id)) { code { (short(id)) } }
                @if is_newest { " " (badge(StatusStyle::Good, "in use")) }
            }
            td data-name="Pushed" { (at(*pushed_at)) }
            td data-name="By" { (pushed_by) }
            td.number data-name="Files" { (file_count) }
            td {
                div.actions {
                    @if let Some(parent) = parent { a href=(difference_address(parent, id)) { "Changes" } }
                    @if let Some(current) = current.filter(|current| current != id) {
                        a href=(difference_address(current, id)) { "Revert…" }
                    }
                }
            }
        }
    };
    Row::new(row_id, markup)
}
