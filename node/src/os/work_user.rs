//! Runs short programs as the work user, for the node itself.
//!
//! Volumes and images belong to that user, and the node may be unable to read them. Unlike
//! [`crate::work::executor::Executor::call`], these programs do not depend on the lease of jobs.

use std::{io, path::Path, time::Duration};

use capstan_container::request::Invocation;
use capstan_guardian::{
    client::{InstanceClient, start_failure},
    protocol::{
        End,
        instance::{InstanceId, InstanceProcess, InstanceSpec, Output, ProcessPlacement, Resources},
    },
};
use capstan_raft_store::ports::Entropy;
use nix::unistd::User;
use tokio::time::timeout;

use crate::os::entropy::SystemEntropy;

/// The work user that the package and the container image create.
const USER: &str = "capstan-work";

/// The work user of a node whose settings name none.
pub(crate) fn default_user() -> String {
    let exists = User::from_name(USER).is_ok_and(|user| user.is_some());
    if exists { USER.to_owned() } else { "nobody".to_owned() }
}

/// Runs short programs for the node as the Unix user that owns its workloads, volumes and images.
#[derive(Debug, Clone)]
pub struct WorkUser {
    pub guardian: InstanceClient,
    /// `None` if work is not isolated.
    pub name: Option<String>,
}

/// A program that did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ProgramFailed {
    /// `None` if it did not start, or did not exit by itself.
    pub(crate) status: Option<i32>,
    pub(crate) message: String,
}

impl WorkUser {
    /// Runs a program in `directory`, which the guardian first creates and gives to the user. Returns the
    /// output of both streams.
    pub(crate) async fn run(
        &self,
        program: &str,
        invocation: Invocation,
        directory: &Path,
        limit: Duration,
    ) -> Result<String, ProgramFailed> {
        self.run_with_input(program, invocation, None, directory, limit).await
    }

    /// Runs a program as [`Self::run`] does. If the program is one of the node's helpers, `launch` is the request
    /// that the helper reads.
    pub(crate) async fn run_with_input(
        &self,
        program: &str,
        Invocation { args, env, serves_containers }: Invocation,
        launch: Option<Vec<u8>>,
        directory: &Path,
        limit: Duration,
    ) -> Result<String, ProgramFailed> {
        let instance = InstanceId(SystemEntropy.u128());
        let spec = InstanceSpec {
            process: InstanceProcess { instance, number: 1 },
            program: program.to_owned(),
            args,
            env,
            home: directory.to_owned(),
            directory: None,
            user: self.name.clone(),
            open_files: None,
            resources: Resources::default(),
            output: Output::Held,
            place: ProcessPlacement::Beside,
            step: None,
            serves_containers,
            launch,
        };
        let guardian = self.guardian.clone();
        // A task, so that the guardian forgets the process even if the caller stops waiting.
        let ran = tokio::spawn(async move {
            let ended = timeout(limit, run(&guardian, spec)).await;
            // Without a guardian no process is left either.
            let _ = guardian.end(instance).await;
            ended.unwrap_or_else(|_| Err(no_status(format!("timed out after {} s", limit.as_secs()))))
        });
        ran.await.map_err(no_status)?
    }
}

/// Starts a process through the guardian, and waits for its end. Returns its trimmed output if it exits with status 0.
async fn run(guardian: &InstanceClient, spec: InstanceSpec) -> Result<String, ProgramFailed> {
    let program = spec.program.clone();
    let directory = spec.home.display().to_string();
    let started = guardian.start(spec).await.map_err(no_status)?;
    let ended = started.end.await.map_err(|_| no_status("the guardian is gone"))?;
    let output = String::from_utf8_lossy(&ended.held.bytes).trim().to_owned();
    match ended.end {
        End::Exited(0) => Ok(output),
        End::Exited(status) => Err(ProgramFailed { status: Some(status), message: output }),
        End::Signalled(signal) => Err(no_status(format!("killed by signal {signal}"))),
        End::NotStarted(failure) => {
            Err(no_status(format!("{directory}: {}", start_failure::text(failure, &program, ""))))
        }
    }
}

fn no_status(message: impl ToString) -> ProgramFailed {
    ProgramFailed { status: None, message: message.to_string() }
}

impl From<ProgramFailed> for io::Error {
    fn from(failed: ProgramFailed) -> Self {
        Self::other(failed)
    }
}
