//! A step sees exactly the outputs of the tries that completed, and the artifacts of the last tries of its `inputs`.
//!
//! The output of a simulated step names its try. This finds the right tries in the tree of requests, without
//! job data, and compares them with the arguments of each process.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{
    claims::{Claims, Try},
    steps::file::PROGRAM,
    verdicts::judged,
};
use capstan_model::{
    ids::{RequestId, TryNo},
    requests::{
        build::chain::JobPlace,
        command::TryEnd,
        event::{AfterTry, WorkflowEvent},
        steps::FrameShape,
    },
    sometimes,
};

use super::Invariant;
use crate::{
    oracle::Observation,
    processes::{OUTPUT_PREFIX, Process, artifact_of, output_of},
};

#[derive(Default)]
pub(crate) struct StepsSeeTheirInputs {
    claims: Claims,
    children: BTreeMap<(RequestId, JobPlace, TryNo), RequestId>,
    /// The last try of each job that has ended for good, and whether it ran to completion.
    ends: BTreeMap<(RequestId, JobPlace), (TryNo, bool)>,
    with_artifact: BTreeSet<Try>,
}

impl Invariant for StepsSeeTheirInputs {
    fn name(&self) -> &'static str {
        "a step sees exactly the outputs of the tries that completed"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                for event in committed.workflow_events() {
                    // Another invariant judges the claims.
                    drop(self.claims.record(committed.index, event));
                    self.record_event(event);
                }
                Ok(())
            }
            Observation::ProcessStarted { process } => self.check(process),
            _ => Ok(()),
        }
    }
}

impl StepsSeeTheirInputs {
    /// Notes the child request of each try, and the final try of each job with its outcome and whether it has an
    /// artifact.
    fn record_event(&mut self, event: &WorkflowEvent) {
        match event {
            WorkflowEvent::RequestCreated { request, policy, .. } => {
                if let Some(parent) = policy.parent {
                    self.children.insert((parent.request, parent.job, parent.try_no), request.id);
                }
            }
            WorkflowEvent::TryEnded(ended)
                if matches!(ended.then, AfterTry::Complete | AfterTry::Failed | AfterTry::Stopped) =>
            {
                let is_complete = ended.report.end == TryEnd::Complete && !ended.report.skipped;
                self.ends.insert((ended.request, ended.job), (ended.try_no, is_complete));
                if ended.report.artifact.is_some() {
                    self.with_artifact.insert(self.claims.name(ended.request, ended.job, ended.try_no));
                }
            }
            _ => {}
        }
    }

    /// Fails unless the process of a step gets exactly the outputs and the artifacts of the last tries of the steps
    /// that it reads.
    fn check(&self, process: &Process) -> Result<(), String> {
        let request = process.key.request;
        if self.claims.policy(request).frame.is_none() || process.given.program == PROGRAM {
            return Ok(());
        }

        // After the first two, the arguments are pairs of the name of a step and its outputs.
        for input in process.given.args.get(2..).unwrap_or_default().chunks_exact(2) {
            let step = &input[0];
            let outputs = &input[1];
            let words = outputs.split(['"', '\'', '[', ']', ',', ' ']);
            let seen: Vec<&str> = words.filter(|word| word.starts_with(OUTPUT_PREFIX)).collect();
            let complete = self.last_tries(request, step).into_iter().filter(|(_, is_complete)| *is_complete);
            let expected: Vec<_> = complete.map(|(tried, _)| output_of(&tried)).collect();
            sometimes!("a step reads the outputs of several items", expected.len() > 1);
            judged();
            if seen != expected {
                return Err(format!("{process} should see {expected:?} of step {step}"));
            }
        }

        for (step, seen) in &process.given.inputs {
            let mut tries = self.last_tries(request, step);
            tries.retain(|(tried, is_complete)| *is_complete || self.with_artifact.contains(tried));
            sometimes!("a step gets the artifacts of several items", tries.len() > 1);
            judged();
            if !tries.iter().map(|(tried, _)| artifact_of(tried)).eq(seen.iter().cloned()) {
                return Err(format!("{process} should get the artifacts of {tries:?} of step {step}"));
            }
        }
        Ok(())
    }

    /// Returns the last tries of a step in a request or its nearest ancestor, each with whether it ran to completion.
    fn last_tries(&self, request: RequestId, name: &str) -> Vec<(Try, bool)> {
        let parent = |request: &RequestId| Some(self.claims.policy(*request).parent?.request);
        let mut self_and_ancestors = std::iter::successors(Some(request), parent);
        self_and_ancestors.find_map(|request| self.tries_in(request, name)).unwrap_or_default()
    }

    /// The last tries of a step, in the order of its items; `None` if the step is not in this request.
    fn tries_in(&self, request: RequestId, name: &str) -> Option<Vec<(Try, bool)>> {
        let frame = self.claims.policy(request).frame.as_ref()?;
        let step_position =
            frame.steps.iter().position(|step| step.with_inner().any(|step| *step.name == *name))?;
        let (first, count) = match &frame.shape {
            FrameShape::Each { items, .. } => (0, items.len()),
            _ => (step_position, 1),
        };
        let jobs = (1..).map(JobPlace).skip(first).take(count);
        Some(jobs.flat_map(|job| self.tries_of(request, job, name)).collect())
    }

    /// Returns the last tries of a step in one job, following retries and child requests.
    fn tries_of(&self, request: RequestId, job: JobPlace, name: &str) -> Vec<(Try, bool)> {
        if let Some(retry_of) =
            self.claims.policy(request).retry_of.as_ref().filter(|of| of.kept.contains(&job))
        {
            sometimes!("a step reads an output that a retry has kept");
            return self.tries_of(retry_of.request, job, name);
        }
        let Some((try_no, is_complete)) = self.ends.get(&(request, job)).copied() else { return Vec::new() };
        match self.children.get(&(request, job, try_no)) {
            Some(child) => self.tries_in(*child, name).unwrap_or_default(),
            None => vec![(self.claims.name(request, job, try_no), is_complete)],
        }
    }
}
