//! Job plugins: executables below the jobs directory. Each is a job type with the name of its file.
//!
//! A node runs `TYPE describe`, `TYPE create` and `TYPE run`, always through the [`Executor`]. It runs
//! `describe` at the first use of a plugin, not at its own start: no process can run before the incarnation
//! has begun, and one plugin that hangs must not delay the others. A call continues after its caller has
//! given up.
//!
//! * `discover`: finds the plugins. `manifest`: the output of `describe`, public for the fuzzer.

mod discover;
#[doc(hidden)]
pub mod manifest;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_formats::spec::JobSignature;
use capstan_guardian::client::start_failure;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    command::TryEnd,
    json::JsonMap,
};
use capstan_raft_store::runtime;
use futures::future::{BoxFuture, FutureExt, Shared};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::sync::Semaphore;

pub(crate) use self::discover::find;
pub use self::discover::{DiscoverError, discover};
use self::manifest::{Create, Manifest};
use super::{Description, JobType, Run, RunInput};
use crate::work::executor::{Executor, Outcome, ProcessKey, StartRefused, StartSpec};

/// The time limit of `describe` and `create`.
const CALL_MAX: Duration = Duration::from_secs(5);
/// The most calls of a node at the same time, for all its plugins and requests. Others wait.
const CALLS_AT_ONCE: usize = 32;
/// The exit status of shells and `env` for a missing program.
const NOT_FOUND: i64 = 127;
/// The longest quote of a plugin's output in an error.
const QUOTE_CHARS_MAX: usize = 500;

/// A job type that is an executable.
#[derive(Clone)]
pub struct Plugin {
    name: Arc<str>,
    program: PathBuf,
    caller: Caller,
    described: Arc<Mutex<Option<DescribeFuture>>>,
}

/// The response of `describe`, shared by all callers that wait for it.
type DescribeFuture = Shared<BoxFuture<'static, Result<Arc<Manifest>, CreateError>>>;

/// Runs the calls of all plugins of a node, at most [`CALLS_AT_ONCE`] at the same time.
#[derive(Clone)]
struct Caller {
    executor: Arc<dyn Executor>,
    permits: Arc<Semaphore>,
}

/// The standard input of `create`.
#[derive(Serialize)]
struct CreateInput<'a> {
    args: BTreeMap<&'a str, &'a RawValue>,
}

/// The standard input of `run`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RunObject<'a> {
    bytes: String,
    job_data: BTreeMap<&'a str, &'a RawValue>,
    request_id: String,
    job_id: String,
    r#try: u32,
    epoch: u64,
}

impl Plugin {
    fn new(name: Arc<str>, program: PathBuf, caller: Caller) -> Self {
        Self { name, program, caller, described: Arc::default() }
    }

    /// Runs `describe` once, and again only after a failure. Must be called within the runtime.
    fn manifest(&self) -> DescribeFuture {
        let mut described = self.described.lock().expect("no holder of this lock panics");
        if let Some(earlier) = described.as_ref() {
            let has_failed = matches!(earlier.peek(), Some(Err(_)));
            if !has_failed {
                return earlier.clone();
            }
        }
        let plugin = self.clone();
        let response = async move {
            let outcome = plugin.call("describe", Vec::new()).await?;
            let manifest = Manifest::parse(&outcome.stdout.bytes);
            manifest.map(Arc::new).map_err(|error| plugin.failure("describe", &error.to_string()))
        };
        let response = response.boxed().shared();
        // If the caller stops waiting, others still get the response.
        runtime::spawn(response.clone());
        *described = Some(response.clone());
        response
    }

    /// Runs the plugin with `verb` as its argument, and returns the outcome if it succeeds. The error of a failed
    /// run quotes the last line of its standard error.
    async fn call(&self, verb: &str, stdin: Vec<u8>) -> Result<Arc<Outcome>, CreateError> {
        let spec = StartSpec {
            args: vec![verb.to_owned()],
            stdin,
            // The executor replaces this key.
            ..StartSpec::new(ProcessKey::Call(0), self.program())
        };
        let outcome = self.caller.call(spec).await.map_err(|refused| self.refusal(verb, &refused))?;
        match outcome.end {
            TryEnd::Complete => return Ok(outcome),
            TryEnd::CutOff => return Err(CreateError::Unavailable(self.message(verb, &outcome.error))),
            _ => {}
        }

        // If `env` finds no interpreter because of a Windows line ending, its last line is about the option -S.
        let quote = match start_failure::crlf_script_error(&self.program) {
            Some(cause) if outcome.exit == NOT_FOUND => Some(cause.to_owned()),
            _ => last_line(&outcome.stderr.bytes),
        };
        let quote = quote.map_or_else(String::new, |line| format!(": {line}"));
        Err(self.failure(verb, &format!("{}{quote}", outcome.error)))
    }

