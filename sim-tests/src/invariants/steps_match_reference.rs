//! A request starts the processes that the reference interpreter derives from its file, with the same values and
//! inputs, and ends in the same state. So do its retries.
//!
//! Takeovers, pauses, adoptions and the repeats of idempotent steps must change nothing. A request is excused only if it
//! was stopped, or if a fault has cost it a try, its workspace or an artifact. A retry is also excused if it fails
//! because retention has removed its original.

use std::{collections::BTreeMap, time::Duration};

use capstan_guardian::protocol::End;
use capstan_invariants::{
    claims::{Claims, Try},
    steps::{
        reference::{self, Memory},
        scenario::{Scenario, StartedTry},
    },
    verdicts::excused,
};
use capstan_model::{
    blobs::{BlobError, BlobId},
    ids::RequestId,
    machine::{command::Command, state::State},
    requests::{
        archive::ChildRetryError,
        command::TryEnd,
        event::{AfterTry, WorkflowEvent},
        placement::hosts::{Host, HostOf},
        steps::RUN,
    },
};

use super::Invariant;
use crate::{
    ledger::Committed,
    oracle::Observation,
    processes::{Process, artifact_of},
    steps_load::reference::{file, observe, seed_of},
};

#[derive(Default)]
pub(crate) struct StepsMatchReference {
    claims: Claims,
    /// By root request.
    runs: BTreeMap<RequestId, Run>,
    /// The number by which the reference knows each archive.
    archives: BTreeMap<String, u64>,
}

#[derive(Default)]
struct Run {
    seed: u64,
    /// The number of requests of this file before it.
    retries: usize,
    tries: BTreeMap<Try, StartedTry>,
    /// Its own, and those of the requests before it.
    artifacts: Vec<BlobId>,
    workspaces: BTreeMap<RequestId, Host>,
    /// A line for each ended try, for the report.
    ends: Vec<String>,
    is_disturbed: bool,
}

impl Invariant for StepsMatchReference {
    fn name(&self) -> &'static str {
        "a file runs as in the reference interpreter"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow_events() {
                    // Another invariant judges the claims.
                    drop(self.claims.record(committed.index, event));
                    self.record(committed, event)?;
                }
            }
            Observation::ProcessStarted { process } => self.started(process),
            Observation::ProcessEnded { process, end: Some(End::NotStarted(_)), .. } => {
                self.runs.entry(self.root(process.key.request)).and_modify(|run| run.is_disturbed = true);
            }
            _ => {}
        }
        Ok(())
    }
}

impl StepsMatchReference {
    fn root(&self, request: RequestId) -> RequestId {
        self.claims.policy(request).parent.map_or(request, |parent| parent.root)
    }

