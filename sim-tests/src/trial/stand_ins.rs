//! What stands in for the user's programs, plugins and images. `guardian/stand_in.rs` turns it into processes.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use capstan_api::ports::{ImageTags, ResolveError};
use capstan_client::cluster::ImageDefaults;
use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    json::JsonMap,
};
use capstan_node::work::{
    executor::StartSpec,
    jobs::{Description, JobType, JobTypes, Run, RunInput, lrp::ApiClientConfig},
};
use futures::future::{BoxFuture, FutureExt, ready};
use rand::{RngExt, rngs::SmallRng};
use tokio::sync::watch;

use crate::guardian::{SimContainers, SimRegistry};

/// The port that every image exposes.
const IMAGE_PORT: u16 = 80;

/// The stand-ins of one run.
#[derive(Debug)]
pub struct StandIns {
    pub(crate) programs: Programs,
    /// Off until the cluster is set up, and in the whole run without faults.
    are_failures_enabled: AtomicBool,
}

/// The behaviour of the user's programs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Programs {
    /// By the name of the job.
    pub(crate) steps: BTreeMap<Arc<str>, StepStandIn>,
    /// By the name of the LRP.
    pub(crate) services: BTreeMap<String, ServiceStandIn>,
    /// The job types that are not built in, with the args that they set.
    pub(super) plugins: BTreeMap<Arc<str>, JsonMap>,
}

/// The process of a step, or the person who decides an approval.
#[derive(Debug, Clone, Default)]
pub(crate) struct StepStandIn {
    pub(crate) takes: Duration,
    /// The probability for each try, from 0 to 1.
    pub(crate) failure_rate: f64,
    pub(crate) outputs: JsonMap,
}

/// The processes of the instances of an LRP.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceStandIn {
    /// The time from the start of the program until it serves.
    pub(crate) starts_in: Duration,
    /// The probability that it crashes at that moment instead, from 0 to 1.
    pub(crate) failure_rate: f64,
    /// The commands that end by themselves, each as its program and its arguments. All others serve.
    pub(crate) setup_commands: BTreeSet<(Arc<str>, Vec<Arc<str>>)>,
}

impl StandIns {
    pub(super) fn new(programs: Programs) -> Self {
        Self { programs, are_failures_enabled: AtomicBool::new(false) }
    }

    pub(super) fn enable_failures(&self) {
        self.are_failures_enabled.store(true, Ordering::Relaxed);
    }

    /// Decides whether one start of a stand-in fails.
    pub(crate) fn fails(&self, failure_rate: f64, rng: &mut SmallRng) -> bool {
        self.are_failures_enabled.load(Ordering::Relaxed) && rng.random_bool(failure_rate)
    }

    /// Lets a node run every job of the user.
    pub(crate) fn add_job_types(&self, job_types: &mut JobTypes) {
        job_types.enable_containers(Arc::new(SimContainers));
        // A job that deploys needs an address to start, although its stand-in calls none.
        let addresses = vec!["stand-in.invalid:8641".to_owned()];
        let (_, api_config) = watch::channel(ApiClientConfig { addresses, ..ApiClientConfig::default() });
        job_types.set_api_config(api_config);
        for (name, sets) in &self.programs.plugins {
            job_types.add(Arc::new(PluginStandIn { name: Arc::clone(name), sets: sets.clone() }));
        }
    }
}

/// A registry that has every image. None has a `VOLUME` or a `HEALTHCHECK`.
impl ImageTags for StandIns {
    fn resolve(&self, image: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        SimRegistry.resolve(image)
    }

    fn inspect(&self, image: String) -> BoxFuture<'static, Result<ImageDefaults, ResolveError>> {
        let mut defaults = SimRegistry::defaults(&image);
        defaults.ports = vec![IMAGE_PORT];
        ready(Ok(defaults)).boxed()
    }
}

/// A plugin that accepts all args.
struct PluginStandIn {
    name: Arc<str>,
    sets: JsonMap,
}

impl JobType for PluginStandIn {
    fn describe(&self) -> Description {
        Description { name: Cow::Owned(self.name.to_string()), idempotent: false }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::Described { args: Vec::new(), sets: Vec::new(), sets_more: true }).boxed()
    }

    fn create(&self, _: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(Ok(CreateOutput { args: self.sets.clone(), ..CreateOutput::default() })).boxed()
    }

    fn run(&self, input: RunInput) -> Run {
        Run::Process(StartSpec::new(input.key, &*self.name))
    }
}
