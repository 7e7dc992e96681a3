//! Gets consent before a deployment hides or replaces what a program has written (ADR 70).
//!
//! Only the cell of a volume knows its content. It reports that from a task whose launcher runs no program.

use std::time::Duration;

use capstan_client::{
    Client, Container, Extended, Extras, LogQuery, Mount, OneOff, Poller, VolumeComparison,
    cluster::ComposeVolume,
    input::search::quoted,
    receptor::{DesiredLrpCreate, TaskCreate},
};
use futures::{StreamExt, stream};

use crate::{
    Error, Observer,
    convert::VolumeKind,
    data::{self, VolumePart},
    deployed::{DeployedLrp, Marker},
    due::ServiceAction,
    output,
    place::Survey,
    plan::{ProjectPlan, UpOptions},
    record,
};

/// The path at which a comparison mounts the volume for the copy.
const BACKUP: &str = "/.capstan-backup";
/// So many comparisons run at a time.
const PARALLEL: usize = 4;
/// The output of a task may arrive after its end.
const OUTPUT_DELAY: Duration = Duration::from_secs(10);

/// A part of a volume whose data a deployment might hide or replace, and the service that it concerns.
#[derive(Clone)]
pub(crate) struct Risk {
    pub(crate) lrp: DesiredLrpCreate,
    pub(crate) part: VolumePart,
}

/// Asks the machines (cells) that hold volumes about their content, before a deployment changes it.
pub(crate) struct Inspector<'a> {
    pub(crate) client: &'a Client,
    pub(crate) survey: &'a Survey,
    pub(crate) wait_max: Duration,
}

impl ProjectPlan {
    /// The parts of volumes that their services would no longer see, whether or not they have data.
    pub(crate) fn hidden_parts(&self, options: &UpOptions) -> Vec<Risk> {
        let (planned, mut risks) = (Vec::from_iter(self.actions().map(|(service, _)| service)), Vec::new());
        for service in &planned {
            let (lrp, deployed) = (&service.manifest.lrp, self.survey.lrp(service.guid()));
            let cells = match self.placement.cell_of(service) {
                Some(cell) => vec![cell.clone()],
                None if deployed.is_some_and(|old| old.lrp.selector != lrp.selector) => {
                    self.effects[&service.name].cells.clone()
                }
                None => Vec::new(),
            };
            risks.extend(
                data::to_hide(service, &planned, &cells, &self.survey)
                    .into_iter()
                    .map(|part| Risk { lrp: lrp.clone(), part }),
            );
        }
        for orphan in self.orphans.iter().filter(|_| options.remove_orphans) {
            risks.extend(
                data::to_orphan(orphan, &self.survey)
                    .into_iter()
                    .map(|part| Risk { lrp: orphan.lrp.clone(), part }),
            );
        }
        risks
    }

    /// Whether the new manifest of a service gives up a `VOLUME` of its image. That needs consent even while it is empty.
    fn drops_image_volume(&self, Risk { lrp, part }: &Risk) -> bool {
        let keeps = |lrp: &DesiredLrpCreate, extras: &Extras| {
            extras.kept_paths(&lrp.volumes, lrp.container.as_ref()).contains(&&*part.mount.path)
        };
        self.survey.lrp(&lrp.process_guid).is_some_and(|old| keeps(&old.lrp, &old.extras))
            && self
                .actions()
                .any(|(new, _)| new.guid() == lrp.process_guid && !keeps(lrp, &new.manifest.extras))
    }

    pub(crate) fn describe_hidden(&self, risk: &Risk) -> String {
        let (guid, volume, path) = (&risk.lrp.process_guid, &risk.part.mount.volume, &risk.part.mount.path);
        if self.drops_image_volume(risk) {
            let save = format!("capstan exec {guid} -- tar -c {} > {guid}.tar", quoted(path));
            return format!(
                "{guid} would no longer see its data in the image's VOLUME {path}, in the volume {volume}; to save it: {save}"
            );
        }
        format!(
            "{guid} would no longer see what the volume {volume} has at {path}; capstan volume export and import move data"
        )
    }

    /// The running services that would still write to a volume while another one copies and replaces it.
    pub(crate) fn other_writers(&self, conflicts: &[Risk]) -> Vec<DeployedLrp> {
        let writes = |lrp: &DesiredLrpCreate, risk: &Risk| {
            lrp.process_guid != risk.lrp.process_guid
                && lrp.volumes.iter().any(|it| it.name == risk.part.mount.volume && !it.read_only)
        };
        self.survey
            .lrps
            .iter()
            .filter(|it| it.lrp.instances > 0 && conflicts.iter().any(|risk| writes(&it.lrp, risk)))
            .cloned()
            .collect()
    }