    /// Updates the run of the event's root request, and marks it as disturbed after a stop or a fault. When an
    /// undisturbed root ends, compares its run with the reference interpreter.
    fn record(&mut self, committed: &Committed, event: &WorkflowEvent) -> Result<(), String> {
        let root = self.root(event.request());
        if let WorkflowEvent::RequestCreated { request, policy, .. } = event
            && request.id == root
            && let Some(seed) = seed_of(&request.request_type)
        {
            let retry =
                policy.retry_of.as_ref().map(|original| self.runs[&original.request].retry(&committed.after));
            self.runs.insert(root, Run { seed, ..retry.unwrap_or_default() });
        }

        let Some(run) = self.runs.get_mut(&root) else { return Ok(()) };
        run.is_disturbed |= run.workspaces.values().any(|host| is_lost(host, &committed.after));
        if let WorkflowEvent::TryEnded(ended) = event {
            let name = &self.claims.spec(ended.request, ended.job).name;
            let report = &ended.report;
            run.ends.push(format!(
                "{name} at {}: {:?}, then {:?} {}",
                committed.index, report.end, ended.then, report.error
            ));
        }
        match event {
            WorkflowEvent::HostChanged { request, of: HostOf::Workspace, host: Some(host) } => {
                run.workspaces.insert(*request, *host);
            }
            WorkflowEvent::RequestEnded { request, .. } if *request != root => {
                run.workspaces.remove(request);
            }
            // A try that is repeated must not count twice.
            WorkflowEvent::TryEnded(ended)
                if matches!(ended.then, AfterTry::Resumed | AfterTry::RunAgain) =>
            {
                run.tries.remove(&self.claims.name(ended.request, ended.job, ended.try_no));
            }
            WorkflowEvent::TryEnded(ended) => {
                run.artifacts.extend(ended.report.artifact.as_deref());
                let spec = self.claims.spec(ended.request, ended.job);
                let is_reported = committed.commands.iter().any(|(command, reply)| {
                    let Command::FinishTry(finish) = command else { return false };
                    let is_same_job = (finish.id.request, finish.id.job) == (ended.request, spec.id);
                    reply.is_ok() && is_same_job && !is_shutdown(finish.report.end, ended.report.end)
                });
                let report = &ended.report;
                // Other invariants check that a lost or stopped try has a cause.
                let is_cut_short = !matches!(report.end, TryEnd::Complete | TryEnd::Failed);
                let is_unreported_run = *spec.job_type == *RUN && !is_reported;
                let has_foreign_error = report.exit > 1
                    || is_outage(&report.error)
                    || *report.error == ChildRetryError::OriginalRemoved.to_string();
                run.is_disturbed |= is_cut_short || is_unreported_run || has_foreign_error;
            }
            WorkflowEvent::RequestStopped { .. }
            | WorkflowEvent::RequestClosing { .. }
            | WorkflowEvent::TryOverdue { .. } => run.is_disturbed = true,
            WorkflowEvent::RequestEnded { state, .. } if !excused(run.is_disturbed) => {
                return run
                    .compare(state.name())
                    .map_err(|found| format!("request {root} {found}\n{}", run.ends.join("\n")));
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes a started process as a try of its run, in the form that the reference interpreter reports, with the
    /// archives of its inputs as numbers.
    fn started(&mut self, process: &Process) {
        let Some((mut started, behaviour)) = observe(&process.given) else { return };
        self.archives.insert(artifact_of(&process.try_id()), behaviour.artifact());
        for (step, archives) in &process.given.inputs {
            let numbers: Vec<_> = archives.iter().filter_map(|archive| self.archives.get(archive)).collect();
            started.environment.insert(format!("input {step}"), format!("{numbers:?}"));
        }
        // A machine that was frozen may start a try that the cluster has given up.
        if self.claims.of(&process.try_id()).is_some_and(|claim| claim.ended.is_none()) {
            let root = self.root(process.key.request);
            if let Some(run) = self.runs.get_mut(&root) {
                run.tries.insert(process.try_id(), started);
            }
        }
    }
}

impl Run {
    /// Returns the record for a retry of this run, which inherits its artifacts. The retry counts as disturbed if this
    /// run was, or if one of the artifacts is gone.
    fn retry(&self, state: &State) -> Self {
        let is_disturbed =
            self.is_disturbed || self.artifacts.iter().any(|blob| state.blobs.get(*blob).is_none());
        Self { retries: self.retries + 1, artifacts: self.artifacts.clone(), is_disturbed, ..Self::default() }
    }

    /// Runs the file in the reference interpreter, once more for each retry. Fails unless the last outcome has this
    /// final state and the same tries, in any order.
    fn compare(&self, state: &str) -> Result<(), String> {
        let file = file(self.seed);
        let scenario = Scenario::timeless(self.seed);
        let mut memory = Memory::default();
        let mut outcome = None;
        for _ in 0..=self.retries {
            outcome = reference::run(&file, &scenario, &mut memory);
        }
        let mut expected = outcome.expect("one item runs at a time, so none races with a failure");
        for started in &mut expected.tries {
            started.at = Duration::ZERO;
        }

        // Each try that really started cancels an equal expected one, so only the missing ones remain.
        let mut unexpected = Vec::new();
        for started in self.tries.values() {
            match expected.tries.iter().position(|other| other == started) {
                Some(at) => drop(expected.tries.remove(at)),
                None => unexpected.push(started),
            }
        }
        if expected.state == state && expected.tries.is_empty() && unexpected.is_empty() {
            return Ok(());
        }
        Err(format!(
            "ends as {state} (expected: {}), lacks {:?}, and adds {unexpected:?}\n{}",
            expected.state,
            expected.tries,
            String::from_iter(file.texts().into_values())
        ))
    }
}

/// Whether a workspace is lost for good: its node is gone or stops without a restart, or its incarnation ends and the
/// guardian does not keep workspaces.
fn is_lost(host: &Host, state: &State) -> bool {
    state.record(host.incarnation.node).is_none_or(|record| {
        let stops = record.leaving && record.guardian.is_none_or(|guardian| !guardian.restarts);
        let incarnation_ends = record.leaving || record.lost || record.incarnation != host.incarnation;
        stops || (incarnation_ends && !host.survives)
    })
}

/// Whether a step has failed because the blob store was unavailable for too long.
fn is_outage(error: &str) -> bool {
    error.contains(&BlobError::Unavailable(String::new()).to_string())
}

/// A step that its node has stopped in order to shut down counts as failed. Any other end must be recorded as reported.
fn is_shutdown(reported: TryEnd, recorded: TryEnd) -> bool {
    matches!(reported, TryEnd::Stopped | TryEnd::KilledStopping) && recorded == TryEnd::Failed
}
