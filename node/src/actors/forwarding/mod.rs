//! Forwards the logs of this machine to the collector of the setting `log_collector` (ADR 79).
//!
//! The files that the guardian writes anyway are the queue. The forwarder reads a batch, sends it, and then stores its
//! position beside each file. So each line arrives at least once, and the work never waits for the collector.
//!
//! * `backlog`: the outputs with unsent lines. `pages` reads one of them. `access` writes the access log as one more.
//! * `origins`: the attributes of lines. `records`: the messages of OTLP. `exporter` sends them. `tally` counts the results.
//! * `audit`: the audit log, which the leader sends. `link`: what servers and workers do differently.

mod access;
mod audit;
mod backlog;
mod exporter;
mod link;
mod origins;
mod pages;
mod records;
mod tally;
#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_guardian::{
    forwarding::{ActiveOutput, ForwardingDirectory},
    logs::LogDirectory,
};
use capstan_model::placement::assignment::Assignment;
use capstan_raft_store::ports::Clock;
use tokio::{task::spawn_blocking, time::sleep};
use tracing::{info, warn};

pub(crate) use self::link::{ForwardingLink, ServerForwarding};
use self::{
    backlog::{Backlog, Batch},
    exporter::Exporter,
    link::Forwarding,
    origins::Origins,
    records::ResourceLogs,
};
use crate::{
    os::clock::SystemClock,
    work::instance::processes::{CellDirectories, output_name, task_output_name},
};

/// The pause after everything was sent.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between two checks of the setting, which each write of the cluster may have changed.
const SETTING_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Forwarding goes on for this time after it is turned off, so that the collector gets the audit record of that.
const LAST_LINES_WAIT: Duration = Duration::from_secs(3);
/// The pause after a failure of this machine's disk.
const DISK_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The files of a machine that have to do with forwarding.
#[derive(Debug, Clone)]
pub(crate) struct ForwardedFiles {
    control: ForwardingDirectory,
    outputs: PathBuf,
    logs: LogDirectory,
}

impl ForwardedFiles {
    pub(crate) fn of(data: &Path) -> Self {
        Self {
            control: ForwardingDirectory::of(data),
            outputs: CellDirectories::of(data).outputs,
            logs: LogDirectory::of(data),
        }
    }
}

/// Applies the setting `log_collector`, and starts over whenever it changes. Returns when the link stops reporting
/// changes.
pub(crate) async fn run(link: Arc<dyn ForwardingLink>, files: ForwardedFiles) {
    let mut changes = link.changes();
    loop {
        let setting = link.setting();
        let wait_for_change = async {
            while link.setting() == setting {
                sleep(SETTING_CHECK_INTERVAL).await;
                changes.changed().await.ok()?;
            }
            if matches!(setting, Forwarding::To(_)) && link.setting() == Forwarding::Off {
                sleep(LAST_LINES_WAIT).await;
            }
            Some(())
        };
        tokio::select! {
            changed = wait_for_change => if changed.is_none() { return },
            () = apply_setting(&setting, &link, &files) => {}
        }
    }
}

/// Forwards logs or turns forwarding off, as the setting says. Never returns.
async fn apply_setting(setting: &Forwarding, link: &Arc<dyn ForwardingLink>, files: &ForwardedFiles) {
    match setting {
        Forwarding::Unknown => {}
        Forwarding::Off => {
            let control = files.control.clone();
            if let Err(error) = blocking(move || control.turn_off()).await {
                warn!(%error, "cannot end the forwarding of logs");
            }
        }
        Forwarding::To(url) => {
            info!(url = &**url, "forwarding logs");
            let exporter = Exporter::new(url, Arc::clone(link), files.control.clone());
            tokio::join!(
                forward_outputs(&exporter, &**link, files),
                access::record(files),
                audit::forward(&exporter, &**link, &files.control),
                exporter.tally.report(&**link),
            );
        }
    }
    std::future::pending::<()>().await;
}

async fn forward_outputs(exporter: &Exporter, link: &dyn ForwardingLink, files: &ForwardedFiles) {
    let mut origins = Origins::default();
    loop {
        let Err(error) = send_batches(exporter, link, files.clone(), &mut origins).await;
        exporter.tally.note_failure(format!("its own files fail: {error}"), DISK_RETRY_INTERVAL);
        sleep(DISK_RETRY_INTERVAL).await;
    }
}

/// Reads batches of unsent lines, sends them with the attributes of their origins, and stores the new positions. A
/// batch that is not delivered is read again. Returns only if the files of this machine fail.
async fn send_batches(
    exporter: &Exporter,
    link: &dyn ForwardingLink,
    files: ForwardedFiles,
    origins: &mut Origins,
) -> io::Result<Infallible> {
    let running = running_outputs(&link.assignment());
    let mut backlog = blocking(move || Backlog::open(files, SystemClock.wall(), &running)).await?;
    loop {
        // The backlog moves to a blocking thread, and comes back with the batch.
        let batch;
        (backlog, batch) = blocking(move || backlog.read().map(|batch| (backlog, batch))).await?;
        let Batch { lines, advances, has_more, ended, unreadable } = batch;
        if let Some(problem) = unreadable {
            exporter.tally.note_failure(problem, POLL_INTERVAL);
        }
        origins.note_idle(ended);
        let batch_origins = lines.iter().filter_map(|(origin, _)| origin.as_ref()).collect();
        if let Err(error) = origins.fetch_attributes(batch_origins, link).await {
            exporter.tally.note_failure(format!("no server names its output: {error}"), POLL_INTERVAL);
            sleep(POLL_INTERVAL).await;
            continue;
        }

        let mut resources = Vec::new();
        for (origin, records) in lines {
            resources.push(ResourceLogs::new(
                origins.attributes(origin.as_ref()),
                &link.node_name(),
                records,
            ));
        }
        if !exporter.send(resources).await {
            continue;
        }
        if !advances.is_empty() {
            exporter.tally.note_gaps(advances.iter().map(|advance| advance.gaps).sum());
            let committed = blocking(move || {
                backlog.commit(advances);
                Ok(backlog)
            });
            backlog = committed.await?;
        }
        if !has_more {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The outputs of all assigned instances and tasks. Their writers may not have noticed yet that forwarding has begun.
fn running_outputs(assignment: &Assignment) -> Vec<ActiveOutput> {
    let instance_paths = assignment
        .instances
        .values()
        .map(|instance| output_name(instance.key.guid.as_str(), instance.key.index));
    let task_paths = assignment.tasks.keys().map(|guid| task_output_name(guid.as_str()));
    instance_paths.chain(task_paths).filter_map(|path| ActiveOutput::of_lines(&path)).collect()
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other).flatten()
}