    /// Fails unless the deployment keeps all data in sight, or has consent. Returns the conflicts that it may overwrite.
    pub(crate) async fn check_data(
        &mut self,
        options: &UpOptions,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Vec<Risk>, Error> {
        let inspector = Inspector { client, survey: &self.survey, wait_max: options.wait_max };
        let (mut copies, mut behind) = (Vec::new(), Vec::new());
        for (service, action) in
            self.actions().filter(|(it, action)| !it.is_task || **action != ServiceAction::Keep)
        {
            // An earlier start may have left out files that the deployed manifest has.
            let is_behind = match self.effects[&service.name].replaces {
                _ if self.survey.lrp(service.guid()).is_some_and(|it| it.marker.has_other_files) => true,
                Some(version) if !data::to_copy(service, &self.survey, true).is_empty() => {
                    output::skipped_copy(client, service.guid(), version).await.is_some()
                }
                _ => false,
            };
            behind.extend((is_behind && *action == ServiceAction::Keep).then(|| service.guid().to_owned()));
            let parts = data::to_copy(service, &self.survey, is_behind || options.replace_data);
            copies.extend(parts.into_iter().map(|part| Risk { lrp: service.manifest.lrp.clone(), part }));
        }
        let conflicts = inspector.conflicts(&copies, options.replace_data, observer).await?;

        let is_planned = |it: &DeployedLrp| self.decisions.actions.contains_key(&it.marker.service);
        if let Some(DeployedLrp { marker, .. }) =
            self.other_writers(&conflicts).iter().find(|it| !is_planned(it))
        {
            return Err(Error::refused(
                format!("{} writes to a volume whose data would be replaced", marker.service),
                format!("capstan compose stop {}", marker.service),
            ));
        }
        let mut hidden = Vec::new();
        for (risk, found) in inspector.compare_all(&self.hidden_parts(options)).await {
            if self.drops_image_volume(risk) || !found.is_ok_and(|found| !found.is_written) {
                observer.warn(self.describe_hidden(risk));
                // Most writable single files are settings that only lack `:ro`.
                let is_file = |old: &DeployedLrp| {
                    data::writable_files(&old.extras).any(|path| path == risk.part.mount.path)
                };
                if inspector.can_compare(risk)
                    || !self.survey.lrp(&risk.lrp.process_guid).is_some_and(is_file)
                {
                    hidden.push(format!("{} at {}", risk.part.mount.volume, risk.part.mount.path));
                }
            }
        }
        if !hidden.is_empty() {
            observer.confirm(&format!("Start without the data of {}?", hidden.join(", ")))?;
        }
        for guid in behind.iter().chain(conflicts.iter().map(|risk| &risk.lrp.process_guid)) {
            self.recreate(guid);
        }
        Ok(conflicts)
    }
}

impl Inspector<'_> {
    /// Fails if there are conflicts, unless they may be replaced.
    async fn conflicts(
        &self,
        copies: &[Risk],
        may_replace: bool,
        observer: &mut dyn Observer,
    ) -> Result<Vec<Risk>, Error> {
        let (mut conflicts, mut lines) = (Vec::new(), Vec::new());
        for (risk, found) in self.compare_all(copies).await {
            let (guid, volume) = (&risk.lrp.process_guid, &risk.part.mount.volume);
            match found {
Err(error) if may_replace || !error.is_refusal() => return Err(error),
Err(error) => observer.warn(error.to_string()),
Ok(found) if !found.conflicts.is_empty() => {
lines.push(format!("{guid}, in the volume {volume}: {}", found.conflicts.join(", ")));
conflicts.push(risk.clone());
}
Ok(found) if !found.surplus.is_empty() => observer.warn(format!(
"{guid} keeps files that the local directory no longer has; capstan exec can remove them: {}", found.surplus.join(", "))),
Ok(_) => {}
}
        }
        if lines.is_empty() || may_replace { Ok(conflicts) } else { Err(Error::Conflicts(lines)) }
    }

