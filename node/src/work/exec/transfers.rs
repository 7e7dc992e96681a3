//! The transfers of volumes on this machine. Each is a session whose command is `capstan __volume`.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use capstan_container::{PROGRAM, request::Invocation, transfer::TransferRequest};
use capstan_model::processes::volumes::transfer::{Transfer, TransferKind};
use capstan_types::cluster::{ExecEnd, ExecStart};
use futures::future::{BoxFuture, FutureExt};
use nix::unistd::geteuid;
use tokio::{fs, sync::Mutex, task::spawn_blocking};

use super::{
    link,
    sessions::{Session, SessionTable},
};
use crate::work::{
    cell::transfers::Transfers,
    helper::{self, Subcommand},
    images::Images,
    instance::{
        driver::{DriverError, ExecProcess, ProcessEnd},
        processes::{CellDirectories, Volumes},
    },
};

/// Exports and imports the volumes of this machine, each in a session that runs `capstan __volume`.
pub(crate) struct HostTransfers {
    pub(crate) sessions: SessionTable,
    /// For the sockets of helpers.
    pub(crate) directories: CellDirectories,
    /// Has a file for each staged directory, because the node may be unable to list the volumes.
    pub(crate) notes: PathBuf,
    pub(crate) volumes: Volumes,
    pub(crate) images: Option<Arc<Images>>,
    pub(crate) sweeping: Mutex<()>,
}

/// The names of the new data, and of the data that it has replaced. No volume's name begins with a dot.
fn directories(number: u128) -> [String; 2] {
    ["new", "old"].map(|age| format!(".transfer-{number}.{age}"))
}

impl HostTransfers {
    fn open(&self, name: &str, transfer: Transfer, staged: Option<String>) -> Arc<Session> {
        let (volumes, notes, number) = (self.volumes.clone(), self.notes.clone(), transfer.number());
        let request = TransferRequest {
            volume: volumes.path(name),
            staged: staged.as_ref().map(|staged| volumes.path(staged)),
            replaces: transfer.receiver().is_some(),
            has_images: self.images.is_some(),
            is_for_host: transfer.is_for_host,
        };
        let Invocation { args, env, serves_containers } = request.invocation();
        let start = ExecStart {
            command: [PROGRAM.to_owned()].into_iter().chain(args).collect(),
            ..ExecStart::default()
        };
        let spawn = move |process: ExecProcess| async move {
            if let Some(staged) = staged {
                fs::create_dir_all(&notes).await?;
                fs::File::create(notes.join(number.to_string())).await?.sync_all().await?;
                volumes.create(&staged).await?;
            }
            let Volumes { mut user, directory, .. } = volumes;
            // Only root can copy the files of all users.
            user.name.take_if(|_| geteuid().is_root());
            let input = Some(helper::encode(&(process.invitation, process.command)));
            let helper = Invocation { args: Subcommand::Exec.args(), env, serves_containers };
            let end = async move {
                let ran = user.run_with_input(PROGRAM, helper, input, &directory, Duration::MAX).await;
                ProcessEnd::Failed(ran.unwrap_or_else(|failed| failed.message))
            };
            Ok::<_, DriverError>(end.boxed())
        };
        let directories = self.directories.clone();
        let streams = async move {
            // The cell may never have had an instance.
            let made = spawn_blocking(move || directories.make().map(|()| directories.downloads)).await;
            link::start(spawn, made.map_err(io::Error::other).flatten()?, number, start).await
        };
        self.sessions.insert(number, None, streams.boxed())
    }
}

impl Transfers for HostTransfers {
    fn send<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, ()> {
        self.open(name, transfer, None).closed.clone().cancelled_owned().boxed()
    }

    fn receive<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, bool> {
        let [staged, _] = directories(transfer.number());
        let session = self.open(name, transfer, Some(staged));
        async move {
            // Not cancelled, so that the directory cannot appear after the sweep.
            let Ok(streams) = session.streams.clone().await else { return false };
            session.closed.run_until_cancelled(streams.end.clone()).await == Some(ExecEnd::ExitCode(0))
        }
        .boxed()
    }

    fn install<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, Result<(), DriverError>> {
        let [staged, old] = directories(transfer.number());
        // A directory that the cluster does not know may be the only copy of its data, as after a restore.
        let old = if transfer.kind == TransferKind::Import {
            old
        } else {
            format!(".{name}.before-{}", transfer.revision)
        };
        async move { self.volumes.replace(name, &staged, &old).await }.boxed()
    }

    fn sweep<'a>(
        &'a self,
        is_over: &'a (dyn Fn(u128) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            let _turn = self.sweeping.lock().await;
            let mut notes = match fs::read_dir(&self.notes).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                listed => listed?,
            };
            while let Some(note) = notes.next_entry().await? {
                let number = note.file_name().to_string_lossy().parse().ok();
                let Some(number) = number.filter(|number| is_over(*number)) else { continue };
                for directory in directories(number) {
                    self.volumes.delete(&directory, self.images.as_deref()).await?;
                }
                fs::remove_file(note.path()).await?;
            }
            Ok(())
        }
        .boxed()
    }
}
