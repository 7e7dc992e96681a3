//! Gets consent before a deployment hides or replaces what a program has written (ADR 70).
//!
//! Only the cell of a volume knows its content. It reports that from a task whose launcher runs no program.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{
    Client, Container, Extended, Extras, LogQuery, Mount, OneOff, Poller, VolumeComparison,
    cluster::{ComposeVolume, ReleaseFailureKind},
    input::search::quoted,
    receptor::{DesiredLrpCreate, TaskCreate},
};
use futures::{StreamExt, stream};

use crate::{
    ConsentReply, Error, Event, NO_REQUEST, Observer, classic,
    convert::{Service, VolumeKind},
    data::{self, VolumePart},
    deployed::{DeployedLrp, Marker},
    due::ServiceAction,
    output,
    plan::{ProjectPlan, UpOptions},
    record,
    release::lock::StackLock,
    survey::Survey,
};

/// The beginning of the question about data that a deployment hides.
pub(crate) const HIDE_QUESTION: &str = "Start without the data of";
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

/// The third stage: a plan that hides no data from its services, or has the user's consent.
pub(crate) struct ApprovedPlan {
    pub(crate) plan: ProjectPlan,
    /// The data that local files may overwrite.
    pub(crate) conflicts: Vec<Risk>,
    /// All data beside which new local files are copied.
    pub(crate) copies: Vec<Risk>,
}

/// Asks the machines (cells) that hold volumes about their content, before a deployment changes it.
pub(crate) struct Inspector<'a> {
    pub(crate) client: &'a Client,
    pub(crate) survey: &'a Survey,
    pub(crate) wait_max: Duration,
}

impl ProjectPlan {
    /// Asks for the user's consent wherever the plan puts data at risk. The caller must hold the stack's lock: if
    /// another command compared the same volume with its local files, that would withdraw the consent to replace data.
    pub(crate) async fn approve(
        mut self,
        options: &UpOptions,
        lock: Option<&StackLock<'_>>,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<ApprovedPlan, Error> {
        let mut tracker = QuestionTracker { observer, has_asked: false };
        self.confirm_writer_conflicts(&mut tracker)?;
        self.warn_of_detached(&mut tracker);
        classic::confirm_loss(client, &self.lrps_to_replace(), &mut tracker).await?;
        let approved = Box::pin(self.check_data(options, client, &mut tracker)).await?;
        // The lock may have expired while the user was answering.
        if tracker.has_asked
            && let Some(lock) = lock
        {
            lock.renew().await?;
        }
        Ok(approved)
    }

    /// Asks before a service starts to write to the volume of a deployed service that the plan does not change. If the
    /// new service is the old one under another name, the plan stops the old one.
    fn confirm_writer_conflicts(&mut self, observer: &mut dyn Observer) -> Result<(), Error> {
        let mut stops = BTreeSet::new();
        for conflict in self.writer_conflicts() {
            let old = &conflict.deployed.marker.service;
            let new = &conflict.newcomer.name;
            if !conflict.deployed.is_stopped() && !stops.contains(old) {
                observer.warn(conflict.to_string());
                let question = if conflict.is_renamed {
                    format!("Stop {old} before {new} starts?")
                } else {
                    format!("Start {new} beside {old}?")
                };
                observer.confirm(&question)?;
            }
            if conflict.is_renamed {
                stops.insert(old.clone());
            }
        }
        self.stops.append(&mut stops);
        Ok(())
    }

    /// Warns about each service that is not deployed, and starts without the data that an earlier instance left in its
    /// instance volume.
    fn warn_of_detached(&self, observer: &mut dyn Observer) {
        let undeployed = self
            .actions()
            .filter(|(service, _)| !service.is_task && self.survey.lrp(service.guid()).is_none());
        for (service, _) in undeployed {
            let is_instance_volume =
                |volume: &ComposeVolume| volume.kind == VolumeKind::Instance && volume.source == service.name;
            let recorded = self.survey.record.volumes.iter().filter(|(_, volume)| is_instance_volume(volume));
            let used = recorded
                .map(|(name, _)| name.as_str())
                .filter(|name| self.survey.used_volume(name).is_some());
            // Comparing the length first orders the numbers in the names by value.
            if let Some(newest) = used.max_by_key(|name| (name.len(), *name)) {
                observer.warn(format!(
                    "{} starts without its earlier data, which had no named volume and is in the volume {newest}; \
                     capstan volume export and import move data",
                    service.name
                ));
            }
        }
    }

