//! Stacks that 0.3.0 deployed. Their *classic* manifests have one network, and keep no `VOLUME` of an image.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{
    CallError, Client, Extended, LogQuery,
    cluster::{ExecEnd, ExecInput, ExecStart, LrpManifest, OwnMembers},
    input::search::quoted,
    legacy::output::unmounted_volume,
    receptor::{OutputEvent, OutputLine},
};
use tokio::time::timeout;

use crate::{ANY_VERSION, Error, Observer, convert::Project, deployed::DeployedLrp};

/// Exits with 0 if the directory is empty or missing.
const IS_EMPTY: &str = r#"[ ! -e "$0" ] || { names=$(ls -A "$0") && [ -z "$names" ]; }"#;
const CHECK_MAX: Duration = Duration::from_secs(10);

/// Adds each service to the network that it has in `classic`, the project as 0.3.0 would deploy it, so that old and new
/// containers reach each other. Returns whether any service was not in that network already.
pub(crate) fn keep_classic_network(project: &mut Project, classic: &Project) -> bool {
    let mut has_added = false;
    for service in &mut project.services {
        for network in classic.service(&service.name).iter().flat_map(|classic| classic.networks()) {
            has_added |= service.networks().all(|joined| joined.name != network.name);
            service.join(&network.name, &network.names);
        }
    }
    has_added
}

/// Tells the user which services keep the form of 0.3.0, and whether all still share one network.
pub(crate) fn report_classic_services(project: &Project, one_network: bool, observer: &mut dyn Observer) {
    // A manifest of 0.3.0 has no extra fields.
    let classic =
        project.services.iter().filter(|service| !service.is_task && service.manifest.extras.is_empty());
    let names = classic.map(|service| &*service.name).collect::<Vec<_>>().join(", ");
    if !names.is_empty() {
        observer.note(format!(
            "still as 0.3.0 deployed them: {names}. The image's VOLUME, restart: \"no\", cpus, pids_limit and \
             internal count after their next change, or after up --force-recreate"
        ));
    }
    if one_network {
        observer.note("all services still share a network; up --force-recreate separates them");
    }
}

/// Asks for confirmation before classic containers stop, if they would lose data in a `VOLUME` of their image.
pub(crate) async fn confirm_loss(
    client: &Client,
    lrps: &[DeployedLrp],

    observer: &mut dyn Observer,
) -> Result<(), Error> {
    if warn_of_loss(client, lrps, observer).await? {
        observer.confirm("Delete this data?")?;
    }
    Ok(())
}

/// Warns about each classic instance that may have data in a `VOLUME` of its image. Returns whether it has warned.
pub(crate) async fn warn_of_loss(
    client: &Client,
    lrps: &[DeployedLrp],
    observer: &mut dyn Observer,
) -> Result<bool, Error> {
    let mut has_warned = false;
    for deployed in lrps.iter().filter(|lrp| lrp.is_classic) {
        let guid = &deployed.lrp.process_guid;
        let records = client.explain_lrp(guid).await?.records;
        let active_records = records.iter().filter(|record| record.cell_id.is_some() && !record.idle);
        for index in active_records.map(|record| record.index) {
            let paths = image_volumes(client, deployed, index).await;
            if paths.is_none() {
                observer.warn(format!(
                    "cannot tell whether {guid}/{index} has data in a VOLUME of its image, \
                     which is lost when its container ends"
                ));
                has_warned = true;
            }
            for path in paths.unwrap_or_default() {
                // A check that fails or times out counts as data.
                let is_known_empty =
                    matches!(timeout(CHECK_MAX, is_empty(client, guid, index, &path)).await, Ok(Ok(true)));
                if !is_known_empty {
                    observer.warn(format!(
                        "{guid}/{index} loses the data in the image's VOLUME {path} when its container \
                         ends; to save it: capstan exec {guid} --index {index} -- tar -c {} > {guid}.tar",
                        quoted(&path)
                    ));
                    has_warned = true;
                }
            }
        }
    }
    Ok(has_warned)
}

/// Returns the `VOLUME` paths of an instance's image, from a plan of the cluster. Before cluster version 5, or without
/// the registry, it reads them from the instance's output. Returns `None` if the beginning of that is gone.
async fn image_volumes(client: &Client, deployed: &DeployedLrp, index: u32) -> Option<BTreeSet<String>> {
    let lrp = &deployed.lrp;
    let mut probe = Extended::from(LrpManifest { lrp: lrp.clone(), own: OwnMembers::default() });
    probe.extras.like_docker = true;
    if let Ok(plan) = client.plan_extended_lrp(&probe, ANY_VERSION).await {
        let paths = plan.after_extras.kept_paths(&lrp.volumes, lrp.container.as_ref());
        return Some(paths.into_iter().map(str::to_owned).collect());
    }

    let mut lines = client.instance_logs(&lrp.process_guid, index, LogQuery::default()).await.ok()?;
    let mut paths = None;
    while let Some(line) = timeout(CHECK_MAX, lines.next()).await.ok()?.ok()? {
        let line: OutputLine = serde_json::from_str(&line).ok()?;
        if line.event_or_inferred() == Some(OutputEvent::Created) {
            // The output still has its beginning, so an empty set means that the image has no `VOLUME`.
            paths.get_or_insert_with(BTreeSet::new);
        } else if let Some(path) = unmounted_volume(&line.text) {
            paths.get_or_insert_default().insert(path.to_owned());
        }
    }
    paths
}

/// Runs a shell in an instance to find out whether the directory `path` is empty or missing.
async fn is_empty(client: &Client, guid: &str, index: u32, path: &str) -> Result<bool, CallError> {
    let command = ["sh", "-c", IS_EMPTY, path].map(str::to_owned).to_vec();
    let start =
        ExecStart { command, index: Some(index), user: Some("0".to_owned()), terminal: None, term: None };
    let session = client.start_exec(guid, &start).await?.session;
    let mut offset = 0;
    loop {
        let output = client.read_exec(&session, offset).await?;
        if let Some(end) = output.end {
            client.write_exec(&session, &ExecInput { close: true, ..ExecInput::default() }).await?;
            return Ok(matches!(end, ExecEnd::ExitCode(0)));
        }
        offset = output.offset;
    }
}
