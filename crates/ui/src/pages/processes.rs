//! All processes by domain.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use capstan_types::{
    Image,
    cluster::{LrpSummary, LrpUpdate},
};
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    amounts::{amount, count},
    compose::StackService,
    text::{address, encoded},
    updates,
};
use crate::{
    page::{Block, Page, Row, Section},
    parts::{StatusStyle, Tab, badge, command, empty, find, head, icon, tabs},
};

/// The most processes, and the most tasks, on a page.
pub const ROWS_MAX: usize = 50;

/// The data of the list of processes.
#[derive(Debug, Clone)]
pub struct Processes {
    pub filter: Filter,
    /// Instances of all processes that run.
    pub running: u64,
    /// Instances of all processes that should run.
    pub wanted: u64,
    /// Processes with problems. Empty if the list itself has only these, and on later pages.
    pub problems: Vec<LrpSummary>,
    /// Whether there are more of them.
    pub has_more_problems: bool,
    /// By guid.
    pub list: Vec<LrpSummary>,
    /// By guid. Complete updates may be left out.
    pub updates: BTreeMap<String, LrpUpdate>,
    /// By guid.
    pub details: BTreeMap<String, Details>,
    /// The guid after which the next page begins; `None` on the last page.
    pub next: Option<String>,
    /// The number of tasks in all domains.
    pub tasks: usize,
}

/// What the row of a process shows beside its summary.
#[derive(Debug, Clone, Default)]
pub struct Details {
    pub project: Option<String>,
    pub service: Option<StackService>,
    /// The wanted version; `None` if no manifest was applied yet.
    pub version: Option<u32>,
    pub image: Option<Image>,
    pub urls: Vec<String>,
}

/// A heading, and the content of a cell below it.
type Column = (&'static str, fn(&Details) -> Markup);

const COLUMNS: [Column; 3] = [
    ("Project", |details| html! { @if let Some(project) = &details.project { (project) } }),
    ("Version", |details| {
        html! {
            @if let Some(version) = details.version { (version) " " }
            @if let Some(image) = &details.image { small.dim title=(image) { (image.without_digest()) } }
        }
    }),
    ("URL", |details| {
        html! {
            @if let [url, more @ ..] = &details.urls[..] {
                a href=(url) rel="noreferrer" { (url.trim_start_matches("https://")) }
                @if !more.is_empty() { " " small.dim { "+" (more.len()) } }
            }
        }
    }),
];

impl Processes {
    /// The columns of details that are not empty on this page.
    fn columns(&self) -> impl Iterator<Item = Column> {
        COLUMNS.into_iter().filter(|(_, render)| {
            let mut cells = self.details.values().map(|details| render(details).into_string());
            cells.any(|html| !html.is_empty())
        })
    }
}

/// The part of the list that the address names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    pub domain: Option<String>,
    pub only_problems: bool,
    /// The guid after which the page begins.
    pub after: Option<String>,
}

pub fn page(shown: &Processes) -> Page {
    let mut blocks = vec![Block::new("top", top(shown))];
    if !shown.problems.is_empty() {
        blocks.push(problems(shown));
    }
    blocks.push(list(shown));
    blocks.push(Block::new("commands", commands(&shown.filter)));
    Page { title: "Processes".to_owned(), section: Section::Processes, blocks }
}

impl Filter {
    fn address(&self) -> String {
        self.address_of("/ui/processes")
    }

    /// The address of a list with this filter.
    pub(super) fn address_of(&self, path: &str) -> String {
        let parameters = [
            ("domain", self.domain.as_deref().unwrap_or_default()),
            ("problem", if self.only_problems { "true" } else { "" }),
            ("after", self.after.as_deref().unwrap_or_default()),
        ];
        address(path, &parameters)
    }

