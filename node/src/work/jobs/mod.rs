//! The types of jobs.
//!
//! A type checks the args when a request is built ([`JobType::create`]), and describes the run of a try
//! ([`JobType::run`]). It runs nothing itself: [`crate::work::executor`] runs processes, and the actor of the try
//! has its timers. So both can be stopped, logged and simulated in one place.

pub mod approval;
mod arg_error;
pub(crate) mod compose;
pub mod container;
mod create;
pub mod http_request;
pub mod lrp;
pub mod noop;
pub mod plugin;
pub mod shell_command;
pub mod sleep;
pub mod step;

use std::{borrow::Cow, collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_formats::spec::JobSignature;
use capstan_model::{
    machine::state::State,
    requests::{
        build::graph::{CreateError, CreateOutput},
        json::JsonMap,
        spec::Wait,
        steps,
    },
};
use futures::future::{BoxFuture, FutureExt, join_all};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;

pub(crate) use self::arg_error::ArgError;
use self::container::Containers;
use crate::work::{
    cache_store::CacheStore,
    executor::{Outcome, StartSpec, TryKey},
};

/// A kind of job, such as `shell-command` or a plugin: checks a job's args, and says how to run it.
pub trait JobType: Send + Sync {
    fn describe(&self) -> Description;

    /// The args that its jobs need and set, to check specs. For a plugin this may run `TYPE describe`.
    fn signature(&self) -> BoxFuture<'static, JobSignature>;

    /// Checks the args of a job, and makes the bytes for its tries.
    ///
    /// # Errors
    /// An arg is wrong, or the plugin cannot run at present. The caller who starts the request gets this
    /// text.
    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>>;

    /// Whether a try can start now. If not, its node asks again shortly.
    fn is_ready(&self, _: &State) -> bool {
        true
    }

    /// Whether only nodes that run images offer it.
    fn needs_images(&self) -> bool {
        false
    }

    /// Describes the run of one try.
    fn run(&self, input: RunInput) -> Run;
}

/// The description of a job type. The model decides whether jobs of a type take a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    /// In specs.
    pub name: Cow<'static, str>,
    /// Whether a job may run twice without harm. Then a try that was lost with its node is repeated, and this
    /// does not use up a retry.
    pub idempotent: bool,
}

/// The inputs from which a job type decides how to run one try of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunInput {
    pub key: TryKey,
    /// From [`JobType::create`].
    pub bytes: Bytes,
    /// From earlier jobs, and earlier tries of this one.
    pub job_data: Arc<JsonMap>,
    /// The project to which the job narrows its API calls.
    pub project: Option<Arc<str>>,
}

/// How to execute one try of a job, for example as a process or as a timer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "most tries have the large variant")]
pub enum Run {
    /// The outcome of this process is that of the try.
    Process(StartSpec),
    /// The try is complete after this time.
    Timer {
        duration: Duration,
        /// The real-time status of the try.
        status: &'static str,
    },
    /// The try ends at once.
    Done(Box<Outcome>),
}

impl Run {
    /// A try that fails without a process.
    fn not_started(reason: &str) -> Self {
        Self::Done(Box::new(Outcome::not_started(reason)))
    }
}

/// The job types of a node.
#[derive(Clone, Default)]
pub struct JobTypes {
    types: BTreeMap<Cow<'static, str>, Arc<dyn JobType>>,
    /// Files in the jobs directory that are not executable, with the reason as a string.
    unusable: BTreeMap<Arc<str>, String>,
    /// Set if this node runs images.
    containers: Option<Arc<dyn Containers>>,
    pub(crate) caches: CacheStore,
}

impl JobTypes {
    /// The types that are part of this binary.
    pub fn built_in() -> Self {
        let mut types = Self::default();
        types.add(Arc::new(approval::Approval));
        types.add(Arc::new(compose::ComposeJob::Files));
        types.add(Arc::new(container::Container));
        types.add(Arc::new(noop::Noop));
        types.add(Arc::new(sleep::Sleep));
        types.add(Arc::new(shell_command::ShellCommand));
        types.add(Arc::new(http_request::HttpRequest));
        for name in [steps::RUN, steps::CONTAINER, steps::BUILD, steps::GROUP, steps::EACH, steps::REQUEST] {
            types.add(Arc::new(step::StepType(name)));
        }
        types.set_api_config(watch::channel(lrp::ApiClientConfig::default()).1);
        types
    }

    /// Sets the addresses and credentials of `lrp/…` jobs, which read them at the start of each try. Before,
    /// such jobs can be created, but not run.
    pub fn set_api_config(&mut self, api_config: watch::Receiver<lrp::ApiClientConfig>) {
        for job_type in lrp::LrpJobKind::ALL.map(|kind| lrp::LrpJob::new(kind, api_config.clone())) {
            self.add(Arc::new(job_type));
        }
        self.add(Arc::new(compose::ComposeJob::Up(api_config)));
    }

    /// Offers the types that need images. Before, such jobs can be created, but only other nodes run them.
    pub fn enable_containers(&mut self, containers: Arc<dyn Containers>) {
        self.containers = Some(containers);
    }

    pub(crate) fn containers(&self) -> Option<&dyn Containers> {
        self.containers.as_deref()
    }

    /// Adds a type. It replaces one of the same name.
    pub fn add(&mut self, job_type: Arc<dyn JobType>) {
        self.types.insert(job_type.describe().name, job_type);
    }

    pub fn get(&self, name: &str) -> Option<&Arc<dyn JobType>> {
        self.types.get(name)
    }

