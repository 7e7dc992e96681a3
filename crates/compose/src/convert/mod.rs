//! Turns the merged files of a stack into manifests. It contacts neither a cluster nor a registry.
//!
//! Each mapping is read by a `match` over its keys, whose last arm is an error. So no key is dropped silently.

mod backup;
mod build;
mod deploy;
mod egress;
mod hosts;
mod mounts;
mod networks;
mod order;
mod port_entries;
mod resources;
mod service;
mod values;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use capstan_client::cluster::{ComposeVolumeKind as VolumeKind, StartCondition};
use capstan_client::{
    Extended, Extras, Mount, Network,
    cluster::{BackupPolicy, LrpManifest, OwnMembers},
    receptor::{DesiredLrpCreate, TaskCreate},
};
use capstan_model::{
    processes::{
        compose::guid_of,
        lrp::{self, network::NAMES_MAX, publish::Publish, validate::MANIFEST_BYTES_MAX},
        task,
    },
    secrets::SECRET_BYTES_MAX,
};

use self::order::Dependency;
pub use self::values::split_words;
pub(crate) use self::{build::Build, mounts::LocalEntry};
use super::{
    finding::{Finding, KeyLocation, KeyResult},
    load::{Document, Loader, Node},
};
use crate::{Error, deployed::Marker};

/// Each service has at least two names in its network: its own, and its guid.
pub(crate) const SERVICES_MAX: usize = NAMES_MAX / 2;

/// A stack, converted to manifests.
#[derive(Debug, Default)]
pub(crate) struct Project {
    pub(crate) name: String,
    /// Of the checkout; may be empty.
    pub(crate) commit: String,
    /// Each comes after its dependencies.
    pub(crate) services: Vec<Service>,
    /// The services whose profiles are not active.
    pub(crate) inactive: BTreeSet<String>,
    /// The volumes and secrets that the services use, by their names in the cluster.
    pub(crate) volumes: BTreeMap<String, Volume>,
    pub(crate) secrets: BTreeMap<String, Secret>,
    /// `x-capstan.cell` at the top level.
    pub(crate) home: Option<(String, KeyLocation)>,
}

/// A service of a stack, converted to the manifest of an LRP or a task.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) at: KeyLocation,
    /// For a task, only the fields that [`Self::task`] takes count.
    pub(crate) manifest: Extended<LrpManifest>,
    /// Whether an error has left something out of the manifest.
    pub(crate) has_errors: bool,
    /// Whether another service waits for its completion.
    pub(crate) is_task: bool,
    pub(crate) dependencies: Vec<Dependency>,
    pub(crate) pin: Pin,
    pub(crate) profiles: Vec<String>,
    /// The build of its image, which may be that of another service.
    pub(crate) build: Option<Build>,
    /// The local files that do not fit into the manifest, by path in the container.
    pub(crate) packed: BTreeMap<String, Vec<LocalEntry>>,
    /// Set if the manifest comes from a release instead of a file.
    pub(crate) stored_marker: Option<Marker>,
}

/// The constraint that pins a service to one machine (cell): its `x-capstan.cell`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pin {
    Unset,
    Any,
    Cell(String),
}

/// A volume that a compose stack needs.
#[derive(Debug, Clone)]
pub(crate) struct Volume {
    /// The declaration or the directory that it stands for.
    pub(crate) source: String,
    pub(crate) kind: VolumeKind,
    pub(crate) at: KeyLocation,
    /// `None` if the file has no say: the volume is external, or comes from a release.
    pub(crate) backup: Option<BackupPolicy>,
}

/// A secret that a compose stack uses.
#[derive(Debug)]
pub(crate) struct Secret {
    /// `None` for an external secret.
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) at: KeyLocation,
}

struct Converter<'a> {
    loader: &'a Loader<'a>,
    name: &'a str,
    root: &'a Node,
    /// The paths of cells that services may mount.
    directories: Vec<String>,
    /// Whether the manifests must be those of 0.3.0, without [`Extras`].
    is_classic: bool,
}

/// The start of the names of the secrets that a stack sets. It keeps them apart from those that people set.
pub(crate) fn secret_prefix(project: &str) -> String {
    format!("compose/{project}/")
}