    /// The parts of volumes that their services would no longer see, whether or not they have data.
    pub(crate) fn hidden_parts(&self) -> Vec<Risk> {
        let planned = Vec::from_iter(self.actions().map(|(service, _)| service));
        let mut risks = Vec::new();
        for service in &planned {
            let lrp = &service.manifest.lrp;
            let deployed = self.survey.lrp(service.guid());
            let target_cells = match self.placement.cell_of(service) {
                Some(cell) => vec![cell.clone()],
                None if deployed.is_some_and(|old| old.lrp.selector != lrp.selector) => {
                    // A changed selector may move the service to other cells.
                    self.effects[&service.name].cells.clone()
                }
                None => Vec::new(),
            };
            for part in data::parts_to_hide(service, &planned, &target_cells, &self.survey) {
                risks.push(Risk { lrp: lrp.clone(), part });
            }
        }
        for orphan in
            self.survey.lrps.iter().filter(|deployed| self.removals.contains(&deployed.marker.service))
        {
            for part in data::parts_lost_by_removal(orphan, &self.survey) {
                risks.push(Risk { lrp: orphan.lrp.clone(), part });
            }
        }
        risks
    }

    /// Whether the new manifest of a service stops keeping a `VOLUME` of its image. That needs consent even if the
    /// volume is empty.
    fn drops_image_volume(&self, Risk { lrp, part }: &Risk) -> bool {
        let keeps = |lrp: &DesiredLrpCreate, extras: &Extras| {
            extras.kept_paths(&lrp.volumes, lrp.container.as_ref()).contains(&&*part.mount.path)
        };
        let was_kept = self.survey.lrp(&lrp.process_guid).is_some_and(|old| keeps(&old.lrp, &old.extras));
        let mut planned = self.actions().filter(|(new, _)| new.guid() == lrp.process_guid);
        was_kept && planned.any(|(new, _)| !keeps(lrp, &new.manifest.extras))
    }

    /// Builds the warning that a service would no longer see some of its data, with the command that saves the data.
    pub(crate) fn describe_hidden(&self, risk: &Risk) -> String {
        let guid = &risk.lrp.process_guid;
        let volume = &risk.part.mount.volume;
        let path = &risk.part.mount.path;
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

    /// Fails if the deployment would overwrite data or hide it from a service, unless the user agrees. Also plans to
    /// recreate the services that lack local files, or whose data those files replace.
    async fn check_data(
        mut self,
        options: &UpOptions,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<ApprovedPlan, Error> {
        let inspector = Inspector { client, survey: &self.survey, wait_max: options.wait_max };
        let mut copies = Vec::new();
        let mut guids_lacking_files = Vec::new();
        for (service, action) in self.actions() {
            if service.is_task && *action == ServiceAction::Keep {
                continue;
            }
            let may_lack_files = self.may_lack_files(service, client).await;
            if may_lack_files && *action == ServiceAction::Keep {
                guids_lacking_files.push(service.guid().to_owned());
            }
            let copies_all = may_lack_files || options.replace_data;
            let parts = data::parts_to_copy(service, &self.survey, copies_all);
            copies.extend(parts.into_iter().map(|part| Risk { lrp: service.manifest.lrp.clone(), part }));
        }
        let conflicts = inspector.conflicts(&copies, options.replace_data, observer).await?;

        let is_planned = |writer: &DeployedLrp| {
            self.decisions.actions.contains_key(&writer.marker.service)
                || self.stops.contains(&writer.marker.service)
        };
        if let Some(DeployedLrp { marker, .. }) =
            self.survey.other_writers(&conflicts).iter().find(|writer| !is_planned(writer))
        {
            return Err(Error::refused(
                format!("{} writes to a volume whose data would be replaced", marker.service),
                format!("capstan compose stop {}", marker.service),
            ));
        }

        self.confirm_hidden(&inspector, observer).await?;
        for guid in guids_lacking_files.iter().chain(conflicts.iter().map(|risk| &risk.lrp.process_guid)) {
            self.recreate(guid);
        }
        Ok(ApprovedPlan { plan: self, conflicts, copies })
    }

    /// Whether an earlier start may have left out files that the deployed manifest has.
    async fn may_lack_files(&self, service: &Service, client: &Client) -> bool {
        let deployed_version = self.effects[&service.name].replaces;
        let has_other_files =
            self.survey.lrp(service.guid()).is_some_and(|deployed| deployed.marker.has_other_files);
        if has_other_files || self.has_missed_copy(&service.name) {
            return true;
        }
        let Some(version) = deployed_version else { return false };
        let copies_all = true;
        let copies_files = !data::parts_to_copy(service, &self.survey, copies_all).is_empty();
        copies_files && output::find_skipped_copy_warning(client, service.guid(), version).await.is_some()
    }

    /// Asks before services lose sight of data that a program may have written.
    async fn confirm_hidden(
        &self,
        inspector: &Inspector<'_>,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let mut hidden = Vec::new();
        for (risk, comparison) in inspector.compare_all(&self.hidden_parts()).await {
            let is_unwritten = comparison.is_ok_and(|comparison| !comparison.is_written);
            if is_unwritten && !self.drops_image_volume(risk) {
                continue;
            }
            observer.warn(self.describe_hidden(risk));
            let mount = &risk.part.mount;
            let has_file =
                |old: &DeployedLrp| data::writable_files(&old.extras).any(|path| path == mount.path);
            let is_file = self.survey.lrp(&risk.lrp.process_guid).is_some_and(has_file);
            // A single file that cannot be compared gets only the warning: most are settings that merely lack `:ro`.
            if inspector.can_compare(risk) || !is_file {
                hidden.push(format!("{} at {}", mount.volume, mount.path));
            }
        }
        if !hidden.is_empty() {
            observer.confirm(&format!("{HIDE_QUESTION} {}?", hidden.join(", ")))?;
        }
        Ok(())
    }

    /// Whether the last release has failed because the cell of a service has left out its local files.
    fn has_missed_copy(&self, service: &str) -> bool {
        let failure = self.survey.stack_state.record.releases.last().and_then(|last| last.failure.as_ref());
        failure.is_some_and(|it| it.kind == ReleaseFailureKind::Conflict && it.service == service)
    }
}

impl Survey {
    /// Returns the running services that write to the volume of a conflict, except the service of that conflict. They
    /// must stop before the volume's data is copied and replaced.
    pub(crate) fn other_writers(&self, conflicts: &[Risk]) -> Vec<DeployedLrp> {
        let writes = |lrp: &DesiredLrpCreate, risk: &Risk| {
            lrp.process_guid != risk.lrp.process_guid
                && lrp.volumes.iter().any(|mount| mount.name == risk.part.mount.volume && !mount.read_only)
        };
        let running = self.lrps.iter().filter(|deployed| deployed.lrp.instances > 0);
        running.filter(|deployed| conflicts.iter().any(|risk| writes(&deployed.lrp, risk))).cloned().collect()
    }
}

/// Notes whether there was a question, during which the lock may have expired.
struct QuestionTracker<'a> {
    observer: &'a mut dyn Observer,
    has_asked: bool,
}

impl Observer for QuestionTracker<'_> {
    fn event(&mut self, event: Event) {
        self.observer.event(event);
    }

