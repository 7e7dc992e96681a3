//! The responses to owners of LRPs are true: a successful call had its effect once, and a refused one had none.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_invariants::{FirstCopies, verdicts::excused};
use capstan_model::{
    machine::{command::Command, event::Event},
    processes::{
        lrp::{command::LrpCommand, desired::DesiredRecord, event::LrpEvent},
        task::{TaskEvent, command::TaskCommand},
    },
    time::Timestamp,
};

use super::Invariant;
use crate::{
    ledger::Committed,
    lrps::{Asked, Called, Outcome},
    oracle::Observation,
};

/// The shortest time for which idempotency keys are remembered, in log time.
const KEYS_REMEMBERED: Duration = Duration::from_secs(60 * 60);

/// Finds calls with a mark by it, and others among the entries up to the index in the response.
#[derive(Default)]
pub(crate) struct WishesAreDoneOnce {
    /// The index at which each mark appeared.
    done: BTreeMap<String, u64>,
    /// Marks that must never appear.
    refused_marks: BTreeSet<String>,
    /// The successful commands of owners, by index.
    granted: BTreeMap<u64, Vec<Command>>,
    first_copies: FirstCopies,
    first_stamp: Option<Timestamp>,
    /// Set once so much log time has passed that keys may be forgotten. From then on a repeated call may have
    /// a second effect.
    keys_may_be_forgotten: bool,
}

impl Invariant for WishesAreDoneOnce {
    fn name(&self) -> &'static str {
        "a successful call of an LRP's owner has its effect once, and a refused one has none"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => self.check_entry(committed),
            Observation::LrpCalled(called) => self.judge(called),
            _ => Ok(()),
        }
    }
}

impl WishesAreDoneOnce {
    /// Notes the marks that appear in an entry, and the accepted commands of owners. Fails if a mark appears twice or
    /// after its call was refused, or if a command ignores its `if_tag`.
    fn check_entry(&mut self, committed: &Committed) -> Result<(), String> {
        let now = committed.after.log_time();
        if now > Timestamp::ZERO {
            let first = *self.first_stamp.get_or_insert(now);
            self.keys_may_be_forgotten |= now.since(first) > KEYS_REMEMBERED;
        }

        for event in &committed.events {
            let mark = match event {
                Event::Lrp(LrpEvent::DesiredCreated(desired)) if is_desired(committed, desired) => {
                    &desired.changeable.annotation
                }
                Event::Lrp(LrpEvent::DesiredChanged { before, after })
                    if is_marked(committed, before, after) =>
                {
                    &after.changeable.annotation
                }
                Event::Task(TaskEvent::Created(task)) => &task.definition.annotation,
                _ => continue,
            };
            // The annotations of a stack repeat. `releases/` judges those calls.
            if mark.contains("compose_service") {
                continue;
            }
            if self.refused_marks.contains(&**mark) && !self.keys_may_be_forgotten {
                return Err(format!("at {} {mark} is done, although its call was refused", committed.index));
            }
            if let Some(before) = self.done.insert(mark.to_string(), committed.index)
                && !self.keys_may_be_forgotten
            {
                return Err(format!("at {} {mark} is done, and was at {before}", committed.index));
            }
        }

        let mut owner_commands = Vec::new();
        for (sent, (command, reply)) in committed.sent.iter().zip(&committed.commands) {
            if reply.is_ok() && is_owner_command(command) {
                // A repeat gets the first reply and changes nothing, but another command of its entry may.
                if self.first_copies.insert(sent) {
                    check_if_tag(committed, command)?;
                }
                owner_commands.push(command.clone());
            }
        }
        if !owner_commands.is_empty() {
            self.granted.insert(committed.index, owner_commands);
        }
        Ok(())
    }

    /// Checks the outcome of a call against the log: by its mark if it has one, or else by a matching command.
    fn judge(&mut self, called: &Called) -> Result<(), String> {
        match &called.asked {
            Asked::Desire(mark) | Asked::Update(mark) | Asked::Task(mark) => self.judge_marked(mark, called),
            _ => match called.outcome {
                // A repeated call may show the index of another one.
                Outcome::Done(index) if called.is_sent_once => {
                    if self.take_matching_command(index, &called.asked) {
                        return Ok(());
                    }
                    Err(format!("{called:?}, and nothing of it is in the log up to there"))
                }
                _ => Ok(()),
            },
        }
    }

    /// Finds the newest command at or before `index` that matches the call `asked`, and removes it, so that it counts
    /// for one call only. Returns whether there was one. Earlier entries are searched too, because the index in a
    /// response may be later than that of its command.
    fn take_matching_command(&mut self, index: u64, asked: &Asked) -> bool {
        for (_, granted) in self.granted.range_mut(..=index).rev() {
            if let Some(position) = granted.iter().position(|command| matches_call(command, asked)) {
                granted.swap_remove(position);
                return true;
            }
        }
        false
    }

