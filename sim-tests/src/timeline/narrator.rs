//! Turns the observations of the oracle into the lines of a timeline.

use std::collections::BTreeSet;

use capstan_guardian::protocol::End;
use capstan_model::machine::event::Event;
use capstan_raft_store::witness::{StorageChange, Voters};

use super::{Line, Topic, cluster, commands, listed, lrps, requests::RequestNames};
use crate::{
    disk::Loss,
    instances::{EndedBy, Unit, UnitProcess},
    invariants::memberships::Memberships,
    ledger::Committed,
    oracle::Observation,
    volume_load::directories::DirectoryChange,
    world::RIGHT,
};

#[derive(Default)]
pub(crate) struct Narrator {
    requests: RequestNames,
    memberships: Memberships,
    /// The nodes that hang. Healing resumes every node, but only these get a line about it.
    paused: Vec<u64>,
    /// The workers that have lost their gateways, and had no assignment since.
    disconnected: BTreeSet<u64>,
}

impl Narrator {
    /// Returns the lines of the timeline for an observation, and one more if it changes the voters.
    pub(crate) fn lines(&mut self, observation: &Observation<'_>) -> Vec<Line> {
        let voter_change =
            self.memberships.heed(observation).filter(|(before, next)| before.voters != next.voters);
        let mut lines = match observation {
            Observation::Committed(committed) => self.of_entry(committed),
            Observation::Stepped { node, step, .. } => Vec::from_iter(of_storage(*node, step)),
            Observation::Assigned { worker, .. } if self.disconnected.remove(&worker.node.0) => {
                vec![Line::context(format!(
                    "node {} gets its whole assignment from a new connection",
                    worker.node
                ))]
            }
            _ => Vec::from_iter(self.of_node(observation).or_else(|| self.of_work(observation))),
        };
        if let Some((_, next)) = voter_change {
            lines.push(Line::context(format!("the voters are {}", of_voters(&next.voters))));
        }
        lines
    }

    /// The commands of an entry, and then their effects.
    fn of_entry(&mut self, committed: &Committed) -> Vec<Line> {
        let effects = committed.events.iter().filter_map(|event| match event {
            Event::Workflow(event) => self.requests.of_event(event, committed),
            Event::Lrp(event) => lrps::of_event(event, committed),
            Event::Task(event) => lrps::of_task(event),
            _ => cluster::of_event(event, committed),
        });
        let effects: Vec<Line> = effects.collect();
        let mut lines = commands::of_entry(committed, &effects);
        lines.extend(effects);
        lines
    }

    /// Describes an observation about a node as a whole, such as a start, a crash or a wrong clock. Also remembers
    /// which nodes hang or have lost their gateway.
    fn of_node(&mut self, observation: &Observation<'_>) -> Option<Line> {
        let text = match *observation {
            Observation::Booted { node, .. } => format!("node {node} starts"),
            Observation::Leads { node, term } => format!("node {node} leads in term {term}"),
            Observation::Crashed { node, loss: Loss::Power } => format!("node {node} loses its power"),
            Observation::Crashed { node, .. } => format!("the process of node {node} ends"),
            Observation::Paused { node } => {
                self.paused.push(node);
                format!("node {node} hangs")
            }
            Observation::Resumed { node, .. } if self.paused.contains(&node) => {
                self.paused.retain(|paused| *paused != node);
                format!("node {node} continues")
            }
            Observation::ClockOff { node } => format!("the wall clock of node {node} is wrong"),
            Observation::ClockRate { node, rate } if rate != RIGHT => {
                format!("the monotonic clock of node {node} runs at {} %", rate / 10)
            }
            Observation::Damaged { node } => format!("the data of node {node} is damaged"),
            Observation::GatewayLost { worker, .. } => {
                self.disconnected.insert(worker);
                format!("node {worker} loses its gateway")
            }
            _ => return None,
        };
        Some(Line::context(text))
    }

