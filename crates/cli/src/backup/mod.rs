//! `capstan backup`: the backups in the cluster's repository, and backups of its state in a file.
//!
//! `inspect` and `verify` read a file, and need neither a node nor a token.

mod enable;
mod inspect;
mod jobs;
mod list;
mod policy;
mod restore;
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
use capstan_client::cluster::BackupJobKind;
use clap::ValueHint;

pub(crate) use self::restore::RestoreChoice;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
};

/// Stands for standard input or output.
const STANDARD: &str = "-";

#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    /// Back up the cluster, its stacks and its volumes to a restic repository, now and at an interval
    Enable(enable::Enable),
    /// Make no more backups; the repository stays, and restores still work
    Disable,
    /// List what gets backups, with the newest one and its last check
    Ls(list::Ls),
    /// Choose how backups take a volume
    Set(policy::Set),
    /// Make backups now
    Run(jobs::Run),
    /// Read backups back, and compare them with their checksums
    Check(jobs::Check),
    /// Bring back a stack, a volume, or all that is lost; the data that it replaces is kept
    #[command(after_help = crate::EXIT_CODES)]
    Restore(restore::Restore),
    /// End a backup, a check or a restore
    Cancel(jobs::Cancel),
    /// Delete a backup
    Rm(list::Rm),
    /// Delete the data of expired backups now; the cluster does that each day
    Prune,
    /// Read the list of backups from the repository again
    Scan,
    /// Write the state of the running cluster to a file, without volumes and images
    Save(save::Save),
    /// Show the origin and the content of such a file
    Inspect(Source),
    /// Check that a cluster can start from such a file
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
        BackupCommand::Enable(args) => enable::run(&args, options, console).await,
        BackupCommand::Disable => enable::disable(options, console).await,
        BackupCommand::Ls(args) => list::run(&args, options, console).await,
        BackupCommand::Set(args) => policy::run(&args, options, console).await,
        BackupCommand::Run(args) => jobs::back_up(args, options, console).await,
        BackupCommand::Check(args) => jobs::check(args, options, console).await,
        BackupCommand::Restore(args) => restore::run(args, options, console).await,
        BackupCommand::Cancel(args) => jobs::cancel(&args, options, console).await,
        BackupCommand::Rm(args) => list::remove(&args, options, console).await,
        BackupCommand::Prune => jobs::maintain(BackupJobKind::Prune, options, console).await,
        BackupCommand::Scan => jobs::maintain(BackupJobKind::Scan, options, console).await,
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
