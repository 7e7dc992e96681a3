//! The list of tasks, and the page of one task with its output.

mod one;
#[cfg(test)]
mod tests;

use capstan_types::{receptor::TaskState, spin_cycle::UtcTime, words};
use maud::{Markup, html};

pub use self::one::{TaskDetail, task_page};
use super::{
    processes::Filter,
    text::{encoded, shortened},
};
use crate::{
    page::{Block, Page, Row, Section},
    parts::{StatusStyle, command, empty, head, icon, since},
};

/// The most tasks on a page.
pub const ROWS_MAX: usize = 50;
/// The longest reason of a failure in the list, in characters.
const REASON_CHARS_MAX: usize = 200;
const PATH: &str = "/ui/tasks";

/// The data of the list of tasks.
#[derive(Debug, Clone)]
pub struct Tasks {
    pub filter: Filter,
    /// By guid.
    pub list: Vec<ListedTask>,
    /// Whether more tasks follow.
    pub has_more: bool,
    pub now: UtcTime,
}

/// A row in the list of tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTask {
    pub guid: String,
    pub domain: String,
    pub state: TaskState,
    /// The node whose cell runs it, or did.
    pub node: Option<u64>,
    pub node_name: Option<String>,
    pub created_at: UtcTime,
    /// Why it failed; `None` if it has not.
    pub failure: Option<String>,
}

impl ListedTask {
    fn style(&self) -> (StatusStyle, &'static str) {
        match self.state {
            _ if self.failure.is_some() => (StatusStyle::Bad, "failed"),
            TaskState::Pending => (StatusStyle::Again, "waits for a node"),
            TaskState::Running => (StatusStyle::Runs, "runs"),
            TaskState::Completed => (StatusStyle::Good, "complete"),
            TaskState::Resolving => (StatusStyle::Good, "complete, its callback is called"),
            TaskState::Invalid => (StatusStyle::Idle, "unknown"),
        }
    }

    fn cell(&self) -> Option<Markup> {
        let name = |node| words::machine(format!("cell-{node}"), self.node_name.as_deref());
        self.node.map(|node| html! { a href={ "/ui/nodes/" (node) } { (name(node)) } })
    }

    fn domain_link(&self) -> Markup {
        let filter = Filter { domain: Some(self.domain.clone()), ..Filter::default() };
        html! { a href=(filter.address_of(PATH)) { (self.domain) } }
    }
}

/// Renders one page of the list of tasks, with its filters and a link to the next page.
pub fn page(shown: &Tasks) -> Page {
    let filter = &shown.filter;
    let top = html! { (head("Tasks", html! {}, html! {}, &[])) div.choices { (filter.choices(PATH)) } };
    let last = if shown.has_more { shown.list.last() } else { None };
    let next_page = last.map(|last| Filter { after: Some(last.guid.clone()), ..filter.clone() });
    let footer = html! {
        div.actions {
            @if let Some(next_page) = next_page { a.go href=(next_page.address_of(PATH)) { "More" } }
            (command("capstan task ls"))
            a href="/ui/events?kind=task" { "Events of removed tasks" }
        }
    };
    let blocks = vec![Block::new("top", top), list(shown), Block::new("others", footer)];
    Page { title: "Tasks".to_owned(), section: Section::More, blocks }
}

fn list(shown: &Tasks) -> Block {
    if shown.list.is_empty() {
        return Block::new("tasks", empty_state(&shown.filter));
    }
    Block::list("tasks", shown.list.iter().map(|task| row(task, shown.now)).collect(), |rows| {
        html! {
            table.sheet {
                thead {
                    tr { @for name in ["Task", "State", "Domain", "Node", "Created", "Failure"] { th { (name) } } }
                }
                tbody id="tasks-rows" { (rows) }
            }
        }
    })
}

fn row(task: &ListedTask, now: UtcTime) -> Row {
    let (style, word) = task.style();
    let id = format!("t-{}", task.guid);
    let markup = html! {
        tr id=(id) {
            td { (icon(style, word)) " " a href={ (PATH) "/" (encoded(&task.guid)) } { (task.guid) } }
            td data-name="State" { (word) }
            td data-name="Domain" { (task.domain_link()) }
            td data-name="Node" { @if let Some(cell) = task.cell() { (cell) } }
            td data-name="Created" { (since(task.created_at, now)) " ago" }
            td.changes data-name="Failure" {
                @if let Some(reason) = &task.failure { (shortened(reason, REASON_CHARS_MAX)) }
            }
        }
    };
    Row::new(id, markup)
}

fn empty_state(filter: &Filter) -> Markup {
    let what = match filter {
        Filter { after: Some(_), .. } => "There are no more tasks.",
        Filter { only_problems: true, .. } => "No task has failed, or waits for a node.",
        Filter { domain: Some(_), .. } => "There is no task in this domain.",
        Filter { .. } => {
            let what = "A task runs once, and the cluster removes it soon after its end. There is none now.";
            return empty(what, Some("capstan task create task.yaml"));
        }
    };
    html! { (empty(what, None)) p { a href=(PATH) { "All tasks" } } }
}
