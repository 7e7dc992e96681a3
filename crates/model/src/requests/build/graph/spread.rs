//! `where` and `everywhere` in Spin Cycle's format.

use std::{collections::BTreeMap, sync::Arc};

use super::{BuildError, CreateCall, CreateOutput, CreateResponse, NodePath};
use crate::{
    cluster::labels::Selector,
    ids::JobId,
    machine::state::State,
    requests::{
        json::JsonMap,
        placement::parts::{TargetNode, TargetsError},
        steps::{Data, Scope},
    },
};

/// The target machine of one iteration of a spec node with `where` or `everywhere`.
pub(super) enum Machine {
    Any(Selector),
    /// One of `everywhere`.
    Named(Arc<str>, Selector),
    /// `skip_down` leaves it out.
    Skipped(Arc<str>),
}

/// The value of `where` or `everywhere`, whose expressions read these args.
pub(super) fn selector(
    data: &Data,
    args: &JsonMap,
    path: impl FnOnce() -> NodePath,
) -> Result<Selector, BuildError> {
    let scope = Scope { args: args.clone(), ..Scope::default() };
    data.render_selector(&scope).map_err(|invalid| BuildError::Invalid(format!("{}{invalid}", path())))
}

/// Returns the machines that `everywhere` expands to. Without a cluster `state` the machines are unknown, so it
/// returns a single placeholder.
pub(super) fn machines(
    state: Option<&State>,
    selector: Selector,
    skip_down: bool,
) -> Result<Vec<Machine>, TargetsError> {
    let Some(state) = state else { return Ok(vec![Machine::Any(selector)]) };
    let machine = |TargetNode { name, is_down }| match is_down {
        true => Machine::Skipped(name),
        false => Machine::Named(name.clone(), selector.only(name)),
    };
    Ok(state.targets(&selector, skip_down)?.into_iter().map(machine).collect())
}

/// The jobs of `everywhere` with equal types, names and args. One `create` serves them all, because the `create`
/// of a plugin is a process, and there may be thousands of machines.
#[derive(Default)]
pub(super) struct EqualJobs {
    firsts: BTreeMap<(Arc<str>, Arc<str>, JsonMap), JobId>,
    outputs: BTreeMap<JobId, Option<CreateOutput>>,
    /// Each with its first job.
    waiting: Vec<(JobId, JobId)>,
}

impl EqualJobs {
    /// Registers a `create` call, and returns it if it has to be made. If an equal call was registered earlier,
    /// returns `None`, and the job waits for the output of that call.
    pub(super) fn add(&mut self, call: CreateCall) -> Option<CreateCall> {
        let key = (call.job_type.clone(), call.name.clone(), call.args.clone());
        let first = *self.firsts.entry(key).or_insert(call.job);
        if first != call.job {
            self.waiting.push((call.job, first));
            return None;
        }
        self.outputs.insert(first, None);
        Some(call)
    }

    pub(super) fn record_output(&mut self, created: &CreateResponse) {
        if let Some(output) = self.outputs.get_mut(&created.job) {
            *output = created.result.clone().ok();
        }
    }

    /// Removes the waiting jobs whose equal first job has been created, and returns a copy of its output for each.
    pub(super) fn take_created(&mut self) -> Vec<CreateResponse> {
        let mut created = Vec::new();
        self.waiting.retain(|(job, first)| {
            let Some(Some(output)) = self.outputs.get(first) else { return true };
            created.push(CreateResponse { job: *job, result: Ok(output.clone()) });
            false
        });
        created
    }
}
