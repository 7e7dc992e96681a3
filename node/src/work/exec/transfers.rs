//! The transfers of volumes on this machine. Each is a session whose command is `capstan __volume`.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use capstan_container::{
    PROGRAM,
    request::Invocation,
    transfer::{TransferMode, TransferRequest},
};
use capstan_model::{
    auth::Author,
    processes::volumes::transfer::{Transfer, TransferKind, set_aside_name},
};
use capstan_types::cluster::{ExecEnd, ExecStart};
use futures::future::{BoxFuture, FutureExt};
use nix::unistd::geteuid;
use tokio::{fs, sync::Mutex, task::spawn_blocking};

use super::{
    link,
    sessions::{Session, SessionTable},
};
use crate::os::work_user::WorkUser;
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
    pub(super) fn request(&self, name: &str, mode: TransferMode) -> TransferRequest {
        TransferRequest {
            volume: self.volumes.path(name),
            mode,
            replaces: false,
            has_images: self.images.is_some(),
        }
    }

    /// The user of the helper. Only root can copy the files of all users.
    pub(super) fn user(&self) -> WorkUser {
        let mut user = self.volumes.user.clone();
        if geteuid().is_root() {
            user.name = None;
        }
        user
    }

    /// Opens the session that sends or receives the volume `name`. A receiver passes the name of its `staged`
    /// directory, and a sender passes `None`.
    fn open_transfer(&self, name: &str, transfer: Transfer, staged: Option<String>) -> Arc<Session> {
        let mode = match staged.as_ref().map(|staged| self.volumes.path(staged)) {
            None => TransferMode::Export,
            Some(staged) if transfer.restore_job().is_some() => TransferMode::Restore { staged },
            Some(staged) => TransferMode::Import { staged, is_for_host: transfer.is_for_host },
        };
        let request = TransferRequest { replaces: transfer.receiver().is_some(), ..self.request(name, mode) };
        self.open_session(&request, transfer.number(), None, staged)
    }

    /// Opens a session that runs the volume helper with `request`. If a `staged` directory is given, it first writes
    /// a note, by which the sweep finds that directory, and then creates it.
    pub(super) fn open_session(
        &self,
        request: &TransferRequest,
        number: u128,
        owner: Option<Author>,
        staged: Option<String>,
    ) -> Arc<Session> {
        let volumes = self.volumes.clone();
        let notes = self.notes.clone();
        let user = self.user();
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
            let directory = volumes.directory;
            let input = Some(helper::encode(&(process.invitation, process.command)));
            let helper = Invocation { args: Subcommand::Exec.args(), env, serves_containers };
            let end = async move {
                let result = user.run_with_input(PROGRAM, helper, input, &directory, Duration::MAX).await;
                ProcessEnd::Failed(result.unwrap_or_else(|failed| failed.message))
            };
            Ok::<_, DriverError>(end.boxed())
        };

        let directories = self.directories.clone();
        let streams = async move {
            // The cell may never have had an instance.
            let socket_directory =
                spawn_blocking(move || directories.make().map(|()| directories.downloads)).await;
            link::start(spawn, socket_directory.map_err(io::Error::other).flatten()?, number, start).await
        };
        self.sessions.insert(number, owner, streams.boxed())
    }
}

impl Transfers for HostTransfers {
    fn send<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, ()> {
        self.open_transfer(name, transfer, None).closed.clone().cancelled_owned().boxed()
    }

    /// Opens a session that stages the client's archive. Returns whether its helper succeeded before the session
    /// closed.
    fn receive<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, bool> {
        let [staged, _] = directories(transfer.number());
        let session = self.open_transfer(name, transfer, Some(staged));
        async move {
            // Await the start even if the session closes. Otherwise it could create the staged directory after the
            // sweep that should delete it.
            let Ok(streams) = session.streams.clone().await else { return false };
            session.closed.run_until_cancelled(streams.end.clone()).await == Some(ExecEnd::ExitCode(0))
        }
        .boxed()
    }

    /// Replaces the directory of a volume by the staged data of `transfer`, and moves the old directory aside.
    fn install<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, Result<(), DriverError>> {
        let [staged, old] = directories(transfer.number());
        // Only an import moves the old directory to a name that the sweep deletes. Otherwise it is kept: a directory
        // that the cluster does not know may be the only copy of its data, as after a restore.
        let old = match (transfer.kind, name.parse()) {
            (TransferKind::Import, _) => old,
            (TransferKind::Restore { .. }, Ok(name)) => set_aside_name(&name, transfer.revision).to_string(),
            _ => format!(".{name}.before-{}", transfer.revision),
        };
        async move { self.volumes.replace(name, &staged, &old).await }.boxed()
    }

    /// Deletes the staged and replaced directories of each transfer that `is_over`, and then its note. A note is a
    /// file named after the number of its transfer.
    fn sweep<'a>(
        &'a self,
        is_over: &'a (dyn Fn(u128) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            let _sweeping = self.sweeping.lock().await;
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
