//! `capstan guardian`: the guardian of a node as a service of its own.
//!
//! It keeps the instances and tasks of the node while the node restarts. A node without this service starts a
//! guardian of its own, which ends with it.

use std::{path::PathBuf, process::ExitCode};

use crate::{
    config::{DataDirectoryError, data_directory, home},
    server::{ServerError, prepare_data},
};

#[derive(Debug, Clone, Default, clap::Args)]
pub struct GuardianArgs {
    /// Data directory of the node
    #[arg(long, env = "CAPSTAN_NODE_DATA", value_name = "DIR", value_parser = home::parser())]
    pub data: Option<PathBuf>,
    /// Configuration file of the node, which names the data directory if --data does not
    #[arg(long, short, env = "CAPSTAN_CONFIG", value_name = "FILE", value_parser = home::parser())]
    pub config: Option<PathBuf>,
}

/// The data directory is unknown, or cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum GuardianCommandError {
    #[error(transparent)]
    NoDirectory(#[from] DataDirectoryError),
    #[error(transparent)]
    Directory(#[from] ServerError),
}

/// Serves one node after the other until SIGTERM. Call it while the process has one thread.
///
/// # Errors
/// Nothing was started.
pub fn run(args: &GuardianArgs) -> Result<ExitCode, GuardianCommandError> {
    let data = data_directory(args.data.as_deref(), args.config.as_deref())?;
    prepare_data(&data)?;
    Ok(capstan_guardian::serve(&data))
}