    fn ask(&mut self, question: &str) -> ConsentReply {
        self.has_asked = true;
        self.observer.ask(question)
    }
}

impl Inspector<'_> {
    /// Returns the `copies` whose local files would overwrite data that a program has written. Fails if there are any,
    /// unless `may_replace` is set.
    async fn conflicts(
        &self,
        copies: &[Risk],
        may_replace: bool,
        observer: &mut dyn Observer,
    ) -> Result<Vec<Risk>, Error> {
        let mut conflicts = Vec::new();
        let mut conflict_lines = Vec::new();
        for (risk, comparison) in self.compare_all(copies).await {
            let guid = &risk.lrp.process_guid;
            let volume = &risk.part.mount.volume;
            match comparison {
                // A comparison that the cluster cannot make is only a warning, unless data is to be replaced.
                Err(error) if may_replace || !error.is_refusal() => return Err(error),
                Err(error) => observer.warn(error.to_string()),
                Ok(comparison) if !comparison.conflicts.is_empty() => {
                    conflict_lines
                        .push(format!("{guid}, in the volume {volume}: {}", comparison.conflicts.join(", ")));
                    conflicts.push(risk.clone());
                }
                Ok(comparison) if !comparison.surplus.is_empty() => {
                    let files = comparison.surplus.join(", ");
                    observer.warn(format!(
                        "{guid} keeps files that the local directory no longer has; \
                         capstan exec can remove them: {files}"
                    ));
                }
                Ok(_) => {}
            }
        }
        if conflict_lines.is_empty() || may_replace {
            Ok(conflicts)
        } else {
            Err(Error::Conflicts(conflict_lines))
        }
    }

    /// Lets the next start overwrite the conflicts. It first copies each volume into a new one.
    pub(crate) async fn allow_replacing(
        &self,
        conflicts: &[Risk],
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let suffix = self.client.random() as u32;
        for risk in conflicts {
            let Some(volume) = self.survey.used_volume(&risk.part.mount.volume) else { continue };
            let backup = format!("{:.100}-before-{suffix:08x}", volume.name);
            self.client.create_volume(&backup, &volume.cell).await?;
            let origin = ComposeVolume::new(VolumeKind::External, &format!("a copy of {}", volume.name));
            record::update(self.client, &risk.lrp.domain, NO_REQUEST, |stack| {
                stack.record.volumes.insert(backup.clone(), origin.clone())
            })
            .await?;
            // With a backup volume, the comparison also allows the overwrite.
            let files = self.run_comparison(risk, Some(&backup)).await?.conflicts.join(", ");
            observer.warn(format!("replacing {files}; the volume {backup} gets a copy of {}", volume.name));
        }
        Ok(())
    }

    async fn compare_all<'r>(&self, risks: &'r [Risk]) -> Vec<(&'r Risk, Result<VolumeComparison, Error>)> {
        stream::iter(risks)
            .map(async |risk| (risk, self.compare(risk).await))
            .buffered(PARALLEL)
            .collect()
            .await
    }

    /// Whether the volume of `risk` can be compared with the local files, which needs a cell that runs one-off
    /// containers.
    pub(crate) fn can_compare(&self, risk: &Risk) -> bool {
        self.survey
            .used_volume(&risk.part.mount.volume)
            .is_some_and(|volume| self.survey.runs_one_offs(&volume.cell))
    }

    /// Compares the data of a volume with the local files, without allowing any overwrite.
    pub(crate) async fn compare(&self, risk: &Risk) -> Result<VolumeComparison, Error> {
        let no_backup = None;
        self.run_comparison(risk, no_backup).await
    }

    /// Runs a task on the volume's cell that compares its data with the local files. With `backup`, the name of a
    /// volume for a copy, it also lets the next start overwrite the conflicts.
    async fn run_comparison(&self, risk: &Risk, backup: Option<&str>) -> Result<VolumeComparison, Error> {
        let client = self.client;
        let mount = &risk.part.mount;
        let failed = |reason: &str, next: &str| {
            Error::refused(format!("cannot check the data in the volume {}: {reason}", mount.volume), next)
        };
        if !self.can_compare(risk) {
            let reason = "that needs cluster version 6 and an upgraded node; a node of 0.4.0 overwrites data with changed local files";
            return Err(failed(reason, "upgrade all machines, and run capstan cluster finalize"));
        }

        let mut task = risk.task(backup, client.random() as u32);
        // The volume pins the task, even if the labels no longer match. Only a reserved machine needs the selector.
        let machine =
            self.survey.used_volume(&mount.volume).and_then(|volume| self.survey.machine(&volume.cell));
        if machine.is_some_and(|machine| machine.reserved) {
            task.selector.clone_from(&risk.lrp.selector);
        }
        let guid = &task.task_guid;
        client.create_extended_task(&task).await?;
        let ended_task = output::until_ended(client, guid, self.wait_max).await?;

        // The task prints its result as a line of JSON, which may arrive after the task has ended.
        let mut poller = Poller::new(OUTPUT_DELAY);
        let mut result = None;
        while !ended_task.failed && result.is_none() && poller.tick().await {
            let read = output::for_each(client.task_logs(guid, LogQuery::default()), |line| {
                if let Ok(comparison) = serde_json::from_str::<VolumeComparison>(&line.text)
                    && comparison.path == mount.path
                {
                    result = Some(comparison);
                }
            });
            record::ignore_not_found(poller.read(read).await)?;
        }

        record::ignore_not_found(client.delete_task(guid).await)?;
        let reason =
            if ended_task.failed { &ended_task.failure_reason } else { "its node has sent no result" };
        result.ok_or_else(|| failed(reason, &format!("capstan task logs {guid}")))
    }
}

