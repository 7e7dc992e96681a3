//! The LRP `web`, whose instances are small HTTP servers, and calls to it.
//!
//! | module | has |
//! |---|---|
//! | [`server`], [`marks`] | the program of the instances, and the files that it leaves |
//! | [`output`] | the check of their output |
//! | [`proxy`] | HAProxy in front of them, and load through it |

pub(crate) mod marks;
pub(crate) mod output;
pub(crate) mod proxy;
pub(crate) mod server;

use std::{
    collections::BTreeMap,
    env,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use capstan_client::{
    Client,
    cluster::{Course, LrpManifest, LrpUpdate, UpdateStage},
};
use http::Method;
use nix::unistd::geteuid;
use serde_json::json;
use tokio::time::sleep;

use self::server::InstanceStatus;
use crate::http_client::HttpClient;

pub(crate) const GUID: &str = "web";
/// More than a server uses.
pub(crate) const MEMORY_MB: usize = 32;
/// The port in the manifest.
const PORT: u16 = 8080;
/// The benchmark gives up if the number of updated instances stays the same for this time.
const STALLED_AFTER: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Returns the manifest of an LRP of test web servers with these `arguments`. They record their starts and crashes in
/// the directory `marks`. That path is part of the command, so another directory gives another version.
pub(crate) fn manifest(instances: usize, marks: &Path, arguments: &[&str]) -> anyhow::Result<LrpManifest> {
    let program = env::current_exe()?;
    let program = program.to_str().context("the path of this program is not UTF-8")?;
    let marks = marks.to_str().context("the name of the data folder is not UTF-8")?;
    let arguments = [&[server::COMMAND, "--marks", marks][..], arguments].concat();
    let user = if geteuid().is_root() { "root" } else { "anybody" };
    let manifest = json!({
        "process_guid": GUID,
        "domain": "bench",
        "instances": instances,
        "memory_mb": MEMORY_MB,
        "ports": [PORT],
        "health": { "http": "/" },
        "action": { "run": { "path": program, "args": arguments, "user": user } },
    });
    Ok(serde_json::from_str(&manifest.to_string())?)
}

/// Applies a manifest, and waits until all instances are healthy: with the new version, or after its failure
/// with the version before.
pub(crate) async fn update(client: &Client, manifest: &LrpManifest) -> anyhow::Result<LrpUpdate> {
    let (applied, _) = client.apply_lrp(manifest, None).await?;
    let mut updated = 0;
    let mut last_progress = Instant::now();
    loop {
        let update = client.lrp_versions(GUID, Some(1)).await?.update;
        let has_ended = matches!(update.course_of(applied.version), Course::Complete | Course::Failed { .. });
        ensure!(update.stage != UpdateStage::Halted, "{update}: {}", update.waits_for);
        if has_ended && update.updated >= update.instances {
            return Ok(update);
        }
        if update.updated != updated {
            updated = update.updated;
            last_progress = Instant::now();
        }
        ensure!(
            last_progress.elapsed() < STALLED_AFTER,
            "{update} for {STALLED_AFTER:?}: {}",
            update.waits_for
        );
        sleep(POLL_EVERY).await;
    }
}

/// As [`update`], for a version that must not fail.
pub(crate) async fn deploy(client: &Client, manifest: &LrpManifest) -> anyhow::Result<()> {
    if let Some(failed) = update(client, manifest).await?.failed {
        bail!("version {} has failed: {}", failed.version, failed.reason);
    }
    Ok(())
}

/// Calls every instance, without a proxy. Instances that do not respond are missing.
pub(crate) async fn query_instances(client: &Client) -> anyhow::Result<BTreeMap<u32, InstanceStatus>> {
    let mut answers = BTreeMap::new();
    for instance in client.instances_of(GUID).await? {
        let Some(port) = instance.ports.first() else { continue };
        let address = format!("{}:{}", instance.address, port.host_port);
        if let Ok(answer) = query_instance(&address).await {
            answers.insert(instance.index, answer);
        }
    }
    Ok(answers)
}

/// Calls the instance at `host:port`.
pub(crate) async fn query_instance(address: &str) -> anyhow::Result<InstanceStatus> {
    let text =
        HttpClient::new(address.parse()?).call_expecting_success(Method::GET, "/", Bytes::new()).await?;
    Ok(serde_json::from_slice(&text)?)
}
