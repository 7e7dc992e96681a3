//! The API calls of the starter about a single service.

use std::collections::BTreeSet;

use capstan_client::{
    Client, LogQuery, VolumeComparison,
    cluster::ComposeTask,
    legacy::output::host_path_warning,
    receptor::{OutputLine, Task},
};

use super::Precondition;
use crate::{Error, Event, Observer, convert::Service, data, output, record::or_default, watch::Watch};

/// Shows what the output of a new version says about its start. Returns the reason if it lacks its local files.
pub(super) async fn review(
    service: &Service,
    watch: &Watch,
    client: &Client,
    observer: &mut dyn Observer,
) -> Option<String> {
    let (name, guid) = (&service.name, service.guid());
    if service.host_paths().next().is_some() {
        let warning = |line: OutputLine| host_path_warning(&line.text).map(str::to_owned);
        for line in
            BTreeSet::from_iter(output::find_in_stderr(warning, client, guid, 0, Some(watch.version)).await)
        {
            observer.status(format!("{name}: {line}"));
        }
    }
    // A database whose setup has failed halfway skips the rest at its next start.
    if let Some(record) = &watch.recovered {
        observer.warn(format!("{name} runs, but has crashed first: {}", record.crash_reason));
        output::before_crash(client, guid, record.index)
            .await
            .into_iter()
            .for_each(|line| observer.event(Event::Excerpt(line)));
    }
    if service.manifest.lrp.files.is_empty() && service.packed.is_empty() {
        return None;
    }
    Some(format!(
        "{guid} has its new version, but its cell {}",
        output::skipped_copy(client, guid, watch.version).await?
    ))
}

/// Applies a manifest, unless another deployment has given the LRP volumes that the plan has not considered.
pub(super) async fn apply(
    service: &Service,
    assumed: Precondition<'_>,
    client: &Client,
) -> Result<(u32, bool), Error> {
    let volumes = |lrp, extras| {
        Vec::from_iter(data::mounts(lrp, extras).into_iter().filter(|it| !it.volume.is_empty()))
    };
    let (manifest, guid) = (&service.manifest, service.guid());
    let known = [
        volumes(&manifest.lrp, &manifest.extras),
        assumed.deployed.map(|it| volumes(&it.lrp, &it.extras)).unwrap_or_default(),
    ]
    .concat();
    loop {
        let version = or_default(client.lrp_versions(guid, Some(1)).await.map(|it| Some(it.update.version)))?;
        if let Some(version) = version {
            let present = client.desired_lrp(guid).await?;
            if assumed.options.no_recreate {
                return Ok((version, false));
            } else if data::mounts(&present.manifest, &present.extras)
                .iter()
                .any(|it| !it.volume.is_empty() && !known.contains(it))
            {
                return Err(Error::overtaken(guid, "it has other volumes now"));
            }
        }
        match client
            .apply_extended_lrp(manifest, version, assumed.options.request.as_deref().map(|id| (id, None)))
            .await
        {
            Err(error) if error.code() == Some("version_changed") => {}
            applied => return Ok(applied.map(|(it, _)| (it.version, it.created))?),
        }
    }
}

/// Passes the output of an ended task on, and notes where it stays.
pub(super) async fn finish(
    name: &str,
    task: &Task,
    client: &Client,
    observer: &mut dyn Observer,
) -> ComposeTask {
    let mut run = ComposeTask::default();
    (run.rootfs, run.cell_id) = (task.manifest.rootfs.clone(), task.cell_id.clone());
    run.failure = task.failed.then(|| format!("{:.500}", task.failure_reason));
    output::until_complete(client, &task.manifest.task_guid).await;
    let read = output::for_each(client.task_logs(&task.manifest.task_guid, LogQuery::default()), |line| {
        run.output_since.get_or_insert(line.at);
        if line.text.starts_with(VolumeComparison::NOT_COPIED) {
            run.failure = Some(format!("{:.500}", line.text));
        }
        observer.event(Event::TaskOutput { service: name.to_owned(), text: line.text });
    });
    if let Err(error) = or_default(read.await) {
        observer.warn(format!("cannot read the output of {name}: {error}"));
    }
    run
}