    /// Lets the next start overwrite the conflicts. It first copies each volume into a new one.
    pub(crate) async fn allow_replacing(
        &self,
        conflicts: &[Risk],
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let suffix = rand::random::<u32>();
        for risk in conflicts {
            let Some(volume) = self.survey.used(&risk.part.mount.volume) else { continue };
            let backup = format!("{:.100}-before-{suffix:08x}", volume.name);
            self.client.create_volume(&backup, &volume.cell).await?;
            let origin = ComposeVolume::new(VolumeKind::External, &format!("a copy of {}", volume.name));
            record::update(self.client, &risk.lrp.domain, None, |it| {
                it.record.volumes.insert(backup.clone(), origin.clone())
            })
            .await?;
            let files = self.compare(risk, Some(&backup)).await?.conflicts.join(", ");
            observer.warn(format!("replacing {files}; the volume {backup} gets a copy of {}", volume.name));
        }
        Ok(())
    }

    async fn compare_all<'r>(&self, risks: &'r [Risk]) -> Vec<(&'r Risk, Result<VolumeComparison, Error>)> {
        stream::iter(risks)
            .map(async |risk| (risk, self.compare(risk, None).await))
            .buffered(PARALLEL)
            .collect()
            .await
    }

    pub(crate) fn can_compare(&self, risk: &Risk) -> bool {
        self.survey
            .used(&risk.part.mount.volume)
            .is_some_and(|volume| self.survey.runs_one_offs(&volume.cell))
    }

    pub(crate) async fn compare(&self, risk: &Risk, backup: Option<&str>) -> Result<VolumeComparison, Error> {
        let (client, mount) = (self.client, &risk.part.mount);
        let failed = |reason: &str, next: &str| {
            Error::refused(format!("cannot check the data in the volume {}: {reason}", mount.volume), next)
        };
        if !self.can_compare(risk) {
            let reason = "that needs cluster version 6 and an upgraded cell; a cell of 0.4.0 overwrites data with changed local files";
            return Err(failed(reason, "upgrade all machines, and run capstan cluster finalize"));
        }
        let mut task = risk.task(backup);
        // The volume pins it, also where the labels no longer match. Only a reserved machine demands them.
        if self
            .survey
            .used(&mount.volume)
            .and_then(|it| self.survey.machine(&it.cell))
            .is_some_and(|it| it.reserved)
        {
            task.selector.clone_from(&risk.lrp.selector);
        }
        let guid = &task.task_guid;
        client.create_extended_task(&task).await?;
        let ended = output::until_ended(client, guid, self.wait_max).await?;
        let (mut poller, mut found) = (Poller::new(OUTPUT_DELAY), None);
        while !ended.failed && found.is_none() && poller.tick().await {
            let read = output::for_each(client.task_logs(guid, LogQuery::default()), |line| {
                let comparison = serde_json::from_str::<VolumeComparison>(&line.text).ok();
                found = comparison.filter(|it| it.path == mount.path).or(found.take());
            });
            record::or_default(poller.read(read).await)?;
        }
        record::or_default(client.delete_task(guid).await)?;
        let reason = if ended.failed { &ended.failure_reason } else { "its cell has sent no result" };
        found.ok_or_else(|| failed(reason, &format!("capstan task logs {guid}")))
    }
}

impl Risk {
    fn task(&self, backup: Option<&str>) -> Extended<TaskCreate> {
        let Self { lrp, part: VolumePart { mount, files, image, directories, covered } } = self;
        let (mut extras, mut one_off) = (Extras::default(), OneOff::default());
        one_off.compare = true;
        one_off.replace.extend(backup.map(|_| (mount.path.clone(), BACKUP.to_owned())));
        (extras.like_docker, extras.one_off, extras.paths) = (true, Some(one_off), directories.clone());
        let options = extras.paths.entry(mount.path.clone()).or_default();
        (options.subpath, options.image) = (mount.subpath.clone(), image.clone());
        let volumes = [(&*mount.volume, &*mount.path)].into_iter().chain(backup.map(|name| (name, BACKUP)));
        let task_guid = format!("{}-check-{:08x}", lrp.process_guid, rand::random::<u32>());
        let task = TaskCreate {
            annotation: Marker::of_one_off(task_guid.clone()),
            task_guid,
            domain: lrp.domain.clone(),
            rootfs: lrp.rootfs.clone(),
            container: Some(Container { tmpfs: covered.clone(), ..Container::default() }),
            volumes: volumes
                .map(|(name, path)| Mount {
                    name: name.to_owned(),
                    path: path.to_owned(),
                    ..Mount::default()
                })
                .collect(),
            files: files.clone(),

            ..TaskCreate::default()
        };
        Extended::new(task, extras)
    }
}
