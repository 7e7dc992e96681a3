//! Applies committed entries to State.
//!
//! This file has the dispatch table, from each command to its handler. Rules that hold for every command have
//! files of their own, in the order in which a command passes them:
//!
//! 1. [`panics`]: a handler that panics changes nothing, and its command is answered as a bug.
//! 2. [`entry`]: one pass over the commands of an entry.
//! 3. [`once`]: a command that was sent twice is executed once.
//! 4. [`authorisation`]: the author of the command still has the permission for it.
//! 5. [`crate::machine::budget`]: a full State does not grow.

mod authorisation;
mod entry;
mod once;
mod panics;

use crate::{
    auth, backups, blobs, certificates,
    cluster::{self, members, new_cluster, nodes, settings, workers},
    forwarding, history,
    ids::CommandId,
    machine::{
        command::{Command, Entry},
        event::Event,
        rejection::Rejection,
        reply::{CommandOutput, Decision, Reply},
        rows::{RowChange, RowSink},
        state::State,
        versions,
    },
    processes::{compose, lrp, task, volumes},
    requests::{
        archive,
        event::WorkflowEvent,
        placement::{adoption, offers, placing},
        run, spec_store, triggers,
    },
    secrets,
    time::Timestamp,
    variables,
};

/// The result of applying one committed log entry to the state machine.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ApplyOutput {
    /// In the entry's order.
    pub replies: Vec<(CommandId, Reply)>,
    /// In the order in which they happened.
    pub events: Vec<Event>,
    /// In the order in which they changed; a row may change more than once.
    pub rows: Vec<RowChange>,
}

/// Applies the entry at `index`. An entry at or below [`State::index`] was applied before and does nothing.
pub fn apply(state: &mut State, index: u64, entry: &Entry) -> ApplyOutput {
    panics::apply_with(state, index, entry, decide)
}

/// Moves the index past an entry without commands (blank, membership), appended by the leader of `term`.
pub fn apply_blank(state: &mut State, index: u64, term: u64) -> Vec<RowChange> {
    if index <= state.index {
        return vec![];
    }
    let tick = state.tick();
    state.index = index;
    state.term = term;
    let mut sink = RowSink::new(index);
    tick.replace_with(&state.tick(), &mut sink);
    state.account(sink)
}

/// The dispatch table: reads State, decides, changes nothing. `at` is the log time of the entry.
fn decide(state: &State, at: Timestamp, command: &Command) -> Decision {
    blobs::image_users::check(state, command)?;
    match command {
        Command::FoundCluster { cluster } => cluster::found(state, at, *cluster),
        Command::NodeJoined(joined) => done(nodes::join(state, joined)),
        Command::PutVariable { name, value, condition } => variables::put(state, name, value, *condition),
        Command::DeleteVariable { name, condition } => variables::delete(state, name, *condition),
        Command::SetSetting(setting) => settings::set(state, setting),
        Command::AuditForwarded { next } => done(Ok(forwarding::advance_audit(state, *next))),
        Command::CreateRequest(create) => run::handle::create_request(state, at, create).map(of_workflow),
        Command::FinishTry(finish) => run::handle::finish_try(state, at, finish).map(of_workflow),
        Command::StartRetry(start) => run::handle::start_retry(state, at, start).map(of_workflow),
        Command::StopRequest(stop) => run::stop::stop_request(state, at, stop).map(of_workflow),
        Command::NodeLost { incarnation, term } => done(nodes::lose(state, *incarnation, *term)),
        Command::TakeOver => Ok(of_workflow((CommandOutput::Done, run::handle::take_over(state, at)))),
        Command::DrainNode { node, hold_alerts_secs } => {
            done(nodes::drain(state, at, *node, *hold_alerts_secs))
        }
        Command::UndrainNode { node } => done(nodes::undrain(state, at, *node)),
        Command::NodeLeaving { incarnation } => done(nodes::leave(state, *incarnation)),
        Command::EndSuspended { request } => run::handle::end_suspended(state, at, *request).map(of_workflow),
        Command::CreateWithTerms(create) => {
            run::handle::create_with_terms(state, at, create).map(of_workflow)
        }
        Command::Expire(expire) => run::expiry::expire(state, at, expire).map(of_workflow),
        Command::DecideApproval(decide) => run::approval::decide(state, at, decide).map(of_workflow),
        Command::PauseRequest(pause) => run::pause::pause(state, at, pause).map(of_workflow),
        Command::ResumeRequest(resume) => run::pause::resume(state, at, resume).map(of_workflow),
        Command::TrimEvents { below } => done(history::trim(state, *below)),
        Command::TrimRequests(trim) => done(archive::trim(state, trim)),
        Command::PushSpecs(push) => spec_store::push(state, at, push),
        Command::RevertSpecs(revert) => spec_store::revert(state, at, revert),
        Command::Task(command) => done_as(Event::Task, task::handle(state, at, command)),
        Command::Lrp(command) => lrp::handle(state, at, command).map(|events| {
            let response = lrp::answer(state, command, &events);
            let tasks = lrp::restart::adopted_tasks(state, command).into_iter().map(Event::Task);
            (response, of_lrps(events).into_iter().chain(tasks).collect())
        }),
        Command::Auth(command) => auth::handle(state, at, command)
            .map(|(response, events)| (response, events.into_iter().map(Event::Auth).collect())),
        Command::Members(command) => members::handle(state, at, command),
        Command::Workers(command) => workers::handle(state, at, command),
        Command::PlaceParts(placements) => {
            Ok(of_workflow((CommandOutput::Done, placing::place_parts(state, at, placements))))
        }
        Command::FailUnmatched(fail) => placing::fail_unmatched(state, at, fail).map(of_workflow),
        Command::Adoption(command) => Ok((CommandOutput::Done, adoption::handle(state, at, *command))),
        Command::AcceptTry(id) => offers::accept_try(state, at, id).map(of_workflow),
        Command::StartChild(start) => run::children::start_child(state, at, start).map(of_workflow),
        Command::Secrets(command) => done_as(Event::Secrets, secrets::handle(&state.secrets, at, command)),
        Command::Certificates(command) => {
            done_as(Event::Certificate, certificates::handle(state, at, command))
        }
        Command::PutCompose(put) => done(compose::put(state, at, put)),
        Command::Stack(command) => done(compose::handle(state, at, command)),
        Command::Backups(command) => backups::handle(state, command),
        Command::Trigger(command) => triggers::handle(state, at, command),
        Command::Blobs(command) => done_as(Event::Blob, blobs::handle(state, at, command)),
        Command::Volume(command) => done_as(Event::Volume, volumes::handle(state, command)),
        Command::SetImpaired { incarnation, is_impaired } => {
            done(nodes::set_impaired(state, *incarnation, *is_impaired))
        }
        Command::Release => Ok(new_cluster::release(state, at)),
        Command::ReportBudget { incarnation, bytes_max } => {
            done(nodes::report_budget(state, *incarnation, *bytes_max))
        }
    }
}