    /// Describes an observation about a process of a job, an instance or a task, or about the directory of a volume.
    fn of_work(&self, observation: &Observation<'_>) -> Option<Line> {
        Some(match *observation {
            Observation::ProcessStarted { process } => self.requests.of_process(process, "starts"),
            Observation::ProcessEnded { process, end, .. } => self.requests.of_process(process, &of_end(end)),
            Observation::UnitStarted { process } if !process.is_check => of_unit_process(process, "starts"),
            Observation::UnitContinued { process } if !process.is_check => {
                of_unit_process(process, "is adopted after the restart")
            }
            Observation::UnitEnded { process, by } if !process.is_check => of_unit_process(
                process,
                match by {
                    EndedBy::Itself => "exits by itself",
                    EndedBy::Cell => "is stopped by its node",
                    EndedBy::Machine => "dies with its node",
                },
            ),
            Observation::Checked { unit, is_healthy: false } => of_unit(unit, "fails a health check"),
            Observation::UnitRefused { unit } => of_unit(unit, "cannot start: its machine has no room"),
            Observation::Directory { node, volume, change } => {
                let change = match change {
                    DirectoryChange::Created => "creates an empty",
                    DirectoryChange::Copied => "gets a copy of the",
                    DirectoryChange::Deleted => "deletes the",
                    DirectoryChange::Installed { is_whole: true, .. } => "installs the transferred",
                    DirectoryChange::Installed { is_whole: false, .. } => "installs an incomplete",
                };
                Line::about(&volume, format!("node {node} {change} directory of volume {volume}"))
            }
            _ => return None,
        })
    }
}

fn of_end(end: Option<End>) -> String {
    match end {
        Some(End::Exited(code)) => format!("exits with {code}"),
        Some(End::Signalled(signal)) => format!("dies of signal {signal}"),
        Some(End::NotStarted(failure)) => format!("cannot start, with errno {}", failure.errno),
        None => "dies with its machine".to_owned(),
    }
}

fn of_unit(unit: &Unit, news: &str) -> Line {
    Line::about(unit.guid(), format!("{unit} {news}"))
}

fn of_unit_process(process: &UnitProcess, news: &str) -> Line {
    Line::about(process.unit.guid(), format!("{process} {news}"))
}

/// Describes a change of the vote, the log or the snapshot of a node. Returns `None` for changes that the timeline
/// leaves out.
fn of_storage(node: u64, step: &StorageChange<'_>) -> Option<Line> {
    let news = match step {
        StorageChange::LogOpened { vote, rows, .. } => {
            let end = rows.last().map_or(0, |row| row.at.index);
            let term = vote.map_or(0, |vote| vote.term);
            format!("opens its log, which ends at entry {end}, with a vote of term {term}")
        }
        StorageChange::DamageFound(error) => format!("finds damaged data: {error}"),
        // A leader without a quorum ends its term with a vote for an id that no node has.
        StorageChange::VoteSaved(vote) if vote.candidate == u64::MAX => {
            format!("enters term {} without a candidate", vote.term)
        }
        StorageChange::VoteSaved(vote) if !vote.committed => {
            format!("votes for node {} in term {}", vote.candidate, vote.term)
        }
        StorageChange::Appended(rows) => {
            let last = rows.last()?.at;
            format!("appends up to entry {} of term {}", last.index, last.term)
        }
        StorageChange::Truncated(last) => {
            format!("truncates its log after entry {}", last.map_or(0, |last| last.index))
        }
        StorageChange::Purged(last) => format!("purges its log up to entry {}", last.index),
        StorageChange::SnapshotKept { at, .. } => format!("keeps a snapshot of entry {}", at.index),
        StorageChange::Installed { at, .. } => format!("installs a snapshot of entry {}", at.index),
        _ => return None,
    };
    Some(Line::new(Topic::Storage(node), Vec::new(), format!("node {node} {news}")))
}

fn of_voters(voters: &Voters) -> String {
    let sets: Vec<String> = voters.iter().map(|set| listed(set.iter().copied())).collect();
    sets.join(", and change to ")
}