    /// Renders the tabs and the domain search field of the list at `path`, which shows processes or tasks.
    pub(super) fn choices(&self, path: &str) -> Markup {
        let tab = |name, only_problems| Tab {
            name,
            address: Self { only_problems, after: None, ..self.clone() }.address_of(path),
            key: None,
            is_open: self.only_problems == only_problems,
        };
        html! {
            (tabs(&[tab("All", false), tab("With problems", true)]))
            (find(path, "domain", self.domain.as_deref().unwrap_or_default(), "Show one domain"))
        }
    }
}

fn top(shown: &Processes) -> Markup {
    let Processes { filter, running, wanted, .. } = shown;
    let style = if running >= wanted { StatusStyle::Good } else { StatusStyle::Again };
    let state = html! {
        @if *wanted > 0 { (badge(style, &format!("{running} of {wanted} instances running"))) }
    };
    let tasks =
        html! { @if shown.tasks > 0 { a.go href="/ui/tasks" { (count(shown.tasks as u64, "task")) } } };
    html! {
        (head("Processes", state, tasks, &[]))
        div.choices { (filter.choices("/ui/processes")) (create_menu()) }
    }
}

/// Renders the menu "Create". It only shows commands, because processes are created from manifest files on the command
/// line.
fn create_menu() -> Markup {
    html! {
        details.menu id="create" {
            summary { "Create" }
            div {
                p { "Describe the process in a file, and run:" }
                (command("capstan lrp desire web.yaml"))
                p { "For a task, which runs once:" }
                (command("capstan task create task.yaml"))
            }
        }
    }
}

/// Renders the table of the processes with problems, above the main list.
fn problems(shown: &Processes) -> Block {
    let all = Filter { only_problems: true, after: None, ..shown.filter.clone() }.address();
    let id_prefix = "x";
    let row = |lrp: &LrpSummary| row(shown, id_prefix, lrp, html! { " " small { (domain(&lrp.domain)) } });
    let rows = shown.problems.iter().map(row).collect();
    table(shown, "problems", rows, |table| {
        html! {
            h2 { "With problems" }
            (table)
            @if shown.has_more_problems { p { a href=(all) { "All processes with problems" } } }
        }
    })
}

/// Renders the main list, grouped by domain. It leaves out the processes that the table of problems already has.
fn list(shown: &Processes) -> Block {
    if shown.list.is_empty() {
        return Block::new("processes", empty_state(&shown.filter));
    }
    let is_among_problems =
        |lrp: &LrpSummary| shown.problems.iter().any(|above| above.process_guid == lrp.process_guid);
    let mut others: Vec<&LrpSummary> = shown.list.iter().filter(|lrp| !is_among_problems(lrp)).collect();
    others.sort_by_key(|lrp| &lrp.domain);
    let mut rows = Vec::new();
    for lrps in others.chunk_by(|one, next| one.domain == next.domain) {
        rows.push(heading(shown, &lrps[0].domain));
        rows.extend(lrps.iter().map(|lrp| row(shown, "p", lrp, html! {})));
    }
    let next = shown.next.as_ref().map(|next| Filter { after: Some(next.clone()), ..shown.filter.clone() });
    table(shown, "processes", rows, |table| {
        html! {
            @if !others.is_empty() {
                @if !shown.problems.is_empty() { h2 { "Others" } }
                (table)
            }
            @if let Some(next) = &next { div.actions { a.go href=(next.address()) { "More" } } }
        }
    })
}

fn table(shown: &Processes, id: &str, rows: Vec<Row>, around: impl Fn(Markup) -> Markup) -> Block {
    Block::list(id, rows, |rows| {
        around(html! {
            table.sheet.processes {
                thead {
                    tr {
                        th { "Process" } th { "Running" }
                        @for (name, _) in shown.columns() { th { (name) } }
                        th { "Problem" }
                    }
                }
                tbody id={ (id) "-rows" } { (rows) }
            }
        })
    })
}

/// A link to the processes of a domain.
fn domain(name: &str) -> Markup {
    let address = Filter { domain: Some(name.to_owned()), ..Filter::default() }.address();
    html! { a href=(address) { (name) } }
}

