//! `capstan __launch`: the launcher, which gives a program its secrets and files, and masks its output.
//!
//! A program that needs none of these starts directly, and behaves the same. The launcher runs as the user of the
//! program. So the node never writes where work can, and the guardian only ever sees masked output.
//!
//! * `program`: starts a program as a keeper does, forwards signals, and copies its output.
//! * `secrets`: their variables and files. `mask`, `quoting`: hide them.
//! * `job`: a try, with `outputs` and `in_image`. `instance`: a process of an instance or a task.

mod in_image;
mod instance;
mod job;
mod mask;
#[doc(hidden)]
pub mod outputs;
pub(crate) mod program;
mod quoting;
mod secrets;

use std::{io, process::ExitCode};

use serde::{Deserialize, Serialize};

pub use self::{
    instance::InstanceLaunch, job::JobLaunch, mask::Masks, outputs::StepOutputs, secrets::SecretValues,
};
pub(crate) use self::{job::OUTPUT, secrets::SECRETS_DIRECTORY};

/// The first argument of the binary for the launcher.
pub const ARGUMENT: &str = "__launch";

/// The launcher reads it from standard input, so that no secret is in its arguments or its environment.
#[derive(Serialize, Deserialize)]
pub enum LaunchRequest {
    Job(Box<JobLaunch>),
    Instance(InstanceLaunch),
}

impl LaunchRequest {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers are serialisable")
    }
}

pub(crate) fn main() -> ExitCode {
    match serde_json::from_reader(io::stdin().lock()) {
        Ok(LaunchRequest::Job(launch)) => job::main(&launch),
        Ok(LaunchRequest::Instance(launch)) => instance::main(&launch),
        // The error of a parser may quote a secret.
        Err(_) => {
            eprintln!("the launcher cannot read its request");
            ExitCode::FAILURE
        }
    }
}
