//! The container of `run`. It deploys nothing over what runs.
//!
//! With a caller it is an idle LRP in which `capstan exec` runs the command, because a task has neither input nor a
//! terminal.

use std::{collections::BTreeMap, time::Duration};

use capstan_client::{
    Client, Extended, Mount, OneOff, Poller, ReadOptions,
    cluster::{Health, LrpManifest, LrpVersions, OwnMembers, StopRules},
    receptor::EnvironmentVariable,
    words::between,
};
use capstan_model::processes::volumes::instance;

use crate::{
    ANY_VERSION, DEFAULT_LIMIT, Error, Event, Observer, Selection,
    builds::BuildOptions,
    consent::{Inspector, Risk},
    convert::{VolumeKind, as_task, secret_prefix},
    data::{self, VolumePart},
    deployed::{self, DeployedLrp, Marker},
    down, files, output,
    plan::UpOptions,
    record::{ExistingData, ignore_not_found},
    survey::Survey,
    up,
};

/// The path of catatonit in a container with `init`. With `-P` it only waits, so the image needs no `sleep`.
const INIT: &str = "/dev/init";
/// The directory of a stack's secrets for single runs. No key of a compose file has a slash.
const OWN_SECRETS: &str = "run/";
/// Such a secret belongs to a killed or detached command if nothing uses it after this time.
const ABANDONED_AFTER: Duration = Duration::from_secs(60 * 60);

/// The options of `compose run`.
#[derive(Debug, Default)]
pub struct RunOptions {
    pub service: String,
    /// Empty for that of the service.
    pub command: Vec<String>,
    pub entrypoint: Option<Vec<String>>,
    pub env: Vec<(String, String)>,
    pub user: Option<String>,
    pub workdir: Option<String>,
    /// Takes the service from the cluster, even if there is a file.
    pub deployed: bool,
    pub no_deps: bool,
    pub service_ports: bool,
    pub images: BuildOptions,
    pub wait_max: Duration,
}

/// The container of `compose run`: a copy of a service under a new name, which no caller of the service reaches.
pub struct OneOffContainer<'a> {
    client: &'a Client,
    wait_max: Duration,
    survey: Survey,
    manifest: Extended<LrpManifest>,
    /// The paths of the service's anonymous volumes. As in Docker, it does not share them.
    anonymous: Vec<String>,
    /// Its own secrets, with the values of its files.
    secrets: BTreeMap<String, Vec<u8>>,
}

impl<'a> OneOffContainer<'a> {
    /// Builds the container's manifest from the deployed service, or else from the compose file. With a file, this
    /// starts the dependencies that are missing.
    pub async fn prepare(
        options: &RunOptions,
        selection: &Selection,
        client: &'a Client,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let suffix = format!("{:08x}", client.random() as u32);
        let wait_max = options.wait_max;
        let mut secrets = BTreeMap::new();
        let uses_deployed_service = options.deployed || files::has_only_stack_name(selection)?;
        let (mut manifest, anonymous_volumes, survey) = if uses_deployed_service {
            let project = files::project_name(selection, observer)?;
            let survey = Survey::read(client, &project, &ExistingData::default()).await?;
            let anonymous =
                survey.record.volumes.iter().filter(|(_, volume)| volume.kind == VolumeKind::Anonymous);
            let anonymous: Vec<String> = anonymous.map(|(name, _)| name.clone()).collect();
            (deployed_manifest(&project, &options.service, client).await?, anonymous, survey)
        } else {
            let RunOptions { no_deps, images, .. } = *options;
            let up = UpOptions {
                services: vec![options.service.clone()],
                no_deps,
                images,
                wait_max,
                no_recreate: true,
                only_prepares: true,
                ..UpOptions::default()
            };
            let (_, project) = Box::pin(up::deploy(&up, selection, client, observer)).await?;
            let mut manifest = project.service(&options.service)?.manifest.clone();
            // The run gets its own copies of the secrets, so those of the service stay as they are.
            for name in manifest.lrp.secret_files.values_mut() {
                if let Some(value) = project.secrets.get(name).and_then(|secret| secret.value.clone()) {
                    *name =
                        format!("{}{OWN_SECRETS}{suffix}-{}", secret_prefix(&project.name), secrets.len());
                    secrets.insert(name.clone(), value);
                }
            }
            let anonymous = project.volumes.iter().filter(|(_, volume)| volume.kind == VolumeKind::Anonymous);
            let anonymous = anonymous.map(|(name, _)| name.clone()).collect();
            (manifest, anonymous, Survey::read(client, &project.name, &ExistingData::default()).await?)
        };
        let anonymous = share_data(&mut manifest, &anonymous_volumes, &survey, observer);
        options.make_one_off(&mut manifest, &format!("-run-{suffix}"));
        Ok(Self { client, wait_max, survey, manifest, anonymous, secrets })
    }