    /// Fails if a call succeeded and its mark had not appeared by the index in the response, or if it was refused and
    /// its mark has appeared. Notes refused marks, which must never appear.
    fn judge_marked(&mut self, mark: &str, called: &Called) -> Result<(), String> {
        let done = self.done.get(mark);
        let is_true = match called.outcome {
            Outcome::Done(index) => done.is_some_and(|done| *done <= index),
            Outcome::Refused | Outcome::NotDone => {
                self.refused_marks.insert(mark.to_owned());
                done.is_none()
            }
            Outcome::Unknown => true,
        };
        if excused(self.keys_may_be_forgotten) || is_true {
            Ok(())
        } else {
            Err(format!("{called:?}, and it was done at {done:?}"))
        }
    }
}

/// Whether a call of Diego's API created this LRP. An `apply` may create it again with the same mark.
fn is_desired(committed: &Committed, desired: &DesiredRecord) -> bool {
    committed.commands.iter().any(|(command, reply)| match command {
        Command::Lrp(LrpCommand::Desire(desire)) => {
            reply.is_ok()
                && desire.guid == desired.guid
                && desire.changeable == without_host_facts(desired).changeable
        }
        _ => false,
    })
}

/// Whether an update with an annotation made this change, and no update without one could have made it. Other changes
/// may repeat the previous mark.
fn is_marked(committed: &Committed, before: &DesiredRecord, after: &DesiredRecord) -> bool {
    let updates = committed.commands.iter().filter_map(|(command, reply)| match command {
        Command::Lrp(LrpCommand::Update(update)) if reply.is_ok() && update.guid == after.guid => {
            Some(&update.update)
        }
        _ => None,
    });
    let mut made_by = updates
        .filter(|update| without_host_facts(before).updated(update) == without_host_facts(after))
        .peekable();
    made_by.peek().is_some() && made_by.all(|update| update.annotation.is_some())
}

/// Returns a copy of an LRP without the facts about its hosts that the cluster sets.
fn without_host_facts(desired: &DesiredRecord) -> DesiredRecord {
    let mut desired = desired.clone();
    desired.changeable.host_ranks.clear();
    desired.changeable.has_route_options = false;
    desired
}

fn is_owner_command(command: &Command) -> bool {
    match command {
        Command::Lrp(
            LrpCommand::Update(_)
            | LrpCommand::Remove { .. }
            | LrpCommand::Kill { .. }
            | LrpCommand::UpsertDomain { .. },
        ) => true,
        Command::Task(command) => !command.has_natural_key(),
        _ => false,
    }
}

fn matches_call(command: &Command, asked: &Asked) -> bool {
    match (command, asked) {
        (Command::Lrp(LrpCommand::Remove { guid, .. }), Asked::Remove(name)) => guid.as_str() == name,
        (Command::Lrp(LrpCommand::Kill { key, .. }), Asked::Kill(name, index)) => {
            (key.guid.as_str(), key.index) == (name, *index)
        }
        (Command::Lrp(LrpCommand::UpsertDomain { domain, ttl_secs }), Asked::Domain(name, ttl)) => {
            (&**domain, ttl_secs) == (name, ttl)
        }
        (Command::Task(TaskCommand::Cancel { guid }), Asked::Cancel(name))
        | (Command::Task(TaskCommand::Delete { guid }), Asked::Delete(name)) => guid.as_str() == name,
        _ => false,
    }
}

/// Fails if an update or a removal with `if_tag` was accepted and its LRP changed in this entry, but never from that
/// tag.
fn check_if_tag(committed: &Committed, command: &Command) -> Result<(), String> {
    let (guid, tag) = match command {
        Command::Lrp(LrpCommand::Update(update)) => (&update.guid, update.if_tag),
        Command::Lrp(LrpCommand::Remove { guid, if_tag }) => (guid, *if_tag),
        _ => return Ok(()),
    };
    let Some(tag) = tag else { return Ok(()) };
    let had_tag = committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::DesiredChanged { before, .. } | LrpEvent::DesiredRemoved(before)) => {
            (&before.guid, before.tag) == (guid, tag)
        }
        _ => false,
    });
    // A repeated call gets its first response, and changes nothing.
    let changes_it = committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::DesiredChanged { before, .. } | LrpEvent::DesiredRemoved(before)) => {
            before.guid == *guid
        }
        _ => false,
    });
    if had_tag || !changes_it {
        Ok(())
    } else {
        Err(format!("at {}: {command:?} had another tag", committed.index))
    }
}
