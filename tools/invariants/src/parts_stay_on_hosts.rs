//! A placed try starts on a machine that matches and has a free slot, and ends only by its report or with that
//! machine. An open offer may move, but never fails with its machine. The steps of a workspace have one host.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ids::{Incarnation, RequestId},
    machine::{command::Command, event::Event, state::State},
    requests::{
        build::chain::JobPlace,
        command::TryEnd,
        event::WorkflowEvent,
        job::takes_slot,
        placement::hosts::{Host, HostOf},
    },
};

use crate::{
    Committed, Invariant,
    claims::{Claim, Claims},
    labels_are_kept,
    verdicts::judged,
};

#[derive(Default)]
pub(crate) struct PartsStayOnHosts {
    claims: Claims,
    /// The running tries that take a slot.
    slots: BTreeMap<Incarnation, BTreeSet<(RequestId, JobPlace)>>,
    /// The requests whose workspace has a host, and not just an open offer.
    workspaces: BTreeMap<RequestId, Host>,
}

impl Invariant for PartsStayOnHosts {
    fn name(&self) -> &'static str {
        "a placed try starts on a matching machine with a free slot, and outlasts the owner of its request"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut result = Ok(());
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            let recorded = self.record(committed, event);
            result = result.and(
                recorded.map_err(|violation| format!("index {}: {violation}: {event:?}", committed.index)),
            );
        }
        result
    }
}

impl PartsStayOnHosts {
    /// Tracks the hosts of workspaces and the slots in use. Fails if a workspace moves, a try starts on an unsuitable
    /// host, or a try ends although its host is alive and has not reported the end. An open offer may end without a
    /// report only as stopped.
    fn record(&mut self, committed: &Committed, event: &WorkflowEvent) -> Result<(), &'static str> {
        match *event {
            WorkflowEvent::HostChanged { request, of: HostOf::Workspace, host } => {
                let has_moved = self.workspaces.get(&request).is_some_and(|known| {
                    host.is_none_or(|host| {
                        (host.incarnation.node, host.epoch) != (known.incarnation.node, known.epoch)
                    })
                });
                if let Some(host) = host
                    && !host.has_open_offer()
                {
                    self.workspaces.insert(request, host);
                }
                if has_moved { Err("a workspace has moved") } else { Ok(()) }
            }
            // An adopted try takes a slot of its new host.
            WorkflowEvent::HostChanged { request, of: HostOf::Job(job), host: Some(host) } => {
                let has_freed_slot = self.slots.values_mut().any(|running| running.remove(&(request, job)));
                if has_freed_slot {
                    self.slots.entry(host.incarnation).or_default().insert((request, job));
                }
                Ok(())
            }
            WorkflowEvent::TryStarted { request, job, try_no, .. } => {
                let claim = self.claims.of(&self.claims.name(request, job, try_no));
                match claim {
                    Some(claim) if takes_slot(&self.claims.spec(request, job).job_type) => {
                        self.check_try_start(committed, claim.owner, request, job)
                    }
                    _ => Ok(()),
                }
            }
            WorkflowEvent::TryEnded(ref ended) => {
                let name = self.claims.name(ended.request, ended.job, ended.try_no);
                let Some(&Claim { owner: host, is_offered, .. }) = self.claims.of(&name) else {
                    return Ok(());
                };
                self.slots.entry(host).or_default().remove(&(ended.request, ended.job));
                let is_reported = committed.commands.iter().any(|(command, _)| {
                    matches!(command, Command::FinishTry(finish)
                        if (finish.id.request, finish.id.job, finish.id.try_no) == name)
                });
                if is_offered && !is_reported {
                    return if ended.report.end == TryEnd::Stopped {
                        Ok(())
                    } else {
                        Err("an open offer has failed")
                    };
                }
                let is_alive = committed
                    .after
                    .record(host.node)
                    .is_some_and(|record| record.incarnation == host && !record.lost);
                let is_placed = self.claims.policy(ended.request).part(ended.job).is_some();
                if is_placed && is_alive && !is_reported { Err("its host still runs it") } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Takes a slot of `host` for a try. Fails if the host has no free slot, or does not match a placed job's selector.
    fn check_try_start(
        &mut self,
        committed: &Committed,
        host: Incarnation,
        request: RequestId,
        job: JobPlace,
    ) -> Result<(), &'static str> {
        let running = self.slots.entry(host).or_default();
        running.insert((request, job));
        // The node may have changed in the same entry.
        let holds_before_or_after =
            |rule: &dyn Fn(&State) -> bool| rule(&committed.before) || rule(&committed.after);
        let has_slot = |state: &State| {
            state
                .record(host.node)
                .is_some_and(|record| record.incarnation != host || running.len() <= record.slots as usize)
        };
        judged();
        if !holds_before_or_after(&has_slot) {
            return Err("its node has no free slot");
        }

        let Some(part) = self.claims.policy(request).part(job) else { return Ok(()) };
        let label_changes = committed
            .events
            .iter()
            .filter(|event| matches!(event, Event::LabelsChanged { node, .. } if *node == host.node));
        let matches =
            holds_before_or_after(&|state| labels_are_kept::matches(state, host.node, &part.needs.selector));
        // After several changes, neither state need show the labels that the host had at the start of the try.
        let are_labels_unknown = label_changes.count() > 1;
        if matches || are_labels_unknown { Ok(()) } else { Err("its host does not match") }
    }
}
