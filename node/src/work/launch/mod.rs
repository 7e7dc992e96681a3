//! `capstan __launch`: the launcher, which gives a program its secrets and files, and masks its output.
//!
//! A program that needs none of these starts directly, and behaves the same. The launcher runs as the user of the
//! program. So the node never writes where work can, and the guardian only ever sees masked output.
//!
//! * `program`: starts a program as a keeper does, forwards signals, and copies its output.
//! * `secrets`: their variables and files. `mask`, `quoting`: hide them.
//! * `job`: a try, with `directory`, `delivery`, `caches`, `execute`, `outputs`, `volumes` and `in_image`.
//! * `instance`: a process of an instance or a task.
//! * `services`: the containers beside a try. `artifacts`: the files that it gets and keeps.

mod artifacts;
mod caches;
mod delivery;
mod directory;
mod execute;
mod in_image;
mod instance;
mod job;
mod mask;
#[doc(hidden)]
pub mod outputs;
pub(crate) mod program;
mod quoting;
mod secrets;
mod services;
mod volumes;

use std::process::ExitCode;

use capstan_guardian::keeper::launcher::Environment;
use serde::{Deserialize, Serialize};

pub use self::{
    artifacts::StagedInput, caches::Caches, instance::InstanceLaunch, job::JobLaunch, mask::Masks,
    outputs::StepOutputs, secrets::SecretValues, services::ServiceLaunch,
};
pub(crate) use self::{
    job::{OUTPUT, WORK_DIRECTORY},
    secrets::SECRETS_DIRECTORY,
};
use crate::work::helper;

/// The request to `capstan __launch`, the helper that gives a program its secrets and files, and masks its output.
#[derive(Serialize, Deserialize)]
pub enum LaunchRequest {
    Job(Box<JobLaunch>),
    /// A host process in the network of this container.
    JobInNetwork(Box<JobLaunch>, Box<capstan_container::request::Launch>),
    Instance(InstanceLaunch),
    Delivery(delivery::Delivery),
}

/// Runs `capstan __launch`. A [forked launcher](capstan_guardian::keeper::launcher) calls this for each of its
/// tries.
pub(crate) fn main(inherited: Environment) -> ExitCode {
    helper::serve_unreported(|request| match request {
        LaunchRequest::Job(launch) if !launch.services.is_empty() => services::main(launch),
        LaunchRequest::Job(launch) => job::main(&JobLaunch { inherited, ..*launch }),
        LaunchRequest::JobInNetwork(launch, holder) => match holder.join_network() {
            Ok(()) => job::main(&JobLaunch { inherited, ..*launch }),
            Err(error) => helper::end_job(Err(format!("cannot join the network of the services: {error}"))),
        },
        LaunchRequest::Instance(launch) => instance::main(&launch),
        LaunchRequest::Delivery(delivery) => delivery.main(),
    })
}
