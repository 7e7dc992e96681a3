//! `lrp/…`: jobs for requests that deploy long-running processes.
//!
//! Like an `http-request`, each is a process of this binary ([`process::main`]), which reads its order from
//! standard input and calls the API of the nodes (ADR 10). So it is fenced, bounded and logged like every
//! other job. All of them can be repeated safely.

mod api_config;
mod args;
mod order;
pub mod process;
mod steps;

use std::{borrow::Cow, time::Duration};

use capstan_formats::spec::JobSignature;
use capstan_model::{
    machine::state::State,
    requests::{
        build::graph::{CreateError, CreateOutput},
        json::JsonMap,
    },
};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::sync::watch;

pub use self::api_config::ApiClientConfig;
pub(crate) use self::api_config::node_of;
use self::{api_config::Input, order::LrpOrder};
use super::{Description, JobType, Run, RunInput, store_as_json};
use crate::work::{
    executor::StartSpec,
    helper::{self, Subcommand},
};

/// The time that the process may take beyond its wait: two calls of ten seconds each, reading the output of a
/// failed instance, and its start.
const PROCESS_SLACK: Duration = Duration::from_secs(30);

/// The operation that an `lrp/…` job performs on a long-running process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LrpJobKind {
    /// Creates an LRP: `lrp`, the manifest; and optionally `processGuid`, which replaces the one in it.
    Desire,
    /// Changes an LRP: `processGuid`; and at least one of `instances`, `routes`, `annotation`.
    Update,
    /// Changes the number of instances: `processGuid`, `instances`.
    Scale,
    /// Waits until all instances of an LRP run: `processGuid`; and optionally `timeout` (`5m`), `stableFor`
    /// and `onFailure`, `keep` or `delete`.
    WaitRunning,
    /// Removes an LRP, and waits until its instances have stopped: `processGuid`; and optionally `timeout`
    /// (`5m`).
    Delete,
    /// Creates an LRP or updates it to a new version, and waits for the end of the update: `lrp`, the
    /// manifest; and optionally `processGuid` and `routes`, which replace those in it, and `timeout` (`1h`).
    Apply,
}

/// An `lrp/…` job type, which manages a long-running process through the cluster's API.
#[derive(Debug, Clone)]
pub struct LrpJob {
    kind: LrpJobKind,
    api_config: watch::Receiver<ApiClientConfig>,
}

impl LrpJobKind {
    pub const ALL: [Self; 6] =
        [Self::Desire, Self::Update, Self::Scale, Self::WaitRunning, Self::Delete, Self::Apply];

    fn name(self) -> &'static str {
        match self {
            Self::Desire => "lrp/desire",
            Self::Update => "lrp/update",
            Self::Scale => "lrp/scale",
            Self::WaitRunning => "lrp/wait-running",
            Self::Delete => "lrp/delete",
            Self::Apply => "lrp/apply",
        }
    }

    /// The required args.
    fn needs(self) -> &'static [&'static str] {
        match self {
            Self::Desire | Self::Apply => &["lrp"],
            Self::Scale => &["processGuid", "instances"],
            Self::Update | Self::WaitRunning | Self::Delete => &["processGuid"],
        }
    }
}

impl LrpJob {
    pub fn new(kind: LrpJobKind, api_config: watch::Receiver<ApiClientConfig>) -> Self {
        Self { kind, api_config }
    }
}

impl JobType for LrpJob {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed(self.kind.name()), idempotent: true }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::needing(self.kind.needs())).boxed()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(store_as_json(args::order(self.kind, &args))).boxed()
    }

    fn is_ready(&self, state: &State) -> bool {
        !self.api_config.borrow().awaits_token(state)
    }

    fn run(&self, input: RunInput) -> Run {
        let order = match serde_json::from_slice::<LrpOrder>(&input.bytes) {
            Ok(order) => order,
            Err(error) => return Run::not_started(&error.to_string()),
        };
        let api_config = ApiClientConfig { project: input.project, ..self.api_config.borrow().clone() };
        if api_config.addresses.is_empty() {
            return Run::not_started("there is no node whose API could be called");
        }
        let deadline = order.wait_max().saturating_add(PROCESS_SLACK);
        let stdin = Input {
            api_config,
            order,
            request: input.key.request.to_string(),
            job: Some(input.key.job.to_string()),
        };
        Run::Process(StartSpec {
            args: Subcommand::LrpJob.args(),
            stdin: helper::encode(&stdin),
            deadline: Some(deadline),
            is_trusted: true,
            ..StartSpec::new(input.key, "/proc/self/exe")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::jobs::tests::{args, input};

    fn job(kind: LrpJobKind, api_config: ApiClientConfig) -> LrpJob {
        LrpJob::new(kind, watch::channel(api_config).1)
    }

    fn created(kind: LrpJobKind, object: &str) -> bytes::Bytes {
        let job = job(kind, ApiClientConfig::default());
        job.create(args(object)).now_or_never().unwrap().unwrap().bytes
    }

    #[test]
    fn a_try_is_a_process_of_this_program_that_reads_addresses_and_credentials() {
        let api_config = ApiClientConfig {
            addresses: vec!["127.0.0.1:1".to_owned()],
            ca: None,
            token: Some("0123456789abcdef.secret".to_owned()),
            username: Some("u".to_owned()),
            password: Some("secret".to_owned()),
            ..ApiClientConfig::default()
        };
        let bytes = created(LrpJobKind::WaitRunning, r#"{"processGuid":"p","timeout":"2s"}"#);
        assert!(!String::from_utf8_lossy(&bytes).contains("secret"), "the replicated bytes have a password");
        let Run::Process(spec) = job(LrpJobKind::WaitRunning, api_config).run(input(&bytes)) else {
            panic!("no process")
        };
        assert_eq!(
            (&*spec.args, spec.deadline),
            (&*Subcommand::LrpJob.args(), Some(Duration::from_secs(32)))
        );
        let read: Input = serde_json::from_slice(&spec.stdin).unwrap();
        assert_eq!(
            (&*read.api_config.addresses, read.api_config.password.as_deref()),
            (&["127.0.0.1:1".to_owned()][..], Some("secret"))
        );
    }

    #[test]
    fn a_job_without_addresses_or_order_ends_at_once() {
        let nowhere = job(LrpJobKind::Delete, ApiClientConfig::default());
        assert!(matches!(
            nowhere.run(input(&created(LrpJobKind::Delete, r#"{"processGuid":"p"}"#))),
            Run::Done(_)
        ));
        assert!(matches!(nowhere.run(input(b"{}")), Run::Done(_)));
    }

    #[test]
    fn all_kinds_are_idempotent() {
        for kind in LrpJobKind::ALL {
            let description = job(kind, ApiClientConfig::default()).describe();
            assert!(description.idempotent && description.name.starts_with("lrp/"), "{description:?}");
        }
    }
}
