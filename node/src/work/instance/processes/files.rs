//! Moves the files of an instance with processes of the cell.

use std::io;

use capstan_container::request::{Enter, Invocation};
use capstan_guardian::{
    client::InstanceClient,
    protocol::instance::{InstanceProcess, InstanceSignal, InstanceSpec},
};
use capstan_model::processes::lrp::action::{Download, Upload};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::spawn_blocking,
};

use super::{
    HostDriver, downloads, ended,
    transfer::{self, Fetch, Transfer},
};
use crate::work::{
    helper::Subcommand,
    instance::{
        actions::Scope,
        driver::{DriverError, FetchedArchive, Process, ProcessEnd, Stream, UploadError},
    },
};

impl HostDriver {
    /// Downloads an archive with a helper process, which verifies its checksum. Then trims the cache to its size
    /// limit.
    pub(super) async fn fetch(
        &self,
        download: &Download,
        scope: &Scope,
    ) -> Result<FetchedArchive, DriverError> {
        let _permit = permit(&self.cell.fetches, scope).await;
        let directory = &self.cell.directories.downloads;
        // With the checksum in its name, an archive is reused only if it has passed this check.
        let Download { from, cache_key, checksum, .. } = download;
        let mut archive = if cache_key.is_empty() {
            downloads::uncached(directory, &format!("{from}{checksum}"), self.id)
        } else {
            downloads::path(directory, &format!("{cache_key}{checksum}"), self.id)
        };
        let part = downloads::part(directory, self.id, rand::random());
        let headers = download.headers_with(|variable| self.secrets().header_value(variable));
        let fetch = Transfer::Fetch(Fetch {
            url: from.to_string(),
            headers: headers?,
            checksum: checksum.to_string(),
            archive: archive.clone(),
            part,
        });

        // The helper runs as the user of the node, so that no instance can write to the shared cache.
        let (status, output) = self.run(self.helper(Subcommand::Transfer, &fetch, None), scope).await?;
        if status == transfer::WRONG_CHECKSUM {
            scope.say(
                self,
                Stream::Stderr,
                &format!("Failed to verify the download: {output}\n"),
                "checksum",
            );
        }
        if status != 0 {
            // Only the owner of the instance gets the reason, because it may have secrets of the URL.
            tracing::info!(instance = %self.id, status, "a download failed");
            return Err(DriverError::Process(output));
        }

        // The helper prints the size of the archive. A restarted node gets the result of this step again, and by then
        // the file may be gone.
        let bytes = output.parse::<u64>().map_err(|_| DriverError::Process(output))?;
        if cache_key.is_empty() && matches!(tokio::fs::try_exists(&archive).await, Ok(false)) {
            // A node of 0.2.0 began this step. That version stored all uncached archives of an instance at one path.
            archive = downloads::path(directory, "", self.id);
        }

        let directory = directory.clone();
        let spared = archive.clone();
        let trimmed = spawn_blocking(move || downloads::trim(&directory, downloads::BYTES_MAX, &spared));
        trimmed.await.map_err(io::Error::other).flatten()?;
        Ok(FetchedArchive { archive, bytes })
    }

    /// Extracts a zip file or a gzipped tar file to `download.to`, as the user of the download.
    pub(super) async fn unpack(
        &self,
        fetched: FetchedArchive,
        download: &Download,
        scope: &Scope,
    ) -> Result<(), DriverError> {
        // A zip file starts with the bytes `PK`.
        const SCRIPT: &str = "mkdir -p -- \"$2\" && case $(head -c 2 -- \"$1\") in \
             PK) exec unzip -q -o \"$1\" -d \"$2\";; *) exec tar -xzf \"$1\" -C \"$2\";; esac";
        let archive = fetched.archive.to_string_lossy();
        let (container, user) = self.file_access_for(&download.user)?;
        let spec = if let Some(container) = container {
            let unpack = Transfer::Unpack { archive: archive.into(), to: download.to.to_string(), container };
            self.helper(Subcommand::Transfer, &unpack, user)
        } else {
            let args = ["-c", SCRIPT, "sh", &archive, &download.to].map(str::to_owned).into();
            self.spec("/bin/sh", Invocation::of_host(args, Vec::new()), user)
        };

        let (status, output) = self.run(spec, scope).await?;
        if status != 0 {
            tracing::info!(instance = %self.id, status, "cannot unpack an archive");
            // Removes the validators, if there are any, to force a new download. The archive may be damaged, and
            // its server would call it up to date for ever.
            let _ = tokio::fs::remove_file(downloads::validators(&fetched.archive)).await;
            return Err(DriverError::Process(output));
        }
        Ok(())
    }

