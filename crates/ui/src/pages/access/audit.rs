//! The changes that callers made, the newest first. As on other pages, the address names the first record, so
//! later ones do not move the rows.

use capstan_types::{
    cluster::{AuditPage, AuditRecord},
    input::search::quoted,
};
use maud::{Markup, html};

use super::ROWS_MAX;
use crate::{
    page::{Block, Row},
    pages::text::address,
    parts::{at, command, empty, failure},
};

/// The kinds of changes, by the permission that they need.
const CHANGES: [(&str, &str); 8] = [
    ("requests:start", "Started, retried and approved requests"),
    ("requests:stop", "Stopped and paused requests"),
    ("variables:write", "Variables"),
    ("lrps:write", "Processes and tasks"),
    ("lrps:exec", "Commands in instances"),
    ("cluster:write", "Drained nodes and settings"),
    ("specs:write", "Specs"),
    ("auth:admin", "Tokens, rules and members of the cluster"),
];

/// The data of the audit log view: the filters, and the records that they select.
#[derive(Debug, Clone)]
pub struct Audit {
    /// A user's name; empty for all.
    pub caller: String,
    /// The name of an operation; empty for all.
    pub operation: String,
    /// The records, or the error in a filter.
    pub found: Result<Records, String>,
}

/// One page of the audit log.
#[derive(Debug, Clone, Default)]
pub struct Records {
    pub page: AuditPage,
    /// Whether this part begins with the record that was the newest when the reader opened the page.
    pub is_first: bool,
    /// The number of later records, up to [`ROWS_MAX`].
    pub newer: usize,
}

impl Audit {
    /// Returns the address of the records that the filters select, with the number of a record in the query parameter
    /// `parameter`. Without a number, it leads to the newest records.
    fn address(&self, parameter: &str, number: Option<u64>) -> String {
        let number = number.map(|number| number.to_string()).unwrap_or_default();
        let Self { caller, operation, .. } = self;
        let parameters: [(&str, &str); 4] =
            [("view", "audit"), ("caller", caller), ("operation", operation), (parameter, &number)];
        address("/ui/access", &parameters)
    }
}

/// Renders the audit log: the filters, and either the records that they select or the error in a filter.
pub(super) fn blocks(audit: &Audit) -> Vec<Block> {
    let filters = filters(audit);
    match &audit.found {
        Err(message) => vec![Block::new("filters", html! { (filters) (failure(message)) })],
        Ok(selected) => {
            let records = &selected.page.records;
            let list = if records.is_empty() {
                Block::new("audit", empty_notice(selected))
            } else {
                Block::list("audit", records.iter().map(row).collect(), |rows| {
                    html! { ol.sentences id="audit-rows" { (rows) } }
                })
            };
            let filters = html! { (filters) (position_line(audit, selected)) };
            vec![Block::new("filters", filters), list, Block::new("others", footer(audit, selected))]
        }
    }
}

fn filters(shown: &Audit) -> Markup {
    html! {
        form.narrow action="/ui/access" role="search" {
            input type="hidden" name="view" value="audit";
            input type="search" id="audit-caller" name="caller" value=(shown.caller) data-key="/"
                placeholder="User" aria-label="User";
            select id="audit-operation" name="operation" aria-label="Changes" {
                option value="" { "All changes" }
                @for (operation, name) in CHANGES {
                    option value=(operation) selected[operation == shown.operation] { (name) }
                }
            }
            button { "Show" }
        }
    }
}

/// Says whether the page shows the newest records, and otherwise links to them.
fn position_line(shown: &Audit, found: &Records) -> Markup {
    let newest = shown.address("", None);
    let first = if found.is_first { found.page.records.first() } else { None };
    // The script of the page puts this address into the address bar.
    let permalink = first.map(|first| shown.address("first", Some(first.number)));
    html! {
        p.facts {
            span data-address=[permalink] {
                @match found.newer {
                    0 if found.is_first => "newest first",
                    0 => { a href=(newest) { "show the newest" } }
                    ROWS_MAX => { a href=(newest) { (ROWS_MAX) " or more newer · show" } }
                    newer => { a href=(newest) { (newer) " newer · show" } }
                }
            }
        }
    }
}

fn row(record: &AuditRecord) -> Row {
    let id = format!("audit-{}", record.number);
    let markup = html! {
        li id=(id) {
            p {
                b { (record.caller) } " " (linked(record))
                @if let Some(token) = &record.token { small.dim.wide { " · token " (token) } }
            }
            (at(record.at))
        }
    };
    Row::new(id, markup)
}

/// The description of a change, with a link to the request that it names.
fn linked(record: &AuditRecord) -> Markup {
    let Some(id) = record.request.as_deref() else { return html! { (record.what) } };
    let Some((before, after)) = record.what.split_once(id) else { return html! { (record.what) } };
    html! { (before) a href={ "/ui/requests/" (id) } { (id) } (after) }
}

fn empty_notice(found: &Records) -> Markup {
    if found.page.next.is_some() {
        return empty("None of the records that were searched matches. Older ones may match.", None);
    }
    let create = "capstan token create --name NAME --role ROLE";
    empty("Changes by callers with a token appear here.", Some(create))
}

/// The link to older records, and the command that shows the same.
fn footer(shown: &Audit, found: &Records) -> Markup {
    let filters = [("caller", &*shown.caller), ("operation", &*shown.operation)];
    let given = filters.iter().filter(|(_, value)| !value.is_empty());
    let options: String = given.map(|(name, value)| format!(" --{name}={}", quoted(value))).collect();
    html! {
        div.actions {
            @if let Some(next) = found.page.next {
                a.go href=(shown.address("after", Some(next))) { "Older" }
            }
            (command(&format!("capstan audit{options}")))
        }
    }
}
