//! Draws the report on one screen. If the items do not fit, each part gets an equal share of the lines.

use super::report::{Item, Part, Report, UncheckedPart};
use crate::{
    console::{Console, Shade},
    text::{escape, facts::facts},
};

/// The height of the screen, in lines.
const LINES_MAX: usize = 24;
/// The counts, and the empty line after them.
const HEAD_LINES: usize = 4;
/// The longest sentence on a terminal, in characters. Commands stay whole, so that they can be pasted.
const SENTENCE_CHARS_MAX: usize = 118;
/// The most types of running requests that are named.
const TYPES_MAX: usize = 3;
const WAITS_MAX: usize = 3;

/// The parts with items: the name of one item, that of several, and the command that lists all.
const LISTS: [(Part, &str, &str, &str); 6] = [
    (Part::Cluster, "problem of the cluster", "problems of the cluster", "capstan cluster doctor"),
    (Part::Approvals, "approval", "approvals", "capstan approval ls"),
    (Part::Updates, "update", "updates", "capstan status -o json"),
    (Part::Processes, "process", "processes", "capstan lrp ls --problems"),
    (
        Part::FailedRequests,
        "failed request",
        "failed requests",
        "capstan request ls --state FAIL --since 24h",
    ),
    (Part::Triggers, "trigger", "triggers", "capstan trigger ls"),
];

/// The items of one part.
struct List<'a> {
    items: Vec<&'a Item>,
    is_truncated: bool,
    /// The number of items on the screen.
    shown: usize,
}

impl List<'_> {
    fn has_hidden_items(&self) -> bool {
        self.is_truncated || self.shown < self.items.len()
    }

    /// Counts the lines that the list takes on the screen: two for each shown item, one more for each that has
    /// consequences, and one if items are hidden.
    fn lines(&self) -> usize {
        let consequences =
            self.items[..self.shown].iter().filter(|item| !item.consequences.is_empty()).count();
        2 * self.shown + consequences + usize::from(self.has_hidden_items())
    }
}

/// Draws the counts, as many items of each part as fit on the screen, the waits, and the parts that were not checked.
pub(super) fn render(report: &Report, console: &Console) -> String {
    let mut lines = vec![counts(report, console), String::new()];
    let unchecked = unchecked(&report.unchecked, console);
    let waits = waits(report, console);
    let lists = fit_lists(report, LINES_MAX - HEAD_LINES - unchecked.len() - waits.len());
    for ((part, singular, plural, command), list) in LISTS.into_iter().zip(&lists) {
        let mark = match part {
            Part::Approvals => console.painted(Shade::Busy, "?"),
            _ => console.painted(Shade::Bad, "!"),
        };
        for item in &list.items[..list.shown] {
            let [problem, next] = entry(&mark, &item.problem, &item.next, console);
            lines.push(problem);
            if !item.consequences.is_empty() {
                lines.push(format!("  so {}", sentence(&item.consequences.join("; "), console)));
            }
            lines.push(next);
        }
        if list.has_hidden_items() {
            let hidden_count = list.items.len() - list.shown;
            let noun = if hidden_count == 1 { singular } else { plural };
            let rest = if hidden_count == 0 {
                format!("further {plural} were not checked")
            } else if list.is_truncated {
                format!("and at least {hidden_count} more {noun}")
            } else {
                format!("and {hidden_count} more {noun}")
            };
            lines.push(format!("  {rest}: {command}"));
        }
    }
    lines.extend(waits);
    lines.extend(unchecked);
    if report.is_healthy() {
        lines.push(console.painted(Shade::Good, "nothing needs attention"));
    }
    lines.join("\n")
}

/// The lists of all parts, which together take at most `lines_max` lines.
fn fit_lists(report: &Report, lines_max: usize) -> [List<'_>; 6] {
    let mut lists = LISTS.map(|(part, ..)| {
        let items: Vec<&Item> = report.attention.iter().filter(|item| item.part == part).collect();
        List { shown: items.len().min(lines_max), items, is_truncated: report.truncated.contains(&part) }
    });
    while lists.iter().map(List::lines).sum::<usize>() > lines_max {
        // Shorten the longest list. On a tie, `max_by_key` picks the last one, which is the least urgent.
        let Some(longest) = lists.iter_mut().filter(|list| list.shown > 0).max_by_key(|list| list.shown)
        else {
            break;
        };
        longest.shown -= 1;
    }
    lists
}