    pub fn guid(&self) -> &str {
        &self.manifest.lrp.process_guid
    }

    /// Starts the command as a task.
    pub async fn detach(&self, observer: &mut dyn Observer) -> Result<(), Error> {
        for path in data::writable_files(&self.manifest.extras) {
            observer.warn(format!(
                "{path} is a copy, and its changes end with the task; mount its directory, or add :ro"
            ));
        }
        self.put_secrets().await?;
        self.mark_services_with_changed_files(observer).await?;
        Ok(self.client.create_extended_task(&as_task(&self.manifest)).await?)
    }

    /// Sends the task's output to the observer until the task ends. Deletes the task if it has succeeded.
    pub(crate) async fn follow(&self, service: &str, observer: &mut dyn Observer) -> Result<(), Error> {
        let client = self.client;
        let guid = self.guid();
        let mut poller = Poller::new(self.wait_max);
        let mut cursor = output::LogCursor::default();
        while poller.tick().await {
            let Some(task) = poller.read(client.task(guid)).await? else { continue };
            if deployed::has_ended(&task) {
                output::wait_for_last_line(client, guid).await;
            }
            let logs = client.task_logs(guid, cursor.begin_poll());
            let forward_new_lines = output::for_each(logs, |line| {
                if cursor.advance(line.at) {
                    observer.event(Event::TaskOutput { service: service.to_owned(), text: line.text });
                }
            });
            match poller.read(forward_new_lines).await {
                // The task has not started on a node.
                Err(error) if error.status() == Some(400) => {}
                result => _ = ignore_not_found(result)?,
            }
            if task.failed {
                return Err(Error::refused(
                    format!("{service} has failed: {}", task.failure_reason),
                    format!("capstan task logs {guid}"),
                ));
            } else if deployed::has_ended(&task) {
                return Ok(ignore_not_found(client.delete_task(guid).await)?);
            }
        }
        Err(Error::timed_out(format!("{guid} has not ended in time"), "raise the timeout"))
    }

    /// Starts the idle container, and returns the command to run in it. Call [`Self::remove`] whatever happens.
    pub async fn start(&mut self, observer: &mut dyn Observer) -> Result<Vec<String>, Error> {
        self.put_secrets().await?;
        let command = take_command(&mut self.manifest, self.client).await?;
        self.manifest.extras.image_volumes = self.manifest.extras.like_docker.then(|| self.anonymous.clone());
        let client = self.client;
        let guid = self.guid();
        let mut poller = Poller::new(self.wait_max);
        let no_origin = None;
        let (applied, _) = client.apply_extended_lrp(&self.manifest, ANY_VERSION, no_origin).await?;
        let version = applied.version;

        while poller.tick().await {
            let Some(deployment) = poller.read(client.deployment(guid, version)).await? else { continue };
            if let Some(text) = client.describe_failure(&deployment, guid, version).await {
                return Err(Error::refused(text, deployment.next_step(guid, version)));
            }
            let has_started = deployment.update.updated > 0;
            if has_started {
                if self.manifest.extras.one_off.is_some()
                    && let Some(line) = output::find_skipped_copy_warning(client, guid, version).await
                {
                    observer.warn(format!("{line}; only up does that"));
                } else {
                    self.mark_services_with_changed_files(observer).await?;
                }
                return Ok(command);
            }
            for record in deployment.records.iter().filter(|record| !record.placement_error.is_empty()) {
                observer.event(Event::Waiting(format!("{guid} finds no node: {}", record.placement_error)));
            }
        }
        Err(Error::timed_out(format!("{guid} has not started in time"), "capstan cell ls"))
    }

    /// Removes the container with its secrets and instance volumes. Fails and keeps the volume if the command has
    /// written to a copy of a local file, which no service sees.
    pub async fn remove(&mut self, observer: &mut dyn Observer) -> Result<(), Error> {
        let client = self.client;
        ignore_not_found(client.remove_lrp(self.guid()).await)?;
        for name in self.secrets.keys() {
            ignore_not_found(client.delete_secret(name).await)?;
        }
        self.survey.volumes = client.volumes().await?;
        let guid = self.guid();
        let inspector = Inspector { client, survey: &self.survey, wait_max: self.wait_max };
        let is_own = |name: &&String| instance::owner(name).is_some_and(|owner| owner.guid.as_str() == guid);
        for volume in self.survey.volumes.iter().map(|volume| &volume.name).filter(is_own) {
            down::until_gone(client, guid, self.wait_max, observer).await?;
            for path in data::writable_files(&self.manifest.extras) {
                let risk = Risk {
                    lrp: self.manifest.lrp.clone(),
                    part: VolumePart {
                        mount: data::instance_volume_mount(volume, path),
                        ..VolumePart::default()
                    },
                };
                if !inspector.can_compare(&risk) {
                    observer.warn(format!("{path} was a copy, and its changes end with the container"));
                } else if inspector.compare(&risk).await?.is_written {
                    let text = format!(
                        "the command has changed its own copy of {path}, which no service sees; the volume {volume} has it"
                    );
                    return Err(Error::refused(
                        text,
                        "mount the directory of that file, or first run capstan compose up for the service",
                    ));
                }
            }
            if let Err(error) = ignore_not_found(client.remove_volume(volume).await) {
                observer.warn(format!("the volume {volume} stays: {error}"));
            }
        }
        Ok(())
    }

