//! The problems and approvals that need a person, the worst first. Then the running requests, and those that
//! ended in the last day.

pub(crate) mod attention;
mod cards;
mod day;
mod dismiss;
#[cfg(test)]
mod tests;

use capstan_types::{
    cluster::{LrpSummary, LrpUpdate, PendingApproval, TriggerEntry},
    doctor::{Finding, Problem},
    input::search::quoted,
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use self::cards::Cards;
pub use self::day::{Day, Hour};
use super::compose::StackService;
use super::requests::{self, ListedRequest, table};
use crate::{
    page::{Block, Page, Section},
    parts::{StatusStyle, command, empty, icon},
};

/// The most items of each kind on the page.
pub const SHOWN_MAX: usize = 50;

/// The data of the overview page.
#[derive(Debug, Clone)]
pub struct Now {
    /// The oldest first.
    pub approvals: CountedList<Approval>,
    /// The cursor behind the approvals; `None` if there are no more.
    pub approvals_next: Option<String>,
    /// Those that wait for a promotion, then those that have failed.
    pub updates: CountedList<ListedUpdate>,
    /// Failed requests without a retry or a later success, the newest first.
    pub failed: CountedList<ListedRequest>,
    /// The ids of those that the reader may not retry.
    pub denied_retries: Vec<String>,
    /// Whether the reader may start any type of request.
    pub may_start: bool,
    /// How far back the page shows failures, such as `24h`.
    pub since: String,
    /// LRPs with problems.
    pub lrps: CountedList<ListedLrp>,
    /// Triggers that are paused, or have missed their last start.
    pub triggers: CountedList<TriggerEntry>,
    /// The findings of the doctor, the worst first.
    pub findings: Vec<Finding>,
    /// Requests that have not ended, the oldest first.
    pub running: CountedList<ListedRequest>,
    pub day: Day,
    pub now: UtcTime,
}

/// The first items of a list, at most [`SHOWN_MAX`], and the number of all.
#[derive(Debug, Clone)]
pub struct CountedList<T> {
    pub first: Vec<T>,
    pub count: usize,
    /// Whether there were too many to count them all.
    pub has_more: bool,
}

/// An approval of any request.
#[derive(Debug, Clone)]
pub struct Approval {
    pub awaited: PendingApproval,
    /// The title of the request, or else its args, such as `host=db7`.
    pub args: String,
    /// Why the reader cannot decide; `None` if the reader can.
    pub refused: Option<String>,
    /// The later run that has passed this approval.
    pub passed_by: Option<String>,
}

/// An update that waits for a person, or has failed.
#[derive(Debug, Clone)]
pub struct ListedUpdate {
    pub process_guid: String,
    pub domain: String,
    pub service: Option<StackService>,
    pub update: LrpUpdate,
    /// The process, if the failed version keeps its instances down.
    pub lrp: Option<ListedLrp>,
    /// The last lines of the instance that made it fail; may be empty.
    pub last_lines: String,
    /// Why the reader cannot change the process; `None` if the reader can.
    pub refused: Option<String>,
}

/// A row in the overview page's list of long-running processes (LRPs) that have a problem.
#[derive(Debug, Clone)]
pub struct ListedLrp {
    pub summary: LrpSummary,
    pub service: Option<StackService>,
    /// Its target version.
    pub version: u32,
    /// Distinguishes it from all other processes, also from a deleted one with the same guid.
    pub epoch: u128,
}

impl<T> CountedList<T> {
    /// Keeps the first items of a list. `has_more` is whether the list itself was cut.
    pub fn of(mut items: Vec<T>, has_more: bool) -> Self {
        let count = items.len();
        items.truncate(SHOWN_MAX);
        Self { first: items, count, has_more }
    }

    /// A link to the items that the page does not show; nothing if it shows all.
    fn rest(&self, address: &str, name: &str) -> Markup {
        let left = self.count - self.first.len();
        html! {
            @if left > 0 {
                p.rest {
                    a href=(address) { @if self.has_more { "at least " } (left) " more " (name) }
                }
            }
        }
    }
}

/// Renders the overview page. Its title has the number of items that need attention.
pub fn page(shown: &Now) -> Page {
    let Now { approvals, updates, failed, lrps, triggers, findings, now, .. } = shown;
    let (outages, minor): (Vec<&Finding>, Vec<&Finding>) =
        findings.iter().partition(|finding| is_outage(finding));
    let cards = Cards::of(shown);

    // These failed requests appear on the card of their process, and do not count separately.
    let merged = failed.first.len() - cards.failed.len();
    let total = approvals.count + updates.count + failed.count + lrps.count + triggers.count + findings.len()
        - merged;

    let approvals_next = format!("/ui/?approvals={}", shown.approvals_next.as_deref().unwrap_or_default());
    let since = quoted(&shown.since);
    let all_failed = requests::address(&format!("state:FAIL since:{since}"));

    let blocks = vec![
        Block::new("top", top(total)),
        Block::new(
            "stopping",
            html! { @for finding in outages { (attention::finding(finding, StatusStyle::Bad)) } },
        ),
        Block::new("findings", html! { @for finding in minor { (attention::minor_finding(finding)) } }),
        Block::new(
            "approvals",
            html! {
                @for approval in &approvals.first { (attention::approval(approval, *now)) }
                (approvals.rest(&approvals_next, "approvals"))
            },
        ),
        Block::new(
            "updates",
            html! {
                @for card in &cards.updates { (attention::update(card, *now)) }
                (updates.rest("/ui/processes", "updates"))
            },
        ),
        Block::new(
            "lrps",
            html! {
                @for card in &cards.lrps { (attention::lrp(card)) }
                (lrps.rest("/ui/processes?problem=true", "processes with problems"))
            },
        ),
        Block::new(
            "failed",
            html! {
                @for listed in &cards.failed {
                    (attention::failure(listed, !shown.denied_retries.contains(&listed.request.id), *now))
                }
                (failed.rest(&all_failed, "failed requests"))
            },
        ),
        Block::new(
            "triggers",
            html! {
                @for entry in &triggers.first { (attention::trigger(entry, *now)) }
                (triggers.rest("/ui/triggers", "triggers"))
            },
        ),
        running(shown),
        Block::new("day", day::day(&shown.day)),
        Block::new("commands", commands(&since)),
    ];
    let title = if total == 0 { "Now".to_owned() } else { format!("({total}) Now") };
    Page { title, section: Section::Now, blocks }
}

/// Whether the cluster does nothing, or accepts no writes, until a person solves this problem.
pub(crate) fn is_outage(finding: &Finding) -> bool {
    finding.outage_of.is_some()
        || finding.consequences.iter().any(is_outage)
        || matches!(finding.code, Problem::NoMajority | Problem::NoLeader | Problem::NotReleased)
}

fn top(total: usize) -> Markup {
    html! {
        @if total == 0 {
            h1 { (icon(StatusStyle::Good, "well")) " Nothing needs attention." }
        } @else {
            // The script subtracts the dismissed cards.
            div.head {
                h1 data-total=(total) { "Needs attention" }
                div.actions { button.plain type="button" data-restore hidden { "Show dismissed" } }
            }
        }
    }
}

fn running(shown: &Now) -> Block {
    let running = &shown.running;
    if running.first.is_empty() {
        let nothing = html! {
            h2 { "Running" }
            (empty("No request runs now.", None))
            @if shown.may_start { a.go href="/ui/requests?start" { "Start…" } }
        };
        return Block::new("running", nothing);
    }
    let all = requests::address("state:PENDING,RUNNING,SUSPENDED");
    let rest = running.rest(&all, "running requests");
    table("running", &running.first, shown.now, |table| html! { h2 { "Running" } (table) (rest) })
}

/// Renders the commands that show the same as this page. `since` must be a single shell word, because it is not quoted.
fn commands(since: &str) -> Markup {
    html! {
        p.dim { "The same on the command line:" }
        div.actions {
            (command("capstan status"))
            (command("capstan approval ls"))
            (command(&format!("capstan request ls --state=FAIL --since={since}")))
            (command("capstan cluster doctor"))
            (command("capstan request running"))
        }
    }
}
