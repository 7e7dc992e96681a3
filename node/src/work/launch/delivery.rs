//! Puts the inputs and the caches of a step into its directory.
//!
//! A container may own a workspace. Then a further process does this in the namespace of launchers, from which the
//! launcher of the step could start no container.

use std::{
    io,
    path::{Path, PathBuf},
    process::{Command, ExitCode, ExitStatus, Stdio},
    sync::Arc,
};

use capstan_container::{PROGRAM, enter_launcher_namespace, note_new_files};
use capstan_guardian::memory_file;
use serde::{Deserialize, Serialize};

use super::{JobLaunch, LaunchRequest, StagedInput, artifacts, caches};
use crate::work::helper::{self, Subcommand};

/// The inputs and caches to put into the directory of a step.
#[derive(Serialize, Deserialize)]
pub struct Delivery {
    scratch: PathBuf,
    top: PathBuf,
    inputs: Vec<StagedInput>,
    /// Relative paths. Their copies are in `scratch`.
    caches: Vec<Arc<str>>,
}

/// Why a step lacks its inputs or caches.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error(transparent)]
    Inputs(#[from] artifacts::TransferError),
    #[error(transparent)]
    Cache(#[from] caches::NoCache),
    #[error("cannot deliver the inputs and caches: {0}")]
    HelperNotStarted(io::Error),
    #[error("cannot deliver the inputs and caches: {0}")]
    HelperEnded(ExitStatus),
    /// The reason that the helper process printed.
    #[error("{0}")]
    HelperFailed(String),
}

/// Puts the inputs and caches of a step into `top`. If the user of a container owns the workspace, a helper process
/// does this in the namespace of launchers, and prints the reason of a failure to standard output.
pub(super) fn deliver(launch: &JobLaunch, scratch: &Path, top: &Path) -> Result<(), DeliveryError> {
    let caches = caches::relative_paths(launch).cloned().collect();
    let delivery =
        Delivery { scratch: scratch.into(), top: top.into(), inputs: launch.inputs.clone(), caches };
    let is_empty = delivery.inputs.is_empty() && delivery.caches.is_empty();
    if !launch.lends_workspace() || is_empty {
        return delivery.run();
    }

    let request = memory_file::with(&helper::encode(&LaunchRequest::Delivery(delivery)));
    let mut command = Command::new(PROGRAM);
    command.args(Subcommand::Launch.args()).stderr(Stdio::inherit());
    let output = request.and_then(|request| command.stdin(request).output());
    let output = output.map_err(DeliveryError::HelperNotStarted)?;
    match String::from_utf8_lossy(&output.stdout) {
        _ if output.status.success() => Ok(()),
        reason if reason.is_empty() => Err(DeliveryError::HelperEnded(output.status)),
        reason => Err(DeliveryError::HelperFailed(reason.into_owned())),
    }
}

impl Delivery {
    /// Delivers as a helper process, in the namespace of launchers. Prints the reason of a failure to standard
    /// output.
    pub(super) fn main(&self) -> ExitCode {
        let entered = enter_launcher_namespace().map_err(|error| error.to_string());
        let delivered = entered.and_then(|()| self.run().map_err(|error| error.to_string()));
        // A failure may leave new files too.
        let noted = note_new_files(&self.top).map_err(|error| format!("cannot mark the workspace: {error}"));
        match delivered.and(noted) {
            Ok(()) => ExitCode::SUCCESS,
            Err(reason) => {
                print!("{reason}");
                ExitCode::FAILURE
            }
        }
    }

    fn run(&self) -> Result<(), DeliveryError> {
        artifacts::unpack(&self.inputs, &self.top)?;
        Ok(self.caches.iter().try_for_each(|path| caches::place(&self.scratch, &self.top, path))?)
    }
}