    /// Sends a file of the instance to a URL with a helper process. Returns the number of bytes sent.
    pub(super) async fn upload(&self, upload: &Upload, scope: &Scope) -> Result<u64, UploadError> {
        let _permit = permit(&self.cell.uploads, scope).await;
        let (container, user) = self.file_access_for(&upload.user)?;
        let send = Transfer::Send { file: upload.from.to_string(), url: upload.to.to_string(), container };
        let (status, output) = self.run(self.helper(Subcommand::Transfer, &send, user), scope).await?;
        match status {
            0 => output.parse().map_err(|_| UploadError::Call(output)),
            transfer::UNREADABLE => Err(UploadError::Establish),
            transfer::NO_FILE => Err(UploadError::NoFile),
            _ => Err(UploadError::Call(output)),
        }
    }

    /// Returns how a helper accesses files as the instance's `user`: the request to enter the container, if there is
    /// one, and the host user that the helper runs as.
    fn file_access_for(&self, user: &str) -> Result<(Option<Enter>, Option<String>), DriverError> {
        if self.contents.container.is_none() {
            return Ok((None, self.cell.user(user)?));
        }
        let enter = self.enter(user);
        let work_user = self.images()?.user.name.clone();
        Ok((Some(enter), work_user))
    }

    /// Runs one of the cell's own processes in the instance, or reattaches to the one that this step started before a
    /// restart of the node. Dropping the future kills the process only if the scope was cancelled. Any other drop
    /// means that the node restarts, and the process must keep running.
    ///
    /// Returns the exit status and the output.
    pub(super) async fn run(&self, spec: InstanceSpec, scope: &Scope) -> Result<(i32, String), DriverError> {
        let user = spec.user.as_deref().unwrap_or_default().into();
        let process = Process::held(spec.program.as_str().into(), Vec::new(), user);
        let (id, started) = self.spawn(spec, scope.step())?;
        let mut guard = KillIfCancelled { host: &self.cell.host, scope, process: Some(id) };
        let end = started.await?.end;
        let end = tokio::select! {
            biased;
            end = end => end,
            never = scope.end_replay_and_wait_forever() => match never {},
        };
        guard.process = None;
        match ended(end.ok(), &process) {
            ProcessEnd::Failed(reason) => Err(DriverError::Process(reason)),
            ProcessEnd::Exited { status, held, .. } => {
                Ok((status, String::from_utf8_lossy(&held).trim_end().to_owned()))
            }
        }
    }
}

/// Waits for a permit to transfer a file. Returns `None` at once while a restarted node replays the step, because
/// that transfer may have ended long ago, and must not queue behind others.
async fn permit<'a>(permits: &'a Semaphore, scope: &Scope) -> Option<SemaphorePermit<'a>> {
    if scope.is_replaying() {
        return None;
    }
    Some(permits.acquire().await.expect("the semaphore is never closed"))
}

/// Kills a process when dropped, if its scope was cancelled.
struct KillIfCancelled<'a> {
    host: &'a InstanceClient,
    scope: &'a Scope,
    /// `None` once it has ended.
    process: Option<InstanceProcess>,
}

impl Drop for KillIfCancelled<'_> {
    fn drop(&mut self) {
        if let Some(process) = self.process
            && self.scope.is_cancelled()
        {
            self.host.signal(process, InstanceSignal::Kill);
        }
    }
}