    /// The error for a plugin that was not run. The caller may repeat the call if the reason is temporary.
    fn refusal(&self, verb: &str, refused: &StartRefused) -> CreateError {
        let reason = self.message(verb, &refused.to_string());
        match refused {
            StartRefused::NotBegun
            | StartRefused::LeaseOver
            | StartRefused::EarlierProcessesAlive
            | StartRefused::Gone(_) => CreateError::Unavailable(reason),
            StartRefused::Settled { .. } | StartRefused::TooLarge { .. } => CreateError::Failed(reason),
        }
    }

    fn failure(&self, verb: &str, problem: &str) -> CreateError {
        CreateError::Failed(self.message(verb, problem))
    }

    fn message(&self, verb: &str, problem: &str) -> String {
        format!("plugin {} {verb}: {problem}", self.name)
    }

    fn program(&self) -> String {
        self.program.to_str().expect("the paths of plugins are UTF-8").to_owned()
    }
}

impl Caller {
    fn new(executor: Arc<dyn Executor>) -> Self {
        Self { executor, permits: Arc::new(Semaphore::new(CALLS_AT_ONCE)) }
    }

    /// Runs a process for its response. It counts among the running calls until it has ended, even if its
    /// caller has given up.
    async fn call(&self, spec: StartSpec) -> Result<Arc<Outcome>, StartRefused> {
        let permit = Arc::clone(&self.permits).acquire_owned().await.expect("it is never closed");
        let executor = Arc::clone(&self.executor);
        let called = runtime::spawn(async move {
            let _permit = permit;
            executor.call(spec, CALL_MAX).await
        });
        // Without a response, the runtime has ended, and this incarnation with it.
        called.await.unwrap_or(Err(StartRefused::NotBegun))
    }
}

impl JobType for Plugin {
    fn describe(&self) -> Description {
        let described = self.described.lock().expect("no holder of this lock panics");
        let manifest = described.as_ref().and_then(|described| described.peek()?.as_ref().ok());
        let idempotent = manifest.is_some_and(|manifest| manifest.idempotent);
        Description { name: Cow::Owned(self.name.to_string()), idempotent }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        let plugin = self.clone();
        async move {
            match plugin.manifest().await {
                Ok(manifest) => manifest.signature(),
                Err(error) => JobSignature::Undescribed(error.to_string()),
            }
        }
        .boxed()
    }

    /// Checks that the required args are set, and builds the payload: the args themselves, or the result of the
    /// plugin's `create`. Fails if the result lacks an arg that the plugin's manifest promises to set.
    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        let plugin = self.clone();
        async move {
            let manifest = plugin.manifest().await?;
            if let Some(missing) = manifest.args.iter().find(|name| !args.contains_key(name.as_str())) {
                return Err(CreateError::Failed(format!("required arg {missing} is not set")));
            }
            let created = match manifest.create {
                Create::None => {
                    CreateOutput { bytes: encoded(&raw(&args)).into(), ..CreateOutput::default() }
                }
                Create::Run => {
                    let stdin = encoded(&CreateInput { args: raw(&args) });
                    plugin.call("create", stdin).await?.created.clone()
                }
            };
            match manifest.sets.iter().find(|name| !created.args.contains_key(name.as_str())) {
                Some(unset) => Err(plugin.failure("create", &format!("did not set {unset}"))),
                None => Ok(created),
            }
        }
        .boxed()
    }

    fn run(&self, input: RunInput) -> Run {
        let object = RunObject {
            bytes: STANDARD.encode(&input.bytes),
            job_data: raw(&input.job_data),
            request_id: input.key.request.to_string(),
            job_id: input.key.job.to_string(),
            r#try: input.key.try_no.0,
            epoch: input.key.epoch.0,
        };
        Run::Process(StartSpec {
            args: vec!["run".to_owned()],
            stdin: encoded(&object),
            ..StartSpec::new(input.key, self.program())
        })
    }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain data with text keys is serialisable")
}

/// Borrows each value as raw JSON, so that it is serialized with its original text.
fn raw(map: &JsonMap) -> BTreeMap<&str, &RawValue> {
    let value = |text| serde_json::from_str::<&RawValue>(text).expect("the text was checked to be JSON");
    map.iter().map(|(name, text)| (&**name, value(text.as_str()))).collect()
}

/// The last line that is not blank, cut to [`QUOTE_CHARS_MAX`].
fn last_line(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes);
    let line = text.lines().rev().map(str::trim).find(|line| !line.is_empty())?;
    Some(line.chars().take(QUOTE_CHARS_MAX).collect())
}
