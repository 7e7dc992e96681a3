//! The tries in an assignment. Each has only the values that it reads, and nothing of other jobs.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    auth::projects::ObjectKind,
    blobs::BlobId,
    machine::{encoding::added, state::State, versions},
    processes::lrp::network_policy::{self, NO_PROJECT},
    requests::{
        command::TryId,
        job::CONTAINER_JOB,
        json::{JsonMap, JsonText},
        project::check_try,
        steps::{BUILD, StepError, StepRun, StepTry, check_network},
        trace::TraceParent,
        view::RunningTry,
    },
    secrets::{JobSecrets, SecretRefs},
};

/// A try that a host has to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedTry {
    pub id: TryId,
    pub stop_requested: bool,
    pub job: Arc<AssignedJob>,
}

/// Everything that a machine needs to start a try.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedJob {
    pub name: Arc<str>,
    pub job_type: Arc<str>,
    /// That of its request.
    pub trace_parent: Option<TraceParent>,
    /// The network that its container joins.
    pub network: Option<Arc<str>>,
    pub input: JobInput,
    /// Whether the machine has to [accept](crate::requests::placement::offers) the try first.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_offer: bool,
    /// How long it may run without the cluster.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub grace: Duration,
    /// That of its request. An `lrp/…` job narrows the token of its server to it.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub project: Option<Arc<str>>,
    /// The names of the stored images that the Dockerfile of a project may use.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub base_images: Option<BTreeSet<String>>,
}

/// The input that a machine needs to run one try of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobInput {
    /// A job in Spin Cycle's format.
    Job {
        /// From the `create` of its type.
        bytes: Bytes,
        data: Arc<JsonMap>,
        /// Empty unless it has secrets or an image. Others need only their bytes.
        args: JsonMap,
        secrets: Option<Arc<JobSecrets>>,
    },
    Step(Box<StepRun>),
    /// A step that starts a child request. Only the owner runs it, and reads it from State.
    Child,
}

impl AssignedTry {
    /// Builds the assignment of a running try. `known` comes from an earlier assignment. Its job is reused if it
    /// belongs to the same try and cannot change while the try runs.
    pub(super) fn refreshed(known: Option<&Arc<Self>>, state: &State, running: &RunningTry<'_>) -> Arc<Self> {
        let RunningTry { id, stop_requested, .. } = *running;
        match known.filter(|known| known.id == id && !known.job.may_change()) {
            Some(known) if known.stop_requested == stop_requested => known.clone(),
            Some(known) => Arc::new(Self { id, stop_requested, job: known.job.clone() }),
            None => Arc::new(Self { id, stop_requested, job: Arc::new(AssignedJob::of(state, running)) }),
        }
    }
}

impl AssignedJob {
    /// Collects what a machine needs to start a try. If the try must not run, its input becomes a step that fails with
    /// the reason.
    pub fn of(state: &State, running: &RunningTry<'_>) -> Self {
        let spec = running.spec;
        let mut input = match StepTry::of(state, running.live, running.place) {
            Some(step) if step.is_child() => JobInput::Child,
            Some(step) => JobInput::Step(Box::new(step.into_run())),
            None => JobInput::of_job(running),
        };

        // Refuse a try that exceeds the rights of its project.
        let project = running.live.policy.project.as_ref();
        if let Some(project) = project
            && let Err(reason) = check_try(state, project, spec, &input)
        {
            input = JobInput::Step(Box::new(StepRun::refused(spec.name.clone(), &reason)));
        }

        let project_name = project.map_or(NO_PROJECT, |project| project);
        let runs_container = match &input {
            JobInput::Step(run) => run.runs_containers(),
            JobInput::Job { .. } | JobInput::Child => *spec.job_type == *CONTAINER_JOB,
        };
        let has_diego_rules = false;
        // Refuse a container on a host that is too old to enforce the egress rules of its project. The project may
        // have got those rules after the request began.
        if runs_container
            && network_policy::scope(state, project_name).restricts(has_diego_rules)
            && !state.allows_on(running.id.incarnation.node, versions::V7)
        {
            input = JobInput::Step(Box::new(StepRun::refused(spec.name.clone(), &StepError::NoFilter)));
        }

        // The build of a project may use only the base images that the project can read.
        let projects = &state.auth.policy().projects;
        let building_project = if *spec.job_type == *BUILD { project } else { None };
        let base_images = building_project.map(|project| {
            let names = state.blobs.images().map(|(id, _)| id.name.to_string());
            names
                .filter(|name| projects.check_read(project, &ObjectKind::Image.named(&**name)).is_ok())
                .collect()
        });
        let network = match &input {
            JobInput::Job { args, .. } if *spec.job_type == *CONTAINER_JOB => {
                args.get("network").map(JsonText::to_plain)
            }
            JobInput::Step(step) => step.network(),
            JobInput::Job { .. } | JobInput::Child => None,
        };
        let network = network.filter(|name| check_network(name).is_ok()).map(Arc::from);
        let is_offer = running.live.host(running.place).is_some_and(|host| host.offer.is_some());
        Self {
            name: spec.name.clone(),
            job_type: spec.job_type.clone(),
            trace_parent: running.trace_parent,
            network,
            input,
            is_offer,
            grace: running.live.grace(running.place),
            project: project.cloned(),
            base_images,
        }
    }

    pub fn secret_refs(&self) -> Option<&SecretRefs> {
        match &self.input {
            JobInput::Job { secrets, .. } => secrets.as_ref().map(|secrets| &secrets.refs),
            JobInput::Step(step) => step.secret_refs(),
            JobInput::Child => None,
        }
    }

    /// The blobs that its machine may read.
    pub fn inputs(&self) -> impl Iterator<Item = BlobId> {
        let run = if let JobInput::Step(run) = &self.input { Some(&**run) } else { None };
        run.into_iter().flat_map(StepRun::inputs).flat_map(|(_, blobs)| blobs)
    }

    /// The rules of a step for the outgoing calls of all its containers.
    pub fn egress(&self) -> Option<&Vec<String>> {
        match &self.input {
            JobInput::Step(run) => run.step.environment.egress.as_ref(),
            JobInput::Job { .. } | JobInput::Child => None,
        }
    }

    pub fn pushes_images(&self) -> bool {
        matches!(&self.input, JobInput::Step(run) if run.step.action.is_build())
    }

    pub fn has_artifacts(&self) -> bool {
        matches!(&self.input, JobInput::Step(run) if run.step.has_archive())
    }

    /// Whether it may change while its try runs: `request.url` follows the available servers.
    fn may_change(&self) -> bool {
        matches!(&self.input, JobInput::Step(step) if step.reads_request())
    }
}

impl JobInput {
    /// The input of a job that is not a step. Only a job with secrets or a container gets its args.
    fn of_job(RunningTry { live, place, spec, job, .. }: &RunningTry<'_>) -> Self {
        let secrets = live.policy.jobs.get(place).and_then(|policy| policy.secrets.clone());
        let needs_args = secrets.is_some() || *spec.job_type == *CONTAINER_JOB;
        let mut args = if needs_args { spec.args.clone() } else { JsonMap::new() };
        if mutant!("whole-chain-sent") {
            let all = live.chain().jobs().iter().map(|other| (other.id, format!("{:?}", other.args)));
            args.extend(all.map(|(id, args)| (id.to_string().into(), JsonText::string(&args))));
        }
        Self::Job { bytes: spec.bytes.clone(), data: job.data.to_arc(), args, secrets }
    }
}