/// Converts the merged files into a stack. The result is complete only if the findings have no error.
pub(crate) fn project(loader: &Loader<'_>, document: &Document, is_classic: bool) -> Project {
    let Document { name, profiles, root } = document;
    let mut project = Project { name: name.clone(), ..Project::default() };
    let mut converter = Converter { loader, name, root, directories: Vec::new(), is_classic };
    converter.directories = converter.top_level(&mut project);

    let service_nodes = converter.entries_of(root, "services");
    if !(1..=SERVICES_MAX).contains(&service_nodes.len()) {
        let text = format!("a stack has 1 to {SERVICES_MAX} services, but this has {}", service_nodes.len());
        converter
            .add(root.entry("services").unwrap_or(root).at.error(text, "list them under the key services"));
        return project;
    }

    let (active, inactive): (Vec<&Node>, Vec<&Node>) =
        service_nodes.iter().partition(|node| converter.is_active(node, profiles));
    project.inactive = inactive.iter().map(|node| node.name.clone()).collect();
    let services = converter.services(&active, &mut project);
    project.services = converter.in_order(services);

    let host_names: BTreeSet<&str> =
        project.services.iter().filter(|service| !service.is_task).flat_map(Service::names).collect();
    if host_names.len() > NAMES_MAX {
        let text = format!(
            "the services have {} host names, but a network has at most {NAMES_MAX}",
            host_names.len()
        );
        converter.add(root.at.error(text, "remove aliases, or split the stack"));
    }
    converter.check_volume_names(&project);
    for secret in project.secrets.values() {
        if secret.value.as_ref().is_some_and(|value| !(1..=SECRET_BYTES_MAX).contains(&value.len())) {
            converter.add(secret.at.error("a secret must have 1 byte to 64 KiB", "correct its value"));
        }
    }
    project
}

impl<'a> Converter<'a> {
    /// Reads the top-level keys. Returns the host paths that services may bind-mount from their cell.
    fn top_level(&self, project: &mut Project) -> Vec<String> {
        let mut directories = mounts::TIME_ZONE_PATHS.map(str::to_owned).to_vec();
        let read = self.read_fields(self.root, |key, field| match key {
            "name" | "services" => Ok(()),
            "volumes" | "networks" | "secrets" | "configs" => field.entries().map(drop),
            "version" => Err(field.at.note("is obsolete, and has no effect")),
            "x-capstan" => self.stack_extension(field, project, &mut directories),
            _ => Err(unsupported(field)),
        });
        self.loader.findings.ok_or_record(read);
        directories
    }

    /// Reads the `x-capstan` at the top level.
    fn stack_extension(
        &self,
        extension: &Node,
        project: &mut Project,
        directories: &mut Vec<String>,
    ) -> KeyResult {
        check_one_pin(extension)?;
        self.read_fields(extension, |key, field| {
            match key {
                "node" | "cell" => project.home = Some((field.string()?, field.at.clone())),
                "folders" if field.strings()?.iter().all(|path| path.starts_with('/')) => {
                    directories.extend(field.strings()?);
                }
                "folders" => return Err(field.must_be("a list of absolute paths")),
                _ => return Err(unsupported(field)),
            }
            Ok(())
        })
    }

