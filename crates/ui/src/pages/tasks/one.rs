//! One task: its state, the reason of its failure, and its output, which outlives it.

use capstan_types::{
    receptor::{self, OutputStream, TaskState},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use super::{ListedTask, PATH};
use crate::{
    page::{Block, Page, Section},
    pages::text::{encoded, shortened},
    parts::{OutputLine, StatusStyle, at, badge, command, failure, head, output, problem},
};

/// The longest line of output, in characters.
const LINE_CHARS_MAX: usize = 1_000;

/// The data of the page of a task.
#[derive(Debug, Clone)]
pub struct TaskDetail {
    pub guid: String,
    /// `None` after its removal.
    pub task: Option<ListedTask>,
    pub ended_at: Option<UtcTime>,
    /// The newest lines, the oldest first, or why they cannot be read.
    pub output: Result<Vec<receptor::OutputLine>, String>,
}

pub fn task_page(shown: &TaskDetail) -> Page {
    let guid = &shown.guid;
    let reason = shown.task.as_ref().and_then(|task| task.failure.as_deref());
    let problems = html! {
        @if let Some(reason) = reason {
            (problem(StatusStyle::Bad, "failed", html! { "The task failed: " (reason) }, None, html! {}))
        }
    };
    let blocks = vec![
        Block::new("top", top(shown)),
        Block::new("problems", problems),
        lines(shown),
        Block::new("commands", command(&format!("capstan task logs {guid}"))),
    ];
    Page { title: format!("Task {guid}"), section: Section::More, blocks }
}

/// Renders the heading of a task with its state, domain, cell and times, or a note that the task was removed.
fn top(shown: &TaskDetail) -> Markup {
    let name = format!("Task {}", shown.guid);
    let all_tasks_link = html! { a.go href=(PATH) { "All tasks" } };
    let Some(task) = &shown.task else {
        let fact = html! { "The cluster has removed the task. Its node still has the output." };
        return head(&name, badge(StatusStyle::Stopped, "removed"), all_tasks_link, &[fact]);
    };
    let (style, word) = task.style();
    let facts = [
        Some(html! { "domain " (task.domain_link()) }),
        task.cell().map(|cell| html! { "on " (cell) }),
        Some(html! { "created " (at(task.created_at)) }),
        shown.ended_at.map(|ended| html! { "ended " (at(ended)) }),
    ];
    head(&name, badge(style, word), all_tasks_link, &facts.into_iter().flatten().collect::<Vec<_>>())
}

/// Renders the output panel. Its footer says whether more lines will follow, or why there are none.
fn lines(shown: &TaskDetail) -> Block {
    let lines_read = shown.output.as_deref().unwrap_or_default();
    let texts: Vec<String> = lines_read.iter().map(|line| shortened(&line.text, LINE_CHARS_MAX)).collect();
    let lines = lines_read.iter().zip(&texts).map(|(line, text)| OutputLine {
        at: Some(line.at),
        text,
        is_stderr: line.stream == OutputStream::Stderr,
        ..OutputLine::default()
    });
    let footer = match (&shown.output, shown.task.as_ref().map(|task| task.state)) {
        (Err(reason), _) => failure(reason),
        (_, Some(TaskState::Pending)) => html! { "The task waits for a node." },
        (_, Some(TaskState::Running)) => html! { "New lines appear here." },
        _ => html! { @if lines_read.is_empty() { "The task wrote nothing." } },
    };
    let raw_url = (!lines_read.is_empty()).then(|| format!("/v1/tasks/{}/logs", encoded(&shown.guid)));
    output("out", &lines.collect::<Vec<_>>(), html! { h2 { "Output" } }, raw_url.as_deref(), footer)
}
