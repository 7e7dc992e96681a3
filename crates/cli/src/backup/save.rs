//! `capstan backup save FILE`.

use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io::{self, IsTerminal, Write},
    os::{fd::AsFd, unix::fs::FileTypeExt},
    path::{Path, PathBuf},
};

use capstan_client::{BackupStream, CallError, cluster::ClusterStatus, input::search::quoted, words};
use capstan_os::{DraftFile, is_at};
use clap::ValueHint;
use serde_json::json;

use super::STANDARD;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub struct Save {
    /// File to write; - is standard output. A backup is as secret as the data of a node
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Back up one node's local state, which may be stale; works without a quorum
    #[arg(long)]
    stale: bool,
    /// Leave out the keys of secrets; after a restore, all secrets must be put again
    #[arg(long)]
    without_keys: bool,
}

/// Where a backup goes.
enum Target {
    /// Standard output, which then gets nothing else.
    Standard,
    /// A FIFO or a character device.
    Stream(File),
    /// A regular file, which may not exist yet. The path is not a symlink, so a rename can replace it.
    File(PathBuf),
}

impl Target {
    /// Finds out what kind of target a path is, and opens a stream. Opening a FIFO waits for its reader.
    fn of(path: &Path) -> io::Result<Self> {
        let is_stdout = io::stdout().as_fd().try_clone_to_owned().is_ok_and(|out| is_at(&out.into(), path));
        if path == Path::new(STANDARD) || is_stdout {
            return Ok(Self::Standard);
        }
        match fs::metadata(path).map(|found| found.file_type()) {
            Ok(kind) if kind.is_file() => path.canonicalize().map(Self::File),
            Ok(kind) if kind.is_fifo() || kind.is_char_device() => {
                OpenOptions::new().write(true).open(path).map(Self::Stream)
            }
            Ok(_) => Err(io::Error::other("it is a directory, a socket or a block device")),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // Refuse a dangling symlink, because the disk of its target may not be mounted.
            Err(_) if path.is_symlink() => Err(io::Error::other("it is a symlink to a missing file")),
            Err(_) => Ok(Self::File(path.to_owned())),
        }
    }
}

/// Writes a backup of the cluster's state to a file, a FIFO, a device or standard output, but never to a terminal.
pub(super) async fn run(save: &Save, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let file = save.file.display().to_string();
    let target = Target::of(&save.file).map_err(|error| cannot_write(&file, &error))?;
    let is_terminal = match &target {
        Target::Standard => console.terminal.out,
        Target::Stream(stream) => stream.is_terminal(),
        Target::File(_) => false,
    };
    if is_terminal {
        let message = "a backup is not text, and the output is a terminal";
        return Err(Failure::new(Exit::Usage, message, "name a file, or pipe the output to a program"));
    }

    let backup = open_backup_stream(save, options).await?;
    let bytes = match &target {
        // No summary follows, because it would become part of the backup.
        Target::Standard => return copy(backup, &mut console.out, "to standard output").await.map(drop),
        Target::Stream(stream) => copy(backup, &mut &*stream, &file).await?,
        Target::File(path) => write(backup, path).await?,
    };
    match options.output {
        Output::Json => console.json(&json!({ "file": file, "bytes": bytes }))?,
        Output::Table if matches!(target, Target::Stream(_)) => {
            console.line(format!("wrote {} to {file}", words::size(bytes)))?;
        }
        Output::Table => {
            console.line(format!("saved {file} ({})", words::size(bytes)))?;
            console.note(&format!("next: capstan backup verify {}", quoted(&file)))?;
        }
    }
    Ok(())
}

/// Starts the download of a backup. Tries a follower first, to spare the leader. If that fails, and with `--stale`,
/// it uses the configured nodes.
async fn open_backup_stream(save: &Save, options: &CallOptions) -> Result<BackupStream, Failure> {
    let Save { stale, without_keys, .. } = *save;
    let client = options.client()?;
    if !stale {
        let status = client.cluster_status().await?;
        if let Some(address) = follower(&status)
            && let Ok(backup) = options
                .with_local_node_ca()
                .await
                .single_node_client(address)?
                .backup(stale, without_keys)
                .await
        {
            return Ok(backup);
        }
    }
    client.backup(stale, without_keys).await.map_err(|error| {
        let is_without_majority = error.code() == Some("no_leader");
        let next = "add --stale to save the state of the called node, which may lack writes";
        Failure::from(error).suggesting_if(is_without_majority, next)
    })
}

/// The address of a node that runs and does not lead.
fn follower(status: &ClusterStatus) -> Option<&str> {
    let is_follower = |id: u64| Some(id) != status.leader_id;
    let node = status.nodes.iter().find(|node| is_follower(node.id) && !node.lost && !node.http.is_empty());
    node.map(|node| node.http.as_str())
}

/// Writes a backup to a file, which gets its name once it is complete and on the disk.
async fn write(backup: BackupStream, path: &Path) -> Result<u64, Failure> {
    let mut draft_path = OsString::from(path);
    draft_path.push(".part");
    let shown = draft_path.display().to_string();
    let mut draft =
        DraftFile::create(draft_path.into(), 0o600, &[]).map_err(|error| cannot_write(&shown, &error))?;
    let bytes = copy(backup, &mut draft.file, &shown).await?;
    draft.commit(path).map_err(|error| cannot_write(&shown, &error))?;
    Ok(bytes)
}

/// Writes a whole backup to `output`, and returns its size in bytes. `output_name` appears in error messages.
async fn copy(mut backup: BackupStream, output: &mut impl Write, output_name: &str) -> Result<u64, Failure> {
    let mut bytes = 0;
    while let Some(piece) = backup.next().await.map_err(interrupted_transfer)? {
        output.write_all(&piece).map_err(|error| cannot_write(output_name, &error))?;
        bytes += piece.len() as u64;
    }
    output.flush().map_err(|error| cannot_write(output_name, &error))?;
    Ok(bytes)
}

fn interrupted_transfer(error: CallError) -> Failure {
    Failure::from(error).suggesting("run the command again; a backup always starts from its beginning")
}

/// The failure of a write. It is not an [`io::Error`], because a pipe that closes early is a failure here.
fn cannot_write(shown: &str, error: &io::Error) -> Failure {
    let message = format!("cannot write {shown}: {error}");
    Failure::new(Exit::Refused, message, "make room, or name another file")
}