fn done(events: Result<Vec<Event>, Rejection>) -> Decision {
    events.map(|events| (CommandOutput::Done, events))
}

/// As [`done`], for a handler with its own type of events.
fn done_as<E>(wrap: fn(E) -> Event, events: Result<impl IntoIterator<Item = E>, Rejection>) -> Decision {
    done(events.map(|events| events.into_iter().map(wrap).collect()))
}

fn of_workflow((response, events): (CommandOutput, Vec<WorkflowEvent>)) -> (CommandOutput, Vec<Event>) {
    (response, events.into_iter().map(Event::Workflow).collect())
}

fn of_lrps(events: Vec<lrp::event::LrpEvent>) -> Vec<Event> {
    events.into_iter().map(Event::Lrp).collect()
}

/// The events that an event causes in other parts of State. `state` already includes the event.
fn consequences(state: &State, at: Timestamp, event: &Event) -> Vec<Event> {
    let mut events = consequences_for_requests(state, at, event);
    events.extend(of_lrps(lrp::follow(state, event)));
    events.extend(volumes::transfer::follow(state, event).into_iter().map(Event::Volume));
    events.extend(volumes::instance::follow(state, event).into_iter().map(Event::Volume));
    events.extend(compose::follow(state, event));
    events.extend(backups::follow(state, event));
    events
}

/// Returns the events that move or continue requests after a change of a node, or after the release of the cluster.
/// `state` already includes the event.
fn consequences_for_requests(state: &State, at: Timestamp, event: &Event) -> Vec<Event> {
    let react_to_node =
        |node| run::handle::follow_node(state, at, node).into_iter().map(Event::Workflow).collect();
    match event {
        Event::NodeJoined(joined) => react_to_node(joined.node()),
        Event::NodeLost { incarnation } | Event::NodeLeaving { incarnation } => {
            react_to_node(incarnation.node)
        }
        Event::NodeDrained { node, draining: true } | Event::LabelsChanged { node, .. } => {
            react_to_node(*node)
        }
        Event::Lrp(lrp::event::LrpEvent::CellChanged(cell)) if cell.silent && state.allows(versions::V5) => {
            react_to_node(cell.incarnation.node)
        }
        Event::GuardianChanged { node, .. } => adoption::follow(state, at, *node),
        Event::Released { .. } => {
            run::handle::take_over(state, at).into_iter().map(Event::Workflow).collect()
        }
        Event::NodeDrained { node, draining: false } if !state.is_held() => {
            run::handle::continue_after_drain(state, at, *node).into_iter().map(Event::Workflow).collect()
        }
        // A held cluster undrains its nodes only just before `Released`, and that event gives work to all of them.
        Event::NodeDrained { draining: false, .. }
        | Event::ClusterFounded(_)
        | Event::BudgetReported { .. }
        | Event::NodeImpaired { .. }
        | Event::SessionEnded { .. }
        | Event::VariablePut { .. }
        | Event::VariableDeleted { .. }
        | Event::SettingChanged(_)
        | Event::AuditForwarded { .. }
        | Event::Workflow(_)
        | Event::Lrp(_)
        | Event::Task(_)
        | Event::HistoryTrimmed { .. }
        | Event::RequestsTrimmed(_)
        | Event::Auth(_)
        | Event::SpecsPushed { .. }
        | Event::SpecsDropped { .. }
        | Event::VersionRaised { .. }
        | Event::Members(_)
        | Event::Secrets(_)
        | Event::Certificate(_)
        | Event::Compose(_)
        | Event::Backups(_)
        | Event::Trigger(_)
        | Event::Volume(_)
        | Event::Blob(_)
        | Event::WorkerChanged { .. }
        | Event::NewCluster { .. } => vec![],
    }
}

#[cfg(test)]
mod tests;