    /// Converts the active services `nodes`, and adds their volumes and secrets to `project`. It records each error as
    /// a finding, and continues.
    fn services(&self, nodes: &[&'a Node], project: &mut Project) -> Vec<Service> {
        // Inactive services count too, so that the profiles cannot change a network's name. 0.3.0 left them out.
        let all_services = self.entries_of(self.root, "services").iter();
        let counted = all_services.filter(|node| !self.is_classic || !project.inactive.contains(&node.name));
        let has_one_network = self.has_one_network(counted);
        let dependencies: Vec<_> = nodes.iter().map(|node| self.dependencies(node, nodes)).collect();
        let task_names: BTreeSet<_> = dependencies
            .iter()
            .flatten()
            .filter(|dep| dep.condition == StartCondition::Completed)
            .map(|dep| dep.service.clone())
            .collect();
        let mounts: Vec<_> = nodes.iter().map(|node| self.mount_items(node)).collect();
        let local_volumes = self.assign_local_volumes(&mounts);

        let mut services: Vec<Service> = Vec::new();
        for ((node, dependencies), mounts) in nodes.iter().zip(dependencies).zip(&mounts) {
            let errors_before = self.loader.findings.errors.get();
            let mut service = self.new_service(node, task_names.contains(&node.name), dependencies);
            self.loader.findings.ok_or_record(self.read_service(node, &mut service));
            for item in mounts {
                self.loader.findings.ok_or_record(self.mount(item, &local_volumes, &mut service, project));
            }
            self.loader.findings.ok_or_record(self.networks(node, has_one_network, &mut service));
            // Save the ports of the key `ports` before the routes add theirs.
            let listed_ports = service.manifest.lrp.ports.clone();
            self.loader.findings.ok_or_record(self.hosts(node, &services, &mut service));
            self.loader.findings.ok_or_record(self.tcp_routes(node, &services, &mut service));
            self.loader.findings.ok_or_record(self.egress(node, &mut service));
            service.mark_routed_ports_open(&listed_ports);
            self.secrets(node, &mut service, project);
            self.configs(node, &mut service);

            // A file that is mounted into a mounted directory comes later, and replaces the one there.
            let files = service.manifest.lrp.files.drain(..).map(|file| (file.path.clone(), file));
            service.manifest.lrp.files = files.collect::<BTreeMap<_, _>>().into_values().collect();
            if let Pin::Cell(cell) = &service.pin {
                service.manifest.lrp.cell.clone_from(cell);
            }
            if self.is_classic {
                // A manifest of 0.3.0 has no extra fields.
                service.manifest.extras = Extras::default();
                if service.host_paths().any(|mount| !mount.read_only) {
                    service.manifest.own.update.get_or_insert_default().order = Some("stop-first".to_owned());
                }
            } else if service.manifest.lrp.network.is_none() {
                // An error has left it without a network. Join the default one, so `check` does not report that too.
                service.join(self.name, &[]);
            }

            self.loader.findings.ok_or_record(self.update_keys(node, &mut service));
            service.has_errors = self.loader.findings.errors.get() > errors_before;
            self.loader.findings.ok_or_record(service.check(&services));
            services.push(service);
        }
        build::share_by_tag(&mut services);
        services
    }

    /// Creates a service with the defaults that its keys then override: one instance, restarts on failure, and the
    /// stack's network.
    fn new_service(&self, node: &Node, is_task: bool, dependencies: Vec<Dependency>) -> Service {
        let lrp = DesiredLrpCreate {
            process_guid: guid_of(self.name, &node.name),
            domain: self.name.to_owned(),
            network: Some(Network { name: self.name.to_owned(), names: Vec::new() }),
            restart: "on-failure".to_owned(),
            ..DesiredLrpCreate::default()
        };
        let manifest = LrpManifest { lrp, own: OwnMembers { instances: Some(1), ..OwnMembers::default() } };
        let mut manifest = Extended::from(manifest);
        manifest.extras.like_docker = true;
        "dnsrr".clone_into(&mut manifest.extras.endpoint_mode);
        let name = node.name.clone();
        let at = node.at.clone();
        let profiles = node.get("profiles").and_then(|field| field.strings().ok()).unwrap_or_default();
        let mut service = Service {
            name,
            at,
            manifest,
            has_errors: false,
            is_task,
            dependencies,
            pin: Pin::Unset,
            profiles,
            build: None,
            packed: BTreeMap::new(),
            stored_marker: None,
        };
        service.add_name(&node.name);
        service
    }

    fn add(&self, finding: Finding) {
        self.loader.findings.add(finding);
    }

    /// Calls `read` for each node. An error is recorded as a finding, and does not stop the loop.
    fn read_each<'n>(
        &self,
        nodes: impl IntoIterator<Item = &'n Node>,
        mut read: impl FnMut(&'n Node) -> KeyResult,
    ) {
        for node in nodes {
            self.loader.findings.ok_or_record(read(node));
        }
    }

    /// Calls `read` for each key of a mapping, and records its errors as findings. Skips null values, and the `x-*`
    /// keys that the Compose specification reserves for other tools.
    fn read_fields<'n>(
        &self,
        node: &'n Node,
        mut read: impl FnMut(&'n str, &'n Node) -> KeyResult,
    ) -> KeyResult {
        for field in node.entries()? {
            let is_for_other_tool = field.name.starts_with("x-") && field.name != "x-capstan";
            if !field.is_null() && !is_for_other_tool {
                self.loader.findings.ok_or_record(read(&field.name, field));
            }
        }
        Ok(())
    }

    /// Reports each key of `node` that is not in `keys` as unsupported.
    fn reject_other_keys(&self, node: &Node, keys: &[&str]) -> KeyResult {
        self.read_fields(
            node,
            |key, field| if keys.contains(&key) { Ok(()) } else { Err(unsupported(field)) },
        )
    }

    fn items_of<'n>(&self, node: &'n Node, key: &str) -> &'n [Node] {
        node.get(key).and_then(|list| self.loader.findings.ok_or_record(list.items())).unwrap_or_default()
    }

    fn entries_of<'n>(&self, node: &'n Node, key: &str) -> &'n [Node] {
        node.get(key)
            .and_then(|mapping| self.loader.findings.ok_or_record(mapping.entries()))
            .unwrap_or_default()
    }
}