    /// Notes a file that is not a type because it cannot be executed.
    pub fn add_unusable(&mut self, name: Arc<str>, reason: String) {
        self.unusable.insert(name, reason);
    }

    /// The reason that a file with this name is not a type.
    pub fn unusable(&self, name: &str) -> Option<&str> {
        self.unusable.get(name).map(String::as_str)
    }

    /// The types that this node runs, sorted.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let offered =
            self.types.iter().filter(|(_, job_type)| self.containers.is_some() || !job_type.needs_images());
        let can_build = self.containers().is_some_and(Containers::can_build);
        offered.map(|(name, _)| &**name).filter(move |name| can_build || *name != steps::BUILD)
    }

    /// Returns the signature of each job type, including the unusable ones. It asks all types at once, because the
    /// code that calls plugins limits how many of them run.
    pub fn signatures(&self) -> BoxFuture<'static, BTreeMap<Arc<str>, JobSignature>> {
        let names: Vec<Arc<str>> = self.types.keys().map(|name| Arc::from(&**name)).collect();
        let signatures = join_all(self.types.values().map(|job_type| job_type.signature()));
        let unusable = self.unusable.clone().into_iter();
        let unusable = unusable.map(|(name, reason)| (name, JobSignature::Unusable(reason)));
        // Usable types come last, and replace unusable ones of the same name.
        async move { unusable.chain(names.into_iter().zip(signatures.await)).collect() }.boxed()
    }
}

/// A required arg. A number counts as text, because users write both.
fn text_arg(args: &JsonMap, name: &'static str) -> Result<String, ArgError> {
    optional_text_arg(args, name)?.ok_or(ArgError::Missing(name))
}

/// An arg that may be missing or null.
fn optional_text_arg(args: &JsonMap, name: &'static str) -> Result<Option<String>, ArgError> {
    let Some(arg) = args.get(name) else { return Ok(None) };
    match arg.to_value() {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text)),
        // As the user wrote it: 1000.0 must not become 1e3.
        Value::Number(_) => Ok(Some(arg.as_str().to_owned())),
        Value::Bool(_) | Value::Array(_) | Value::Object(_) => {
            Err(ArgError::value(name, arg, "expected text"))
        }
    }
}

/// A string for a message, in quotes and escaped as in JSON, like the args themselves.
fn quoted(text: &str) -> Value {
    Value::from(text)
}

fn duration_arg(args: &JsonMap, name: &'static str) -> Result<Option<Duration>, ArgError> {
    let Some(text) = optional_text_arg(args, name)? else { return Ok(None) };
    let given = Wait::try_from(Arc::from(text)).map_err(|error| ArgError::Duration(name, error))?;
    Ok(Some(given.duration()))
}

/// The arg `timeout` in milliseconds, which is at least 1. `max` has whole hours.
fn timeout_arg(args: &JsonMap, default: Duration, max: Duration) -> Result<u64, ArgError> {
    let timeout = duration_arg(args, "timeout")?.unwrap_or(default);
    if timeout.is_zero() || timeout > max {
        let expected = format!("expected more than 0s and at most {}h", max.as_secs() / 3_600);
        return Err(ArgError::value("timeout", humantime::format_duration(timeout), expected));
    }
    Ok(millis(timeout).max(1))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The result of [`JobType::create`] for a type that stores its parsed args as JSON.
fn store_as_json(job: Result<impl Serialize, ArgError>) -> Result<CreateOutput, CreateError> {
    let bytes = serde_json::to_vec(&job?).expect("strings and numbers are serialisable");
    Ok(CreateOutput { bytes: bytes.into(), ..CreateOutput::default() })
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::{Epoch, JobId, RequestId, TryNo},
        requests::json::JsonText,
    };

    use super::*;

    /// Args from a JSON object.
    pub(crate) fn args(object: &str) -> JsonMap {
        let object: serde_json::Map<String, Value> = serde_json::from_str(object).unwrap();
        object.iter().map(|(name, value)| (name.as_str().into(), JsonText::from(value))).collect()
    }

    /// A try with these bytes.
    pub(crate) fn input(bytes: &[u8]) -> RunInput {
        let key =
            TryKey { request: RequestId([1; 12]), job: JobId(*b"job1"), try_no: TryNo(1), epoch: Epoch(1) };
        RunInput { key, bytes: Bytes::copy_from_slice(bytes), job_data: Arc::default(), project: None }
    }

    #[test]
    fn types_are_found_by_name_and_listed_in_order() {
        let types = JobTypes::built_in();
        let names: Vec<_> = types.names().filter(|name| !name.starts_with("lrp/")).collect();
        let of_steps = ["step/compose", "step/each", "step/group", "step/request", "step/run"];
        assert_eq!(
            names,
            [&["approval", "http-request", "noop", "shell-command", "sleep"][..], &of_steps].concat()
        );
        assert!(types.get("sleep").is_some_and(|found| found.describe().idempotent));
        assert!(types.get("Sleep").is_none());
    }

    #[test]
    fn args_are_text_or_numbers() {
        let args = args(r#"{"t":"x","n":5,"nil":null,"list":[1]}"#);
        assert_eq!(text_arg(&args, "t"), Ok("x".into()));
        assert_eq!(text_arg(&args, "n"), Ok("5".into()));
        assert_eq!(optional_text_arg(&args, "nil"), Ok(None));
        assert_eq!(text_arg(&args, "none").unwrap_err().to_string(), "required arg none is not set");
        assert_eq!(text_arg(&args, "list").unwrap_err().to_string(), "arg list is [1]: expected text");
    }
}
