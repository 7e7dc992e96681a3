//! One pass over an entry: its commands change State one after the other, and each change is recorded.

use std::collections::BTreeSet;

use crate::machine::versions;

use super::{ApplyOutput, Decision, consequences, of_lrps, panics::Containment};
use crate::{
    auth::{self, AuthCommand, Author, Credential},
    cluster::{self, new_cluster},
    history,
    ids::RequestId,
    machine::{
        budget,
        command::{Act, Command, Entry, NewCluster, SettledMark},
        event::Event,
        reply::{CommandOutput, Reply},
        rows::RowSink,
        state::State,
    },
    processes::{compose, lrp},
    requests::{
        placement::memory::hand_out_memory,
        triggers::{self, TriggerCommand},
    },
    time::Timestamp,
};

/// The context in which the commands of one log entry are applied.
pub(super) struct Run<'a, D> {
    pub(super) state: &'a mut State,
    pub(super) events: Vec<Event>,
    pub(super) sink: RowSink,
    pub(super) containment: Containment,
    /// The requests that this entry has changed. Their rows follow after its last command.
    changed_requests: BTreeSet<RequestId>,
    index: u64,
    decide: &'a D,
}

impl<'a, D> Run<'a, D>
where
    D: Fn(&State, Timestamp, &Command) -> Decision,
{
    pub(super) fn new(state: &'a mut State, index: u64, decide: &'a D, containment: Containment) -> Self {
        let events = vec![];
        let changed_requests = BTreeSet::new();
        let sink = RowSink::new(index);
        Self { state, events, sink, containment, changed_requests, index, decide }
    }

    /// Applies one log entry, and returns its replies, events and row changes. `before` is the state before the entry.
    pub(super) fn entry(mut self, entry: &Entry, before: &State) -> ApplyOutput {
        let (Entry::V1 { time, .. } | Entry::V2 { time, .. }) = entry;
        self.state.index = self.index;
        // Leaders' clocks differ: log time does not move until a new leader's clock has caught up.
        self.state.log_time = self.state.log_time.max(*time);
        let replies = match entry {
            Entry::V1 { settled, commands, .. } => {
                self.expire(settled);
                commands.iter().map(|encoded| (encoded.id, self.execute_once(encoded))).collect()
            }
            Entry::V2 { act: Act::Raise(raise), .. } => {
                self.expire(&[]);
                let events = cluster::raise(self.state, self.state.log_time, raise);
                self.apply_with_consequences(events);
                vec![]
            }
            Entry::V2 { act: Act::NewCluster(new), .. } => {
                self.expire(&[]);
                self.reset_to_new_cluster(new);
                vec![]
            }
        };

        // These rows are written once for each entry, however many of its commands have changed them.
        self.state.requests.write_changes(&before.requests, &self.changed_requests, &mut self.sink);
        self.state.sessions.close_entry(self.index, &mut self.sink);
        before.history.replace_with(&self.state.history, &mut self.sink);
        before.archive.replace_with(&self.state.archive, &mut self.sink);
        before.tick().replace_with(&self.state.tick(), &mut self.sink);
        let rows = self.state.account(self.sink);
        ApplyOutput { replies, events: self.events, rows }
    }

    /// Removes settled replies, old idempotency keys and expired domains.
    fn expire(&mut self, settled: &[SettledMark]) {
        for settled in settled {
            self.state.sessions.settle(*settled, &mut self.sink);
        }
        let window = self.state.settings.idempotency_window();
        self.state.idempotency.expire(self.state.log_time, window, &mut self.sink);
        for event in of_lrps(lrp::expire_domains(self.state, self.state.log_time)) {
            self.apply_and_record(event);
        }
    }

    /// Turns the existing State into that of a new cluster. Each stage sees the changes of the stages before it. The
    /// new cluster's history begins after this entry, so no public events are recorded.
    fn reset_to_new_cluster(&mut self, new: &NewCluster) {
        for stage in new_cluster::parts(self.state, new) {
            for event in stage(self.state, self.state.log_time, new) {
                self.change_state(&event);
                self.events.push(event);
            }
        }
    }

    /// Executes a command: calls its handler, checks the result against the running release and the state budget,
    /// applies the events with their consequences, and writes the audit record.
    pub(super) fn execute(&mut self, author: Option<&Author>, command: &Command) -> Reply {
        let at = self.state.log_time;
        let (response, events) = (self.decide)(self.state, at, command)?;
        // A restore authenticates like a release, but has no release whose progress could be recorded.
        let release_attempt =
            author.and_then(Author::release_attempt).filter(|id| self.state.backups.job_of(*id).is_none());
        if let Some(release_attempt) = release_attempt {
            compose::run::admit(self.state, release_attempt, command)?;
        }
        // A rollback is exempt from the budget.
        let is_rolling_back = release_attempt
            .is_some_and(|release_attempt| self.state.compose.is_rolling_back(release_attempt));
        if !is_rolling_back {
            budget::admit(self.state, self.state.usage + self.sink.usage(), command, &events)?;
        }

        // Read the names for the audit log first, because the events may remove a machine and its name.
        let names = self.state.names_for_stored_messages();
        self.apply_with_consequences(events);
        if let Some(progress_event) = release_attempt
            .and_then(|release_attempt| compose::run::note(self.state, release_attempt, command))
        {
            self.apply_and_record(progress_event);
        }

        if let Command::Auth(AuthCommand::RecordDenial(denial)) = command
            && author.is_none()
        {
            self.state.auth.record_denial(at, denial, &mut self.sink);
        } else if let Some(author) = author.or(implied_author(command, &response).as_ref()) {
            let request = if self.state.allows(versions::V6) { auth::request_of(command) } else { None };
            self.state.auth.record(at, author, command, &names, request, &mut self.sink);
        }
        Ok(response)
    }

    /// Applies and records each event, then the events of the triggers that it fires, and then its consequences in
    /// other parts of State.
    fn apply_with_consequences(&mut self, events: Vec<Event>) {
        let at = self.state.log_time;
        for event in events {
            // Triggers see the state before the event, and consequences the state after it.
            let triggered = triggers::follow(self.state, &event);
            self.change_state(&event);
            let consequences = consequences(self.state, at, &event);
            self.record(event);
            self.apply_triggered(triggered);
            for event in consequences {
                self.apply_and_record(event);
            }
        }
        for event in hand_out_memory(self.state, at) {
            self.apply_and_record(Event::Workflow(event));
        }
    }

    /// Applies and records an event, followed by the events of the triggers that it fires. It computes no other
    /// consequences of the event.
    fn apply_and_record(&mut self, event: Event) {
        let triggered = triggers::follow(self.state, &event);
        self.change_state(&event);
        self.record(event);
        self.apply_triggered(triggered);
    }

    /// Applies and records the events of triggers. These events fire no further triggers, because with a full queue
    /// the chain would never end.
    fn apply_triggered(&mut self, events: Vec<Event>) {
        for event in events {
            self.change_state(&event);
            self.record(event);
        }
    }

    /// Applies an event to State, and notes the request that it changes.
    fn change_state(&mut self, event: &Event) {
        if let Event::Workflow(event) = event {
            self.changed_requests.insert(event.request());
        }
        self.state.evolve(event, &mut self.sink);
    }

    /// Records an event that State already shows.
    fn record(&mut self, event: Event) {
        history::record(self.state, &event, &mut self.sink);
        self.events.push(event);
    }
}

/// Returns the author to write to the audit log for a command that the cluster has proposed itself. A sign-in is
/// attributed to the caller who signs in, and a start by a trigger to that trigger. Other commands have no author.
fn implied_author(command: &Command, response: &CommandOutput) -> Option<Author> {
    match command {
        Command::Auth(AuthCommand::Exchange(exchange)) => {
            let name = exchange.caller.clone().into();
            let credential = Credential::Token(exchange.id);
            Some(Author { name, credential, ..Author::anonymous() })
        }
        Command::Trigger(TriggerCommand::Fire(fire)) if *response != CommandOutput::Done => {
            Some(Author { name: format!("trigger {}", fire.trigger).into(), ..Author::anonymous() })
        }
        _ => None,
    }
}