/// Returns a line for each of the first [`WAITS_MAX`] operations that wait, and one that counts the rest.
fn waits(report: &Report, console: &Console) -> Vec<String> {
    let mark = console.painted(Shade::Busy, "…");
    let shown = report.waits.iter().take(WAITS_MAX);
    let mut lines: Vec<String> =
        shown.map(|wait| format!("{mark} {}", sentence(&wait.sentence(), console))).collect();
    if report.waits.len() > WAITS_MAX {
        lines
            .push(format!("  and {} more that wait: capstan cluster doctor", report.waits.len() - WAITS_MAX));
    }
    lines
}

/// Formats the three lines at the top of the screen, which count the servers, the processes and the requests.
fn counts(report: &Report, console: &Console) -> String {
    let cluster = report.cluster.as_ref().map(|machines| {
        let workers = match machines.workers {
            0 => String::new(),
            1 => ", 1 worker".to_owned(),
            count => format!(", {count} workers"),
        };
        format!("{} of {} servers responding{workers}", machines.responding, machines.servers)
    });
    let processes = report.processes.as_ref().map(|processes| match processes.count {
        0 => "none".to_owned(),
        count => format!(
            "{count}, with {} of {} instances running",
            processes.instances_running, processes.instances_wanted
        ),
    });
    let requests = report.requests.as_ref().map(|requests| {
        let at_least = if report.truncated.contains(&Part::Requests) { "at least " } else { "" };
        let waiting =
            if requests.waiting == 0 { String::new() } else { format!(", {} waiting", requests.waiting) };
        let mut types: Vec<&str> = requests.types.iter().take(TYPES_MAX).map(String::as_str).collect();
        if requests.types.len() > TYPES_MAX {
            types.push("…");
        }
        let types = if types.is_empty() { String::new() } else { format!(" ({})", types.join(", ")) };
        sentence(&format!("{at_least}{} running{types}{waiting}", requests.running), console)
    });
    let counts = [("cluster", cluster), ("processes", processes), ("requests", requests)];
    facts(counts.map(|(name, count)| (name, count.unwrap_or_else(|| "not checked".to_owned()))))
}

/// Returns the lines about the parts that could not be checked. Parts with the same reason share an entry.
fn unchecked(parts: &[UncheckedPart], console: &Console) -> Vec<String> {
    let mark = console.painted(Shade::Bad, "!");
    let mut lines = Vec::new();
    for (index, UncheckedPart { reason, next, .. }) in parts.iter().enumerate() {
        let is_new_reason = parts[..index].iter().all(|earlier| earlier.reason != *reason);
        if is_new_reason {
            let alike = parts.iter().filter(|other| other.reason == *reason);
            let names: Vec<&str> = alike.map(|other| name(other.part)).collect();
            let problem = format!("not checked: {}: {reason}", names.join(", "));
            lines.extend(entry(&mark, &problem, next, console));
        }
    }
    lines
}

fn name(part: Part) -> &'static str {
    match part {
        Part::Cluster => "cluster",
        Part::Approvals => "approvals",
        Part::Updates => "updates",
        Part::Processes => "processes",
        Part::FailedRequests => "failed requests",
        Part::Triggers => "triggers",
        Part::Requests => "requests",
    }
}

fn entry(mark: &str, problem: &str, next: &str, console: &Console) -> [String; 2] {
    let label = console.painted(Shade::Strong, "next:");
    [format!("{mark} {}", sentence(problem, console)), format!("  {label} {}", escape::line(next))]
}

/// Escapes a string that comes from a user or a node. For a terminal, it also truncates the string to fit on one line.
fn sentence(text: &str, console: &Console) -> String {
    let line = escape::line(text);
    if !console.terminal.out || line.chars().count() <= SENTENCE_CHARS_MAX {
        return line;
    }
    line.chars().take(SENTENCE_CHARS_MAX - 1).chain(['…']).collect()
}
