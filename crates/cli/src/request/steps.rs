//! The output of `capstan run`. Steps run in parallel, so each line begins with the name of its step.

use std::collections::BTreeMap;

use capstan_client::{
    Client, ReadOptions,
    cluster::{OutlineItem, RequestOutline, WaitReason},
    legacy,
    spin_cycle::{JobLogEntry, State, TryCause, UtcTime},
    words::service_output::{is_in_summary, is_labelled},
};
use capstan_model::requests::job::is_child;

use crate::{
    console::{Console, Shade, shade_of},
    failure::Failure,
    run::COMMAND,
    text::escape,
};

/// The lines of each stream that are repeated after those of services.
const REPEATED_LINES: usize = 4;

/// The steps of a request by their job ids.
#[derive(Debug, Default)]
pub(super) struct Steps(BTreeMap<String, Step>);

#[derive(Debug)]
struct Step {
    /// The items of each `each` around it, such as `[eu]`.
    items: String,
    is_skipped: bool,
}

impl Steps {
    /// Reads the outline of a request, records its steps, and returns it. The outline is empty if the request is
    /// unknown, or if the node is of release 0.1.0.
    pub(super) async fn read(&mut self, client: &Client, id: &str) -> Result<RequestOutline, Failure> {
        let outline = match client.request_outline(id, ReadOptions::default()).await {
            Err(error) if error.is_not_found() => RequestOutline::default(),
            read => read.map_err(super::request_failure(id))?,
        };
        self.add_outline(&outline.items, "");
        Ok(outline)
    }

    /// Records the steps of an outline, and those inside them. `outer_items` are the items around the steps, such
    /// as `[eu]`.
    pub(super) fn add_outline(&mut self, outline: &[OutlineItem], outer_items: &str) {
        for step in outline {
            let item = step.element.get("item").and_then(|item| item.as_str());
            let items = item.map_or(outer_items.to_owned(), |item| format!("{outer_items}[{item}]"));
            self.add_outline(&step.items, &items);
            self.0.insert(step.id.clone(), Step { items, is_skipped: step.skipped });
        }
    }

    /// Whether a job was in an outline.
    pub(super) fn contains(&self, job_id: &str) -> bool {
        self.0.contains_key(job_id)
    }

    /// Shows the result of an ended try, unless it is complete. `all` are the tries of the request.
    pub(super) fn show(
        &self,
        entry: &JobLogEntry,
        all: &[JobLogEntry],
        console: &mut Console,
    ) -> Result<(), Failure> {
        let name = self.name(&entry.job_id, &entry.name);
        if self.0.get(&entry.job_id).is_some_and(|step| step.is_skipped) {
            return Ok(console.line(format!("{name} SKIPPED"))?);
        }
        let repeats_error_of =
            |inner: &JobLogEntry| !is_child(&inner.kind) && legacy::quotes_try(entry, inner);
        let is_caused_by_inner_step = match entry.cause {
            Some(cause) => cause == TryCause::InnerStep,
            // The entry has no cause, so compare the error of a group with those of the steps.
            None => is_child(&entry.kind) && all.iter().any(repeats_error_of),
        };
        if entry.state == State::Complete || is_caused_by_inner_step {
            return Ok(());
        }
        let state = console.painted(shade_of(entry.state), entry.state.name());
        let try_no = if entry.try_no > 1 { format!(" in try {}", entry.try_no) } else { String::new() };
        let colon = if entry.error.is_empty() { "" } else { ": " };
        // 128 + SIGPIPE.
        let hint = if entry.exit == 141 {
            "; with pipefail, a reader that ends early, such as head, fails its pipe"
        } else {
            ""
        };
        console.line(format!("{name} {state}{try_no}{colon}{}{hint}", escape::indented(&entry.error)))?;
        for line in hidden_by_services(&entry.stdout, &entry.stderr) {
            console.line(format!("  {}", escape::line(line)))?;
        }
        Ok(())
    }

    /// Returns the escaped name of a job, followed by the items of the `each` lists around it, as in `deploy[eu]`. For
    /// a command that runs with `--everywhere`, the item is a machine, and only that is returned.
    pub(super) fn name(&self, job_id: &str, name: &str) -> String {
        let items = self.0.get(job_id).map_or("", |step| &step.items);
        match items.strip_prefix('[').and_then(|items| items.strip_suffix(']')) {
            Some(machine) if name == COMMAND => escape::line(machine),
            _ => escape::line(&format!("{name}{items}")),
        }
    }
}

/// Returns the last lines that a step wrote itself, if the output of its services follows and so hides them. The lines
/// of services have a label. Standard output comes first.
fn hidden_by_services<'a>(stdout: &'a str, stderr: &'a str) -> Vec<&'a str> {
    if !stderr.lines().next_back().is_some_and(is_labelled) {
        return Vec::new();
    }
    let last_lines_reversed =
        |text: &'a str| text.lines().rev().filter(|line| is_in_summary(line)).take(REPEATED_LINES);
    let mut lines: Vec<&str> = last_lines_reversed(stderr).chain(last_lines_reversed(stdout)).collect();
    lines.reverse();
    lines
}

/// Prints a line after the name of its step. Escapes it only for a terminal.
pub(super) fn show_line(name: &str, line: &str, console: &mut Console) -> Result<(), Failure> {
    let line = if console.terminal.out { escape::lines(line) } else { line.to_owned() };
    let name = console.painted(Shade::Dim, &format!("{name} |"));
    Ok(console.line(format!("{name} {line}"))?)
}

/// Returns a line for each step that waits for a machine, with the reason why no machine can run it. A step with
/// several items gets one line, with the reason of its first waiting item.
pub(super) fn machine_wait_reasons(outline: &[OutlineItem], now: UtcTime) -> Vec<String> {
    let mut reasons = BTreeMap::new();
    let mut unvisited = Vec::from_iter(outline);
    while let Some(step) = unvisited.pop() {
        unvisited.extend(&step.items);
        let wait = step.waits.as_ref().filter(|wait| wait.reason == WaitReason::Machine);
        if let Some(reason) = wait.and_then(|wait| wait.turn(now)) {
            reasons.insert(&step.name, reason);
        }
    }
    reasons.into_iter().map(|(name, reason)| escape::line(&format!("{name} {reason}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_step_is_repeated_only_after_lines_of_services() {
        assert_eq!(
            hidden_by_services("1\n2\n3\n4\n5\n", "boom\n\nservice db | noise\n"),
            ["2", "3", "4", "5", "boom"]
        );
        assert!(hidden_by_services("1\n", "service db | starting redis\nboom\n").is_empty());
    }
}