    /// Marks the services that share a volume with this container, if the container copies different local files into
    /// it. The next `up` restarts the marked services.
    async fn mark_services_with_changed_files(&self, observer: &mut dyn Observer) -> Result<(), Error> {
        let own = data::parts(&self.manifest.lrp, &self.manifest.extras, &self.survey);
        let gets_other_files = |part: &VolumePart| own.iter().any(|own| own.changes_files_of(part));
        for DeployedLrp { lrp, extras, marker, .. } in &self.survey.lrps {
            let deployed = data::parts(lrp, extras, &self.survey);
            if let Some(part) = deployed.iter().find(|part| gets_other_files(part)) {
                observer.warn(format!(
                    "{} shares {}, and may see your local changes until the next up",
                    marker.service, part.mount.path
                ));
                deployed::edit_lrp(self.client, &lrp.process_guid, |marker, _| marker.has_other_files = true)
                    .await?;
            }
        }
        Ok(())
    }

    /// Stores the secrets of this run, and deletes those that earlier runs have abandoned.
    async fn put_secrets(&self) -> Result<(), Error> {
        if self.secrets.is_empty() {
            return Ok(());
        }
        for (name, value) in &self.secrets {
            self.client.put_secret_if_changed(name, value.clone()).await?;
        }
        let mut unused = self.client.secrets(ReadOptions::default()).await?.secrets;
        let prefix = secret_prefix(&self.manifest.lrp.domain) + OWN_SECRETS;
        unused.retain(|secret| secret.name.starts_with(&prefix) && secret.used_by.is_empty());
        // Ages count from the newest secret, so both times come from the cluster's clock.
        let Some(newest) = unused.iter().map(|secret| secret.changed_at).max() else { return Ok(()) };
        for secret in
            unused.iter().filter(|secret| between(secret.changed_at, newest) > Some(ABANDONED_AFTER))
        {
            ignore_not_found(self.client.delete_secret(&secret.name).await)?;
        }
        Ok(())
    }
}

/// Returns the manifest of the version that the service runs. During an update, that is still the old one.
async fn deployed_manifest(
    project: &str,
    service: &String,
    client: &Client,
) -> Result<Extended<LrpManifest>, Error> {
    let deployed = deployed::named(client, project, std::slice::from_ref(service)).await?.remove(0);
    let LrpVersions { update, versions, .. } =
        client.lrp_versions(&deployed.lrp.process_guid, DEFAULT_LIMIT).await?;
    let number = match update.good {
        Some(good) if update.instances > 0 => good,
        _ => update.version,
    };
    let version = versions
        .iter()
        .find(|candidate| candidate.version == number)
        .ok_or_else(|| deployed::no_service(project, service))?;
    Ok(version.extended())
}

