//! Prepares the try of a step, or of a job with secrets, an image or an offer. That takes time: it may accept the offer,
//! fetch a secret or its key from another node, and call the `create` of a job type.

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_api::ports::SecretError;
use capstan_container::{PROGRAM, request::Launch};
use capstan_model::{
    mutant,
    placement::assignment::{AssignedJob, HostReport, JobInput},
    processes::lrp::network_policy::NO_PROJECT,
    requests::{
        build::graph::CreateError,
        command::{StartChild, TryEnd, TryId},
        json::{JsonMap, JsonText},
        steps::{
            ARTIFACT, BUILD, COMPOSE_FILES, COMPOSE_UP, JobImage, Process, STATE, Scope, ServiceRun,
            StepError, StepRun, StepWork,
        },
    },
    secrets::{JobSecrets, SecretName},
    time::Timestamp,
};
use capstan_raft_store::runtime;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use super::{TRY_AGAIN, TryTools, artifacts, child, image_build, resources};
use crate::{
    net::link::ReportOutcome,
    work::{
        executor::{Outcome, StartSpec, TryKey},
        jobs::{JobType, Run, RunInput, compose, container},
        launch::{Caches, JobLaunch, SecretValues, ServiceLaunch, StepOutputs, WORK_DIRECTORY},
    },
};

/// The longest wait for a key, a plugin or a workspace. A longer grace period replaces it. Then the try fails, and
/// its retries apply.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);
/// The only variables that the job of a project can give to a helper process. These run on the host, where the C library
/// and others read files and load code by names in the environment.
const PROXY_VARIABLES: [&str; 4] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];

/// A try of a job that is ready to start: something to run, or a child request.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most tries have the large variant")]
pub enum PreparedTry {
    Run(Run),
    /// With its place among the children that are starting.
    Child(Box<StartChild>, Vec<OwnedSemaphorePermit>),
}

/// Why a try cannot be prepared: a permanent or a transient error.
pub(super) enum Obstacle {
    /// Another try would meet it too.
    Permanent(String),
    Transient(String),
}

impl PreparedTry {
    /// Returns a try that is already complete, for a step whose `if` is false.
    pub(super) fn skipped(now: Timestamp) -> Self {
        Self::Run(Run::Done(Box::new(Outcome {
            skipped: true,
            ..Outcome::plain(TryEnd::Complete, now, now)
        })))
    }
}

/// Prepares a try, and retries after transient errors. If that fails, the result is a try that has already failed.
/// `None` if the cluster no longer wants the try.
pub(super) async fn prepare(tools: &TryTools, id: TryId, mut job: Arc<AssignedJob>) -> Option<PreparedTry> {
    let mut must_accept = job.is_offer;
    mutant!("offer-started-unaccepted", must_accept = false);
    if must_accept {
        accept(tools, id).await?;
    }
    let began = Instant::now();
    let began_at = tools.host.clock.wall();
    let outcome = loop {
        let preparation = Preparation { tools, key: TryKey::from(&id), job: &job };
        let prepared = match &job.input {
            JobInput::Job { bytes, data, args, secrets } => {
                preparation.job(bytes, data, args, secrets.as_deref()).await
            }
            JobInput::Step(step) => preparation.step(step).await,
            JobInput::Child => child::prepare(&tools.source, id).await?,
        };
        match prepared {
            Ok(prepared) => return Some(prepared),
            Err(Obstacle::Permanent(reason)) => break Outcome::refused(reason),
            Err(Obstacle::Transient(reason)) if began.elapsed() > PREPARE_TIMEOUT.max(job.grace) => {
                break Outcome {
                    started_at: began_at,
                    finished_at: tools.host.clock.wall(),
                    ..Outcome::refused(reason)
                };
            }
            Err(Obstacle::Transient(reason)) => tracing::debug!(reason, "cannot prepare the try yet"),
        }
        sleep(TRY_AGAIN).await;
        (job, _) = tools.snapshot().job(id)?;
    };
    Some(PreparedTry::Run(Run::Done(Box::new(outcome))))
}