/// The row above the processes of a domain.
fn heading(shown: &Processes, name: &str) -> Row {
    let id = format!("d-{:016x}", xxh3_64(name.as_bytes()));
    let is_service = |lrp: &LrpSummary| {
        shown.details.get(&lrp.process_guid).is_some_and(|details| details.service.is_some())
    };
    let is_stack = shown.list.iter().filter(|lrp| lrp.domain == name).all(is_service);
    // The heading spans the three fixed columns and those with details.
    let markup = html! {
        tr.domain id=(id) { th colspan=(3 + shown.columns().count()) scope="rowgroup" {
            @if is_stack { "Stack " a href={ "/ui/compose/" (encoded(name)) } { (name) } } @else { "Domain " (domain(name)) }
        } }
    };
    Row::new(id, markup)
}

/// Renders the row of a process. `after_name` comes behind its name. `prefix` makes the id of the row unique in the
/// page.
fn row(shown: &Processes, prefix: &str, lrp: &LrpSummary, after_name: Markup) -> Row {
    let LrpSummary { process_guid: guid, wanted, running, crashed, unplaced, problem, .. } = lrp;
    let (style, word) = if *unplaced > 0 {
        (StatusStyle::Bad, "has no node for all instances")
    } else if *crashed > 0 {
        (StatusStyle::Again, "crashes")
    } else if running < wanted {
        (StatusStyle::Runs, "starts")
    } else if *wanted == 0 {
        (StatusStyle::Idle, "no instance is wanted")
    } else {
        (StatusStyle::Good, "runs")
    };
    let parts = [
        (StatusStyle::Good, u64::from(*running)),
        (StatusStyle::Bad, u64::from(*unplaced)),
        (StatusStyle::Again, u64::from(*crashed)),
    ];
    let words = format!("{running} of {wanted}");
    let update = shown.updates.get(guid).and_then(updates::state);
    let id = format!("{prefix}-{guid}");
    let markup = html! {
        tr id=(id) {
            td {
                (icon(style, word)) " " a href={ "/ui/processes/" (guid) } { (guid) } (after_name)
                @if let Some((style, word)) = update { " " (badge(style, word)) }
            }
            td data-name="Running" { (amount(&parts, (*wanted).into(), &words, &words)) }
            @for (name, cell) in shown.columns() {
                td data-name=(name) { @if let Some(details) = shown.details.get(guid) { (cell(details)) } }
            }
            td {
                (problem)
                // `problem` describes only one instance, so add the counts if several have problems.
                @if unplaced + crashed > 1 {
                    small.dim {
                        @if *unplaced > 0 { " · " (unplaced) " without a node" }
                        @if *crashed > 0 { " · " (crashed) " crashed" }
                    }
                }
            }
        }
    };
    Row::new(id, markup)
}

fn empty_state(filter: &Filter) -> Markup {
    let what = match filter {
        Filter { after: Some(_), .. } => "There are no more processes.",
        Filter { only_problems: true, .. } => "No process has a problem.",
        Filter { domain: Some(_), .. } => "There is no process in this domain.",
        Filter { .. } => {
            let what =
                "No process runs here. The cluster keeps the processes running that you describe in files.";
            return empty(what, Some("capstan lrp desire web.yaml"));
        }
    };
    html! { (empty(what, None)) p { a href="/ui/processes" { "All processes" } } }
}

fn commands(filter: &Filter) -> Markup {
    // A domain may have characters that a shell would interpret.
    let has_plain_name = |domain: &&String| encoded(domain) == **domain;
    let domain = filter.domain.as_ref().filter(has_plain_name);
    let option = domain.map(|domain| format!(" --domain {domain}")).unwrap_or_default();
    html! {
        p.dim { "The same on the command line:" }
        div.actions { (command(&format!("capstan lrp ls{option}"))) }
    }
}