impl Risk {
    /// Builds the task that compares this part of a volume with its local files. With `backup`, the task also mounts
    /// that volume for a copy of the data, and allows the overwrite. `suffix` makes its guid unique.
    fn task(&self, backup: Option<&str>, suffix: u32) -> Extended<TaskCreate> {
        let Self { lrp, part: VolumePart { mount, files, image, directories, covered } } = self;
        let mut extras = Extras::default();
        let mut one_off = OneOff::default();
        one_off.compare = true;
        let mut volumes =
            vec![Mount { name: mount.volume.clone(), path: mount.path.clone(), ..Mount::default() }];
        if let Some(backup) = backup {
            one_off.replace.insert(mount.path.clone(), BACKUP.to_owned());
            volumes.push(Mount { name: backup.to_owned(), path: BACKUP.to_owned(), ..Mount::default() });
        }

        extras.like_docker = true;
        extras.one_off = Some(one_off);
        extras.paths = directories.clone();
        let options = extras.paths.entry(mount.path.clone()).or_default();
        options.subpath = mount.subpath.clone();
        options.image = image.clone();

        let task_guid = format!("{}-check-{suffix:08x}", lrp.process_guid);
        let task = TaskCreate {
            annotation: Marker::one_off_annotation(task_guid.clone()),
            task_guid,
            domain: lrp.domain.clone(),
            rootfs: lrp.rootfs.clone(),
            container: Some(Container { tmpfs: covered.clone(), ..Container::default() }),
            volumes,
            files: files.clone(),
            ..TaskCreate::default()
        };
        Extended::new(task, extras)
    }
}