/// Tells the cluster that this host accepts an offered try, and retries until that is committed. Returns `None` if the
/// offer is withdrawn first.
async fn accept(tools: &TryTools, id @ TryId { request, job, try_no, epoch, .. }: TryId) -> Option<()> {
    while tools.host.link.report(HostReport::TryAccepted { request, job, try_no, epoch }).await
        != Ok(ReportOutcome::Accepted)
    {
        sleep(TRY_AGAIN).await;
        tools.snapshot().job(id)?;
    }
    Some(())
}

struct Preparation<'a> {
    tools: &'a TryTools,
    key: TryKey,
    job: &'a AssignedJob,
}

impl Preparation<'_> {
    /// Prepares the try of a step: checks its `if`, fetches its secrets and inputs, sets up its volumes and caches, and
    /// evaluates its expressions into something to run.
    async fn step(&self, run: &StepRun) -> Result<PreparedTry, Obstacle> {
        let is_skipped = self.evaluate(run, |run| run.is_skipped()).await?;
        if is_skipped? {
            return Ok(PreparedTry::skipped(self.tools.host.clock.wall()));
        }
        let mut launch = self.launch_with_secrets().await?;
        launch.lacks_grace = run.step.has_grace() && self.job.grace.is_zero();
        if !run.step.inputs().is_empty() {
            launch.inputs = Box::pin(artifacts::download(self.tools, self.key, run)).await?;
        }
        let is_set_by_process = |name: &str| name != STATE && name != ARTIFACT;
        launch.step = Some(StepOutputs {
            step: run.step.output_name().into(),
            names: run.step.outputs.iter().filter(|name| is_set_by_process(name)).cloned().collect(),
            is_http: &*self.job.job_type == "http-request",
        });
        if let Some(wanted) = &run.step.resources {
            launch.volumes = Box::pin(resources::mounts(&self.tools.host, wanted)).await?;
        }
        if !run.step.caches.is_empty() {
            let store = self.tools.host.jobs.caches.clone();
            let user = run.cache_user;
            let paths = self.evaluate(run, |run| run.caches()).await?;
            launch.caches = Some(Caches { store, user, paths: paths? });
        }
        launch.umask = if run.step.action.has_process() { run.step.environment.umask } else { None };

        let secrets = launch.secrets.variables.clone();
        let work = self.evaluate(run, move |run| run.work(&secrets)).await?;
        let (run, process) = match work.map_err(|error| launch.masks().text(&error.to_string()))? {
            StepWork::Run(words, process) => (self.program(words), process),
            StepWork::Job(args, process) if *self.job.job_type == *BUILD => {
                (self.program(Vec::new()), image_build::prepare(&args, self.job, &mut launch, process)?)
            }
            StepWork::Job(args, process) if self.job_type().needs_images() => {
                let (words, Process { image, .. }) =
                    container::work(&args).map_err(|error| error.to_string())?;
                (self.program(words), Process { image, ..process })
            }
            // A step gets the outputs of others only through expressions, not as job data.
            StepWork::Job(mut args, mut process) => {
                if matches!(&*self.job.job_type, COMPOSE_FILES | COMPOSE_UP) {
                    process = compose::detach(&mut args, process, &mut launch.secrets);
                }
                (self.run(self.create(args, &launch).await?, Arc::default()), process)
            }
            StepWork::Child(_) | StepWork::Request { .. } => {
                unreachable!("the work of a `StepRun` is no child")
            }
        };
        self.add_environment(run, launch, process).await
    }

    /// Evaluates expressions of a step. Expensive ones run off the thread of the actors, one at a time, so they delay
    /// no other work. The outer error means that the try has ended meanwhile.
    async fn evaluate<T: Send + 'static>(
        &self,
        run: &StepRun,
        evaluation: impl Fn(&mut StepRun) -> Result<T, StepError> + Send + 'static,
    ) -> Result<Result<T, StepError>, Obstacle> {
        if let Some(result) = run.evaluate_if_cheap(&evaluation) {
            return Ok(result);
        }
        let _turn = self.tools.evaluating.lock().await;
        self.tools.snapshot().job(self.tools.id(self.key)).ok_or_else(|| "the try has ended".to_owned())?;
        let mut run = run.clone();
        Ok(runtime::compute(move || evaluation(&mut run)).await)
    }

    fn program(&self, words: Vec<String>) -> Run {
        let mut words = words.into_iter();
        let mut spec = StartSpec::new(self.key, words.next().unwrap_or_default());
        if let JobInput::Step(run) = &self.job.input {
            spec.limits.resources = run.step.resources.as_deref().and_then(resources::limits);
        }
        Run::Process(StartSpec { args: words.collect(), ..spec })
    }

    /// Prepares a job in Spin Cycle's format. If its args have templates with secrets, renders them and creates the job
    /// again from the result.
    async fn job(
        &self,
        bytes: &Bytes,
        data: &Arc<JsonMap>,
        args: &JsonMap,
        secrets: Option<&JobSecrets>,
    ) -> Result<PreparedTry, Obstacle> {
        let launch = self.launch_with_secrets().await?;
        if self.job_type().needs_images() {
            let (words, process) = container::work(args).map_err(|error| error.to_string())?;
            return self.add_environment(self.program(words), launch, process).await;
        }
        let mut bytes = bytes.clone();
        let Some(JobSecrets { templates, .. }) = secrets else {
            return Ok(PreparedTry::Run(self.run(bytes, Arc::clone(data))));
        };
        if !templates.is_empty() {
            let others =
                [("secrets".into(), JsonText::from(&serde_json::json!(launch.secrets.variables)))].into();
            let scope = Scope { others, ..Scope::default() };
            let mut args = args.clone();
            for (name, template) in templates {
                let text = match &**name {
                    "url" => template.render_url(&scope),
                    "body" => template.render_body(&scope, &args),
                    _ => template.render(&scope),
                };
                let text = text.map_err(|error| launch.masks().text(&error.to_string()))?;
                args.insert(name.clone(), JsonText::string(&text));
            }
            bytes = self.create(args, &launch).await?;
        }
        self.add_environment(self.run(bytes, Arc::clone(data)), launch, Process::default()).await
    }

    /// Fetches the secrets of the job, and returns a launch that has only these.
    async fn launch_with_secrets(&self) -> Result<JobLaunch, Obstacle> {
        let Some(refs) = self.job.secret_refs() else { return Ok(JobLaunch::default()) };
        let reveal = async |name: &SecretName| match self.tools.host.link.secret(name.clone()).await {
            Err(error @ SecretError::NoKey(_)) => Err(Obstacle::Transient(error.to_string())),
            revealed => revealed.map_err(|error| Obstacle::Permanent(error.to_string())),
        };
        let mut secrets = SecretValues::default();
        for (variable, name) in &refs.env {
            let text = String::from_utf8(reveal(name).await?).ok().filter(|text| !text.contains('\0'));
            secrets.variables.insert(
                variable.clone(),
                text.ok_or_else(|| format!("secret {name} is not text; pass it with secret_files"))?,
            );
        }
        for (file, name) in &refs.files {
            secrets.files.insert(file.clone(), reveal(name).await?);
        }
        Ok(JobLaunch { secrets, ..JobLaunch::default() })
    }

    async fn create(&self, args: JsonMap, launch: &JobLaunch) -> Result<Bytes, Obstacle> {
        match self.job_type().create(args).await {
            Ok(created) => Ok(created.bytes),
            Err(CreateError::Unavailable(reason)) => Err(Obstacle::Transient(launch.masks().text(&reason))),
            Err(error) => Err(Obstacle::Permanent(launch.masks().text(&error.to_string()))),
        }
    }

    fn run(&self, bytes: Bytes, job_data: Arc<JsonMap>) -> Run {
        self.job_type().run(RunInput { key: self.key, bytes, job_data, project: self.job.project.clone() })
    }

    /// Adds the environment, the workspace, the services and the container to a run. A run without a process stays as
    /// it is.
    async fn add_environment(
        &self,
        run: Run,
        mut launch: JobLaunch,
        process: Process,
    ) -> Result<PreparedTry, Obstacle> {
        let Run::Process(spec) = run else { return Ok(PreparedTry::Run(run)) };
        let is_helper_on_host = spec.program == PROGRAM && process.image.is_none();
        if self.job.project.is_some() && is_helper_on_host {
            // A helper runs on the host, where variables can make libraries read files and load code.
            let is_http = &*self.job.job_type == "http-request";
            launch.secrets.withhold_variables(if is_http { &PROXY_VARIABLES } else { &[] });
        }
        let Process { env, dir, workspace, owns_workspace, services, files, artifacts, image } = process;
        // A plugin ignores the image that it inherits.
        let owns_workspace = owns_workspace && image.is_some();
        if env.values().chain(&spec.args).chain([&spec.program]).any(|text| text.contains('\0')) {
            return Err(StepError::Nul.into());
        }

        let workspace = match workspace {
            Some(request) => {
                let path = self.tools.host.executor.workspace(request).await;
                Some(path.map_err(|error| Obstacle::Transient(error.to_string()))?)
            }
            None => None,
        };
        if let (Some(workspace), Some(containers)) = (&workspace, self.tools.host.jobs.containers())
            && !owns_workspace
        {
            let reclaimed = containers.reclaim(Path::new(workspace).join(WORK_DIRECTORY)).await;
            reclaimed.map_err(|error| Obstacle::Transient(error.to_string()))?;
        }

        let services = services.into_iter().map(|service| self.service(service)).collect::<Result<_, _>>()?;
        let launch = JobLaunch { owns_workspace, services, ..launch };
        let container = image.map(|image| self.container(&image, self.key.job.to_string())).transpose()?;
        if let Some(containers) = self.tools.host.jobs.containers()
            && (container.is_some() || !launch.services.is_empty())
        {
            containers.refresh_networks().await.map_err(|error| Obstacle::Transient(error.to_string()))?;
        }
        let env = env.into_iter().collect();
        let launch = JobLaunch { env, dir, workspace, files, artifacts, container, ..launch };
        Ok(PreparedTry::Run(Run::Process(launch.around(spec))))
    }

    fn service(&self, service: ServiceRun) -> Result<ServiceLaunch, Obstacle> {
        Ok(ServiceLaunch::new(self.container(&service.image, service.name.clone())?, service))
    }

    /// The launch of a container of this try, with the egress rules of its step and of its project.
    fn container(&self, image: &JobImage, name: String) -> Result<Launch, Obstacle> {
        let containers =
            self.tools.host.jobs.containers().ok_or_else(|| "this node runs no images".to_owned())?;
        let mut launch = containers.launch_for_job(image, name);
        launch.extras.egress = self.job.egress().cloned();
        launch.egress.project = Some(self.job.project.as_deref().unwrap_or(NO_PROJECT).to_owned());
        Ok(launch)
    }

    fn job_type(&self) -> &Arc<dyn JobType> {
        self.tools.host.jobs.get(&self.job.job_type).expect("the actor has found the type")
    }
}

impl From<StepError> for Obstacle {
    fn from(error: StepError) -> Self {
        Self::Permanent(error.to_string())
    }
}

impl From<String> for Obstacle {
    fn from(reason: String) -> Self {
        Self::Permanent(reason)
    }
}
