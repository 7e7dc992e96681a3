//! Prepares the try of a step, or of a job with secrets or an image. That takes time: it may read the archive, fetch a key
//! from another node, and call the `create` of a job type.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_api::{build_request, draw_request_id, ports::SecretError};
use capstan_model::{
    archive,
    secrets::{JobSecrets, SecretName, SecretRefs},
    steps::{Process, STATE, Scope, StepTry, Work},
    workflow::{
        command::{StartChild, TryEnd, TryId},
        graph::{BuildError, Built, CreateError},
        json::{JsonMap, JsonText},
        view::RunningTry,
    },
};
use capstan_raft_store::{handle::View, runtime};
use tokio::time::{Instant, sleep};

use super::TRY_AGAIN;
use crate::{
    actors::Tools,
    executor::{Outcome, StartSpec, TryKey},
    jobs::{
        Run, RunInput, container,
        step::{Launch, StepOutputs},
    },
};

/// The longest wait for a key, a plugin or a workspace. Then the try fails, and its retries apply.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub enum Prepared {
    Run(Run),
    Child(Box<StartChild>),
}

enum Obstacle {
    /// Another try would meet it too.
    Lasting(String),
    Passing(String),
}

/// Whether a try needs [`prepare`].
pub(crate) fn is_needed(running: &RunningTry<'_>) -> bool {
    running.live.terms.frame.is_some()
        || secrets_of(running).is_some()
        || &*running.spec.job_type == container::NAME
}

fn secrets_of<'a>(running: &RunningTry<'a>) -> Option<&'a JobSecrets> {
    running.live.terms.jobs.get(&running.place)?.secrets.as_deref()
}

/// `None` if the state no longer wants the try.
pub(super) async fn prepare(tools: &Tools, id: TryId) -> Option<Prepared> {
    let (began, began_at) = (Instant::now(), tools.clock.wall());
    let outcome = loop {
        let view = tools.cluster.view();
        let running = view
            .state()
            .running_try(id.incarnation, id.request, id.job)
            .filter(|running| running.id == id)?;
        match (Preparation { tools, view: &view, running }).run().await {
            Ok(prepared) => return Some(prepared),
            Err(Obstacle::Lasting(reason)) => break Outcome::refused(reason),
            Err(Obstacle::Passing(reason)) if began.elapsed() > PATIENCE => {
                break Outcome {
                    started_at: began_at,
                    finished_at: tools.clock.wall(),
                    ..Outcome::refused(reason)
                };
            }
            Err(Obstacle::Passing(reason)) => tracing::debug!(reason, "cannot prepare the try yet"),
        }
        sleep(TRY_AGAIN).await;
    };
    Some(Prepared::Run(Run::Done(Box::new(outcome))))
}

struct Preparation<'a> {
    tools: &'a Tools,
    view: &'a View,
    running: RunningTry<'a>,
}