impl Project {
    pub(crate) fn service(&self, name: &str) -> Result<&Service, Error> {
        self.services.iter().find(|service| service.name == name).ok_or_else(|| {
            let text = format!("{} has no service {name}", self.name);
            Error::refused(text, "capstan compose config --services")
        })
    }
}

impl Service {
    /// Rebuilds a service from the marker and manifest that an earlier release has stored. The service stays pinned to
    /// the cell in that manifest, if it names one.
    pub(crate) fn of_stored(marker: Marker, manifest: Extended<LrpManifest>, at: KeyLocation) -> Self {
        let cell = manifest.lrp.cell.clone();
        Self {
            name: marker.service.clone(),
            manifest,
            has_errors: false,
            is_task: false,
            dependencies: Dependency::all_of(&marker, &at),
            at,
            pin: if cell.is_empty() { Pin::Any } else { Pin::Cell(cell) },
            profiles: Vec::new(),
            build: None,
            packed: BTreeMap::new(),
            stored_marker: Some(marker),
        }
    }

    pub(crate) fn guid(&self) -> &str {
        &self.manifest.lrp.process_guid
    }

    /// The names of its volumes.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &String> {
        self.manifest.lrp.volumes.iter().map(|mount| &mount.name).filter(|name| !name.is_empty())
    }

    pub(crate) fn host_paths(&self) -> impl Iterator<Item = &Mount> {
        host_paths(&self.manifest.lrp)
    }

    pub(crate) fn has_replicas(&self) -> bool {
        self.manifest.own.instances > Some(1) || self.manifest.lrp.everywhere.is_some()
    }

    pub(crate) fn task(&self) -> Extended<TaskCreate> {
        as_task(&self.manifest)
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let names = self.networks().flat_map(|network| &network.names);
        names.map(String::as_str).chain([self.guid()])
    }

    /// Adds a host name for the service in its first network. Tasks get no host names.
    fn add_name(&mut self, name: &str) {
        if !self.is_task
            && let Some(network) = &mut self.manifest.lrp.network
        {
            service::push_new(&mut network.names, name.to_lowercase());
        }
    }

    /// Validates the service as the cluster will, so that a deployment is not rejected halfway.
    fn check(&self, earlier: &[Self]) -> KeyResult {
        let at = &self.at;
        if let Some(other) = earlier.iter().find(|other| other.guid() == self.guid()) {
            return Err(
                at.error(format!("{} also gets the name {}", other.name, self.guid()), "rename one of them")
            );
        }
        if self.is_task && self.manifest.own.instances != Some(1) {
            let next = if self.manifest.lrp.everywhere.is_some() { "remove mode" } else { "remove replicas" };
            return Err(at.error("a service that runs to completion runs once", next));
        }
        self.check_volume_placement()?;
        self.check_ports(earlier)?;
        self.check_manifest()
    }

    /// Fails if a service with a volume has replicas or constraints: it must be one instance on the volume's cell.
    fn check_volume_placement(&self) -> KeyResult {
        let Some(volume) = self.volumes().next() else { return Ok(()) };
        if !self.manifest.lrp.selector.is_empty() {
            let text = format!("mounts the volume {volume}, so it runs on the volume's node");
            return Err(self.at.error(text, "replace placement.constraints by x-capstan.node"));
        }
        if self.has_replicas() || self.pin == Pin::Any {
            let text = format!("mounts the volume {volume}, so it has one instance, on the volume's node");
            let next = if self.has_replicas() { "run one replica" } else { "remove x-capstan.node" };
            return Err(self.at.error(text, format!("{next}, or remove the volume")));
        }
        Ok(())
    }

    /// Fails if this service and one of the `earlier` services run on the same cell, and publish the same fixed host
    /// port.
    fn check_ports(&self, earlier: &[Self]) -> KeyResult {
        let has_one_cell = |service: &Self| {
            !service.has_replicas() && service.pin != Pin::Any && service.manifest.lrp.selector.is_empty()
        };
        if !has_one_cell(self) {
            return Ok(());
        }
        let own_ports = Vec::from_iter(fixed_ports(&self.manifest.lrp));
        // Services with other pins may run on other cells.
        for other in earlier.iter().filter(|other| has_one_cell(other) && other.pin == self.pin) {
            for port in fixed_ports(&other.manifest.lrp) {
                if own_ports.iter().any(|own| own.collides_with(&port)) {
                    let text = format!("{} has the host port {} too", other.name, port.host_side());
                    let next = "change the port, or choose another node with x-capstan.node";
                    return Err(self.at.error(text, next));
                }
            }
        }
        Ok(())
    }

    /// Checks the size of the manifest, and runs the cluster's own validation on it, as a task or as an LRP.
    fn check_manifest(&self) -> KeyResult {
        let at = &self.at;
        if serde_json::to_vec(&self.manifest).map_or(0, |json| json.len()) > MANIFEST_BYTES_MAX {
            let text = "its variables and files do not fit into the 256 KiB of a manifest";
            return Err(at.error(text, "put large files into the image"));
        }

        let mut task = self.task();
        let mut manifest = self.manifest.clone();
        let cell = if self.is_task { &mut task.cell } else { &mut manifest.lrp.cell };
        // Only the cluster knows the names of its machines, so validate with a placeholder.
        lrp::cell::assume_known(cell);
        // An image that is still to be built has no digest, so validate its tag instead.
        if let Some(build) = &self.build {
            task.rootfs = build.tag.rootfs();
            manifest.lrp.rootfs = build.tag.rootfs();
        }

        // Without an image, skip the validation: `read_service` has reported that error already.
        if self.manifest.lrp.rootfs.is_empty() {
            return Ok(());
        }
        let faults = if self.is_task {
            task::validate::extended_task(&task, &task.extras).err()
        } else {
            lrp::validate::extended_manifest(&manifest, &manifest.extras).err()
        };
        faults.map_or(Ok(()), |faults| {
            Err(at.error(format!("in its manifest, {faults}"), "correct the service"))
        })
    }
}

