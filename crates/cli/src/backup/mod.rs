//! `capstan backup`: take, show and check backups.
//!
//! Only `save` calls the cluster. The others read a file, and need neither a node nor a token.

mod inspect;
mod save;
#[cfg(test)]
mod tests;
mod verify;

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use capstan_backup::BackupError;
use clap::ValueHint;

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
};

/// Stands for standard input or output.
const STANDARD: &str = "-";

#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    /// Take a backup of the running cluster
    Save(save::Save),
    /// Show the origin and the content of a backup
    Inspect(Source),
    /// Check that a cluster can start from a backup
    Verify(Source),
}

#[derive(Debug, clap::Args)]
pub struct Source {
    /// Backup to read; - is standard input
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
}

pub(crate) async fn run(
    command: BackupCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        BackupCommand::Save(save) => save::run(&save, options, console).await,
        BackupCommand::Inspect(source) => inspect::run(&source, options, console),
        BackupCommand::Verify(source) => verify::run(&source, options, console),
    }
}

impl Source {
    fn open<'a>(&self, console: &'a mut Console) -> Result<Box<dyn Read + 'a>, Failure> {
        if self.file == Path::new(STANDARD) {
            return Ok(Box::new(&mut *console.input));
        }
        let file = File::open(&self.file).map_err(|error| self.refused(&error.into()))?;
        Ok(Box::new(file))
    }

    /// The failure of a backup that cannot be used.
    fn refused(&self, error: &BackupError) -> Failure {
        let message = format!("cannot use {}: {error}", self.file.display());
        let next = match error {
            BackupError::NewerFormat { .. } | BackupError::NewerVersion { .. } => {
                "install the version of capstan that wrote it, or a newer one"
            }
            BackupError::NotABackup => {
                "name a file that capstan backup save has written; if you have encrypted it, decrypt it first"
            }
            BackupError::Wrapped { .. } => "name the extracted file, or - to read it from a pipe",
            BackupError::Io(_) => "check the name of the file, and that you may read it",
            _ => "use another backup; capstan backup save takes a new one",
        };
        Failure::new(Exit::Refused, message, next)
    }
}
