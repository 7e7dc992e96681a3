//! Moves the files of an instance with processes of the cell.

use std::{io, sync::atomic::Ordering};

use capstan_guardian::{
    client::InstanceClient,
    protocol::instance::{InstanceProcess, InstanceSignal},
};
use capstan_model::lrp::action::{Download, Upload};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::spawn_blocking,
};

use super::{HostDriver, downloads, ended, lost, process_of_cell, transfer};
use crate::instance::{
    driver::{Fetched, Process, ProcessEnd, UploadError},
    steps::Scope,
};

impl HostDriver {
    pub(super) async fn fetch(&self, download: &Download, scope: &Scope) -> Result<Fetched, String> {
        let _permit = permit(&self.cell.fetches, scope).await;
        let folder = &self.cell.folders.downloads;
        let archive = downloads::path(folder, &download.cache_key, self.id);
        let part = downloads::part(folder, self.id, self.numbers.load(Ordering::Relaxed));
        let (archive_arg, part_arg) = (archive.to_string_lossy(), part.to_string_lossy());
        let args = [transfer::ARGUMENT, "fetch", &download.from, &archive_arg, &part_arg];
        // It keeps the user of the node, so that no instance can write to the cache of the others.
        let (status, output) = self.run("/proc/self/exe", &args, None, scope).await?;
        if status != 0 {
            // Only the owner of the instance gets the reason, because it may have secrets of the URL.
            tracing::info!(instance = %self.id, status, "a download failed");
            return Err(output);
        }
        // The process writes the length, because the archive may be gone when another incarnation of the node
        // asks again.
        let bytes = output.parse::<u64>().map_err(|_| output)?;
        let (folder, spared) = (folder.clone(), archive.clone());
        let trimmed = spawn_blocking(move || downloads::trim(&folder, downloads::BYTES_MAX, &spared));
        trimmed.await.map_err(io::Error::other).flatten().map_err(|error| error.to_string())?;
        Ok(Fetched { archive, bytes })
    }

    pub(super) async fn unpack(
        &self,
        fetched: Fetched,
        download: &Download,
        scope: &Scope,
    ) -> Result<(), String> {
        const SCRIPT: &str = "mkdir -p -- \"$2\" && case $(head -c 2 -- \"$1\") in \
             PK) exec unzip -q -o \"$1\" -d \"$2\";; *) exec tar -xzf \"$1\" -C \"$2\";; esac";
        let user = self.cell.user(&download.user)?;
        let archive = fetched.archive.to_string_lossy();
        let args = ["-c", SCRIPT, "sh", &archive, &download.to];
        let (status, output) = self.run("/bin/sh", &args, user, scope).await?;
        if status != 0 {
            tracing::info!(instance = %self.id, status, "cannot unpack an archive");
            return Err(output);
        }
        Ok(())
    }

    pub(super) async fn upload(&self, upload: &Upload, scope: &Scope) -> Result<u64, UploadError> {
        let _permit = permit(&self.cell.uploads, scope).await;
        let user = self.cell.user(&upload.user).map_err(UploadError::Call)?;
        let args = [transfer::ARGUMENT, "send", &upload.from, &upload.to];
        let (status, output) =
            self.run("/proc/self/exe", &args, user, scope).await.map_err(UploadError::Call)?;
        match status {
            0 => output.parse().map_err(|_| UploadError::Call(output)),
            transfer::UNREADABLE => Err(UploadError::Establish),
            transfer::NO_FILE => Err(UploadError::NoFile),
            _ => Err(UploadError::Call(output)),
        }
    }

    /// Runs a process of the cell in the instance, or continues that of the step. Dropping the future kills
    /// the process only if its scope was cancelled. Otherwise the node restarts, and the process continues.
    async fn run(
        &self,
        program: &str,
        args: &[&str],
        user: Option<String>,
        scope: &Scope,
    ) -> Result<(i32, String), String> {
        let args = args.iter().map(ToString::to_string).collect();
        let process =
            Process { user: user.as_deref().unwrap_or_default().into(), ..process_of_cell(program) };
        let spec = self.spec(program, args, user, scope.step());
        let mut guard = KillIfCancelled { host: &self.cell.host, scope, process: Some(spec.process) };
        let end = self.cell.host.start(spec).await.map_err(|refused| refused.to_string())?.end;
        let end = tokio::select! {
            biased;
            end = end => end,
            never = scope.runs() => match never {},
        };
        guard.process = None;
        match end.map_or_else(|_| lost(), |end| ended(end, &process)) {
            ProcessEnd::Failed(reason) => Err(reason),
            ProcessEnd::Exited { status, held, .. } => {
                Ok((status, String::from_utf8_lossy(&held).trim_end().to_owned()))
            }
        }
    }
}

/// Waits for a permit. A transfer that an earlier incarnation of the node began needs none: it may have ended
/// long ago, and must not wait for others then.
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