/// Converts the manifest of an LRP to a task. It drops the fields that only an LRP can have.
pub(crate) fn as_task(manifest: &Extended<LrpManifest>) -> Extended<TaskCreate> {
    let lrp = manifest.lrp.clone();
    let mut extras = manifest.extras.clone();
    extras.image_volumes = None;
    extras.max_restarts = None;
    extras.endpoint_mode = String::new();
    let task = TaskCreate {
        task_guid: lrp.process_guid,
        domain: lrp.domain,
        annotation: lrp.annotation,
        rootfs: lrp.rootfs,
        env: lrp.env,
        secret_files: lrp.secret_files,
        memory_mb: lrp.memory_mb,
        container: lrp.container,
        network: lrp.network,
        volumes: lrp.volumes,
        files: lrp.files,
        cell: lrp.cell,
        selector: lrp.selector,
        ..TaskCreate::default()
    };
    Extended::new(task, extras)
}

/// The mounts of paths that differ from cell to cell.
pub(crate) fn host_paths(lrp: &DesiredLrpCreate) -> impl Iterator<Item = &Mount> {
    let host_mounts = lrp.volumes.iter().filter(|mount| !mount.host.is_empty());
    host_mounts.filter(|mount| !mounts::TIME_ZONE_PATHS.iter().any(|path| mount.host.starts_with(path)))
}

/// The fixed host ports that an LRP publishes.
pub(crate) fn fixed_ports(lrp: &DesiredLrpCreate) -> impl Iterator<Item = Publish> {
    lrp.publish.iter().filter_map(|port| port.parse().ok())
}

fn no_effect(node: &Node) -> Finding {
    node.at.note("has no effect")
}

fn needs_version_5(node: &Node) -> Finding {
    node.at.error("needs cluster version 5", "upgrade all servers, and run capstan cluster finalize")
}

/// Returns a note instead of an error, for a key that needs cluster version 5 but that 0.3.0 accepted.
fn no_effect_before_version_5(node: &Node) -> Finding {
    node.at.note("has no effect before cluster version 5")
}

/// Fails if both `node` and `cell` are set. `cell` is the older spelling of `node`. Merged files can have both, and
/// then neither may silently win.
fn check_one_pin(extension: &Node) -> KeyResult {
    match (extension.get("node"), extension.get("cell")) {
        (Some(_), Some(cell)) => {
            Err(cell.at.error("is another name for node, which is set too", "remove one of them"))
        }
        _ => Ok(()),
    }
}

fn unsupported(node: &Node) -> Finding {
    unsupported_with(node, "")
}

fn unsupported_with(node: &Node, suggestion: &str) -> Finding {
    node.at.error(
        format!("Capstan does not support this{suggestion}"),
        "remove it; docs/reference/compose.md lists the keys",
    )
}