/// Gives the container the data of its service, and keeps its local files from replacing any. Returns the paths of the
/// `anonymous` volumes, which it does not get.
pub(crate) fn share_data(
    manifest: &mut Extended<LrpManifest>,
    anonymous: &[String],
    survey: &Survey,
    observer: &mut dyn Observer,
) -> Vec<String> {
    let lrp = &mut manifest.base.lrp;
    let extras = &mut manifest.extras;
    let removed = lrp.volumes.extract_if(.., |mount| anonymous.contains(&mount.name));
    let anonymous_paths = Vec::from_iter(removed.map(|mount| mount.path));
    extras.paths.retain(|path, _| !anonymous_paths.contains(path));
    extras.image_volumes = None;

    // If the service has one instance volume, mount its copies of the writable files. The volume decides the cell.
    if let [volume] = survey.instance_volumes(&lrp.process_guid)[..]
        && let Some(deployed) = survey.lrp(&lrp.process_guid)
    {
        for path in data::writable_files(&deployed.extras) {
            if let Some(options) = extras.paths.get_mut(path).filter(|options| options.mount == "rw") {
                options.subpath = instance::subpath(path);
                options.mount = String::new();
                lrp.volumes.push(Mount {
                    name: volume.name.clone(),
                    path: path.to_owned(),
                    ..Mount::default()
                });
                lrp.selector = Default::default();
                lrp.everywhere = None;
            }
        }
    }

    let is_below_mount =
        |path: &&String| lrp.volumes.iter().any(|mount| path.starts_with(&format!("{}/", mount.path)));
    let is_mounted = |volume: &str| lrp.volumes.iter().any(|mount| mount.name == volume);
    let mut one_off = OneOff::default();
    one_off.unmounted = anonymous_paths.iter().filter(is_below_mount).cloned().collect();
    let mut copies = data::parts(lrp, extras, survey);
    copies.retain(|part| part.has_files() && is_mounted(&part.mount.volume));

    // A cell that supports one-off containers protects the data itself.
    let mounted_volume = survey.volumes.iter().find(|volume| is_mounted(&volume.name));
    let cell = mounted_volume.map_or(&lrp.cell, |volume| &volume.cell);
    if extras.like_docker && survey.runs_one_offs(cell) {
        let is_needed = !copies.is_empty() || !one_off.unmounted.is_empty();
        extras.one_off = is_needed.then_some(one_off);
        return anonymous_paths;
    }

    // On any other cell, drop the local files that would be copied into a volume that is in use.
    for VolumePart { mount, files, .. } in
        copies.iter().filter(|part| survey.used_volume(&part.mount.volume).is_some())
    {
        observer.note(format!(
            "{} has the deployed files; local changes need cluster version 6 and an upgraded node",
            mount.path
        ));
        lrp.files.retain(|file| !files.contains(file));
        let is_dropped_file = |path: &str| files.iter().any(|file| file.path == path);
        extras.paths.retain(|path, _| *path == mount.path || !is_dropped_file(path));
        extras.paths.entry(mount.path.clone()).and_modify(|options| options.image.clear());
    }
    anonymous_paths
}

impl RunOptions {
    /// Turns the manifest of a service into that of a one-off container: gives it a new guid, drops its routes and host
    /// names, and applies the options.
    fn make_one_off(&self, manifest: &mut Extended<LrpManifest>, suffix: &str) {
        manifest.own = OwnMembers::default();
        let lrp = &mut manifest.base.lrp;
        let extras = &mut manifest.extras;
        lrp.routes.clear();
        lrp.process_guid.push_str(suffix);
        lrp.annotation = Marker::one_off_annotation(format!("{}{suffix}", self.service));
        for network in lrp.network.iter_mut().chain(&mut extras.networks) {
            network.names.clear();
        }
        if let Some(selector) = lrp.everywhere.take() {
            lrp.selector = selector;
        }
        if !self.service_ports {
            lrp.ports = Vec::new();
            lrp.publish = Vec::new();
        }
        for (name, value) in self.env.iter().cloned() {
            lrp.env.retain(|variable| variable.name != name);
            lrp.env.push(EnvironmentVariable { name, value });
        }
        let container = lrp.container.get_or_insert_default();
        container.hostname.clear();
        container.user = self.user.as_ref().unwrap_or(&container.user).clone();
        container.dir = self.workdir.as_ref().unwrap_or(&container.dir).clone();
        if let Some(entrypoint) = &self.entrypoint {
            container.entrypoint = Some(entrypoint.clone());
            container.args = None;
        }
        if !self.command.is_empty() {
            container.args = Some(self.command.clone());
        }
    }
}

/// Returns the command that the container would run, and changes the manifest so that it runs only an idle init
/// process, which is healthy at once and stops at once.
async fn take_command(manifest: &mut Extended<LrpManifest>, client: &Client) -> Result<Vec<String>, Error> {
    let image = client.plan_extended_lrp(manifest, ANY_VERSION).await?.image;
    let init_with = |flag| Some([INIT, flag].map(str::to_owned).to_vec());
    // catatonit prints its version with -V, and only waits with -P.
    manifest.own.health = Some(Health { command: init_with("-V"), ..Health::default() });
    manifest.own.stop = Some(StopRules { after: Some("0s".to_owned()), within: Some("1s".to_owned()) });
    manifest.own.update.get_or_insert_default().healthy_for = Some("0s".to_owned());
    let container = manifest.lrp.container.get_or_insert_default();
    let command = match (container.entrypoint.take(), container.args.take(), image) {
        (Some(entrypoint), args, _) => [entrypoint, args.unwrap_or_default()].concat(),
        (None, args, Some(image)) => [image.entrypoint, args.unwrap_or(image.cmd)].concat(),
        (None, _, None) => {
            let text = "run can read the entrypoint of an image only from cluster version 5 on";
            return Err(Error::refused(text, "add --entrypoint or --detach"));
        }
    };
    container.init = true;
    container.entrypoint = init_with("-P");
    if command.is_empty() { Err(Error::NoCommand) } else { Ok(command) }
}