impl Preparation<'_> {
    async fn run(&self) -> Result<Prepared, Obstacle> {
        let Some(step) = StepTry::of(self.view.state(), self.running.live, self.running.place) else {
            return self.job().await;
        };
        if step.is_skipped()? {
            let now = self.tools.clock.wall();
            return Ok(Prepared::Run(Run::Done(Box::new(Outcome {
                skipped: true,
                ..Outcome::plain(TryEnd::Complete, now, now)
            }))));
        }
        let job_type = &*self.running.spec.job_type;
        let has_secrets = !step.is_child() && job_type != "sleep" && !job_type.starts_with("lrp/");
        let mut launch =
            if has_secrets { self.reveal(&step.environment.secrets).await? } else { Launch::default() };
        let (timeout, names) =
            (step.step.timeout.clone(), step.step.outputs.iter().filter(|name| &***name != STATE).cloned());
        launch.step = Some(StepOutputs {
            step: step.step.name.clone(),
            names: names.collect(),
            is_http: job_type == "http-request",
        });
        let (run, process) =
            match step.work(&launch.secrets).map_err(|reason| launch.masks().text(&reason))? {
                Work::Child(built) => return self.child(*built).await,
                Work::Request { request_type, args } => {
                    let mut built = self.build(&request_type, &args).await?;
                    built.limit_time(timeout);
                    return self.child(built).await;
                }
                Work::Run(words, process) => (self.program(words), process),
                Work::Job(args, process) if self.job_type().needs_images() => {
                    let (words, Process { image, .. }) = container::work(&args)?;
                    (self.program(words), Process { image, ..process })
                }
                Work::Job(args, process) => (self.create(args, &launch).await?, process),
            };
        self.surround(run, launch, process).await
    }

    fn program(&self, words: Vec<String>) -> Run {
        let mut words = words.into_iter();
        let spec = StartSpec::new(self.key(), words.next().unwrap_or_default());
        Run::Process(StartSpec { args: words.collect(), ..spec })
    }

    /// A job in Spin Cycle's format.
    async fn job(&self) -> Result<Prepared, Obstacle> {
        let none = JobSecrets { refs: SecretRefs::default(), templates: BTreeMap::new() };
        let secrets = secrets_of(&self.running).unwrap_or(&none);
        let launch = self.reveal(&secrets.refs).await?;
        if self.job_type().needs_images() {
            let (words, process) = container::work(&self.running.spec.args)?;
            return self.surround(self.program(words), launch, process).await;
        }
        let run = if secrets.templates.is_empty() {
            self.run_of(self.running.spec.bytes.clone())
        } else {
            let others = [("secrets".into(), JsonText::from(&serde_json::json!(launch.secrets)))].into();
            let (scope, mut args) = (Scope { others, ..Scope::default() }, self.running.spec.args.clone());
            for (name, template) in &secrets.templates {
                let text =
                    if &**name == "url" { template.render_url(&scope) } else { template.render(&scope) };
                args.insert(
                    name.clone(),
                    JsonText::string(&text.map_err(|reason| launch.masks().text(&reason))?),
                );
            }
            self.create(args, &launch).await?
        };
        self.surround(run, launch, Process::default()).await
    }

    async fn reveal(&self, refs: &SecretRefs) -> Result<Launch, Obstacle> {
        let reveal =
            async |name: &SecretName| match self.tools.secret_keys.reveal(self.view.state(), name).await {
                Err(error @ SecretError::NoKey(_)) => Err(Obstacle::Passing(error.to_string())),
                revealed => revealed.map_err(|error| Obstacle::Lasting(error.to_string())),
            };
        let (mut secrets, mut secret_files) = (BTreeMap::new(), BTreeMap::new());
        for (variable, name) in &refs.env {
            let text = String::from_utf8(reveal(name).await?).ok().filter(|text| !text.contains('\0'));
            secrets.insert(
                variable.clone(),
                text.ok_or_else(|| format!("secret {name} is not text; pass it with secret_files"))?,
            );
        }
        for (file, name) in &refs.files {
            secret_files.insert(file.clone(), reveal(name).await?);
        }
        Ok(Launch { secrets, secret_files, ..Launch::default() })
    }

    async fn create(&self, args: JsonMap, launch: &Launch) -> Result<Run, Obstacle> {
        match self.job_type().create(args).await {
            Ok(created) => Ok(self.run_of(created.bytes)),
            Err(CreateError::Unavailable(reason)) => Err(Obstacle::Passing(launch.masks().text(&reason))),
            Err(error) => Err(Obstacle::Lasting(launch.masks().text(&error.to_string()))),
        }
    }

    fn run_of(&self, bytes: bytes::Bytes) -> Run {
        // The job data of a step has the outputs of other steps, which it gets only through expressions.
        let job_data = if self.running.live.terms.frame.is_some() {
            Arc::default()
        } else {
            self.running.job.data.to_arc()
        };
        self.job_type().run(RunInput { key: self.key(), bytes, job_data })
    }

    async fn surround(&self, run: Run, launch: Launch, process: Process) -> Result<Prepared, Obstacle> {
        let Run::Process(spec) = run else { return Ok(Prepared::Run(run)) };
        let Process { env, dir, workspace, files, image } = process;
        if env.values().chain(&spec.args).chain([&spec.program]).any(|text| text.contains('\0')) {
            return Err(Obstacle::Lasting("a variable or an argument contains the character NUL".to_owned()));
        }
        let workspace = match workspace {
            Some(request) => Some(self.tools.executor.workspace(request).await.map_err(Obstacle::Passing)?),
            None => None,
        };
        let container = match (image, self.tools.jobs.containers()) {
            (Some(image), Some(containers)) => {
                Some(containers.of_job(&image, self.running.spec.id.to_string()))
            }
            (Some(_), None) => return Err(Obstacle::Lasting("this node runs no images".to_owned())),
            (None, _) => None,
        };
        Ok(Prepared::Run(Run::Process(
            Launch { env: env.into_iter().collect(), dir, workspace, files, container, ..launch }
                .around(spec),
        )))
    }

    /// Builds a request from the specs of its parent.
    async fn build(&self, request_type: &str, args: &JsonMap) -> Result<Built, Obstacle> {
        let specs = self.tools.specs.version(self.view.state(), self.running.live.created.specs).await?;
        let built =
            build_request(&self.tools.jobs, &self.tools.entropy, specs, (request_type, args), true).await;
        built.map_err(|error| match error {
            BuildError::NotCreated { error: CreateError::Unavailable(_), .. } => {
                Obstacle::Passing(error.to_string())
            }
            _ => Obstacle::Lasting(format!("request {request_type}: {error}")),
        })
    }

    /// In a retried request, the first child of a job continues the one that ran for it before.
    async fn child(&self, built: Built) -> Result<Prepared, Obstacle> {
        let (live, job) = (self.running.live, self.running.place);
        let mut retry = None;
        if let Some(retried) =
            live.terms.retry_of.as_ref().map(|of| of.request).filter(|_| self.running.job.tries_failed == 0)
        {
            let view = self.view.clone();
            let earlier = runtime::spawn_blocking(move || archive::earlier_child(&view, retried, job)).await;
            let earlier = earlier
                .map_err(|error| Obstacle::Passing(error.to_string()))?
                .map_err(|error| error.to_string())?;
            retry = earlier.and_then(|earlier| earlier.retry_as(&built));
        }
        let (id, user) =
            (draw_request_id(&*self.tools.clock, &*self.tools.entropy), live.created.user.clone());
        let child = match retry {
            Some(retry) => retry.with_terms(id, user),
            None => built.with_terms(id, user),
        };
        Ok(Prepared::Child(Box::new(StartChild { id: self.running.id, child })))
    }

    fn job_type(&self) -> &Arc<dyn crate::jobs::JobType> {
        self.tools.jobs.get(&self.running.spec.job_type).expect("the actor has found the type")
    }

    fn key(&self) -> TryKey {
        TryKey::from(&self.running.id)
    }
}

impl From<String> for Obstacle {
    fn from(reason: String) -> Self {
        Self::Lasting(reason)
    }
}
