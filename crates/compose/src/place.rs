//! Chooses the cells of a stack's volumes, and of its single services with fixed ports or data in host paths.
//!
//! Unless the file says otherwise they share one *home cell*, so that their address is stable. Nothing that
//! exists ever moves.

use std::{cmp::Reverse, collections::BTreeMap, path::Path};

use capstan_client::cluster::{CellState, CellStatus, MachineState, VolumeState};
use capstan_model::{
    ids::NodeId,
    processes::lrp::cell::{cell_id, resolve},
};

use crate::{
    convert::{Pin, Project, Service, VolumeKind},
    finding::{Findings, KeyLocation},
    survey::Survey,
};

const ENABLE_IMAGES: &str = "capstan cell ls; docs/guides/containers.md shows how to enable images on a node";

/// The cells chosen for the volumes and services of a stack.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// The cell of each volume of the stack.
    pub(crate) volumes: BTreeMap<String, String>,
    /// Those that do not exist yet.
    pub(crate) new_volumes: BTreeMap<String, String>,
}

impl Survey {
    fn node_by_name(&self, name: &str) -> Option<NodeId> {
        self.machines.iter().find(|machine| machine.name == name).map(|machine| NodeId(machine.id))
    }

    fn runs_images(&self, id: &str) -> bool {
        self.cells.iter().any(|cell| cell.cell_id == id && cell.runs_images())
    }

    /// The cell to which an earlier `up` has pinned a service.
    fn pin_of(&self, service: &Service) -> Option<&String> {
        self.lrp(service.guid()).map(|deployed| &deployed.lrp.cell).filter(|cell| self.runs_images(cell))
    }

    fn cell_of_first_instance(&self, guid: &str) -> Option<&String> {
        self.records.get(guid)?.first()?.cell_id.as_ref()
    }

    fn emptiest_cell(&self) -> Option<&String> {
        let open = self
            .cells
            .iter()
            .filter(|cell| cell.state == CellState::Open && cell.runs_images() && !cell.reserved);
        let free_mb = |cell: &CellStatus| cell.capacity.memory_mb.saturating_sub(cell.used.memory_mb);
        open.min_by_key(|cell| (Reverse(free_mb(cell)), cell.instances)).map(|cell| &cell.cell_id)
    }
}

impl Placement {
    pub(crate) fn cell_of<'a>(&'a self, service: &'a Service) -> Option<&'a String> {
        let pinned = &service.manifest.lrp.cell;
        if !pinned.is_empty() {
            return Some(pinned);
        }
        service.volumes().find_map(|name| self.volumes.get(name))
    }

    /// Puts each new volume on the cell of a service that mounts it. That may decide the cell of further services.
    fn follow_services(&mut self, services: &[Service]) {
        loop {
            let next = services.iter().find_map(|service| {
                let volume = service.volumes().find(|name| !self.volumes.contains_key(*name))?;
                Some((volume.clone(), self.cell_of(service)?.clone()))
            });
            let Some((volume, cell)) = next else { return };
            self.add(volume, cell);
        }
    }

    /// Handles the services that have no cell yet, but exactly one per-instance volume: places their first named volume
    /// on the cell of that per-instance volume.
    fn follow_instance_volumes(&mut self, services: &[Service], survey: &Survey) {
        for service in services {
            if self.cell_of(service).is_none()
                && let Some(volume) = service.volumes().next()
                && let [instance_volume] = survey.instance_volumes(service.guid())[..]
            {
                self.add(volume.clone(), instance_volume.cell.clone());
                self.follow_services(services);
            }
        }
    }

    fn has_all(&self, project: &Project) -> bool {
        project.volumes.keys().all(|name| self.volumes.contains_key(name))
    }

    fn add(&mut self, volume: String, cell: String) {
        self.volumes.insert(volume.clone(), cell.clone());
        self.new_volumes.insert(volume, cell);
    }
}

/// Chooses a cell for each volume, and pins the services that have fixed ports or data in host paths by setting `cell`
/// in their manifests. Reports pins that cannot work.
pub(crate) fn place(project: &mut Project, survey: &Survey, findings: &Findings) -> Placement {
    // Replace node names with cell ids.
    let cells = project.services.iter_mut().map(|service| &mut service.manifest.lrp.cell);
    for cell in cells.chain(project.home.as_mut().map(|(cell, _)| cell)) {
        if let Some(node) = resolve(cell, |name| survey.node_by_name(name)) {
            *cell = cell_id(node);
        }
    }

    let mut placement = existing_volumes(project, survey, findings);
    placement.follow_services(&project.services);
    // The first named volume of a service must not take it away from the data in its image's `VOLUME`.
    if project.home.is_none() {
        placement.follow_instance_volumes(&project.services, survey);
    }
    let Some(home) = home_cell(project, &placement, survey) else {
        // A stored release needs no home cell, because its manifests are pinned already.
        let is_stored = project.services.iter().all(|service| service.stored_marker.is_some());
        if is_stored && placement.has_all(project) {
            return placement;
        }
        let file = project.services.first().map_or("", |service| &*service.at.file);
        findings.add(KeyLocation::of_file(file, 0).error("no open node runs images", ENABLE_IMAGES));
        return placement;
    };
    for name in project.volumes.keys() {
        if !placement.volumes.contains_key(name) {
            placement.add(name.clone(), home.clone());
        }
    }

    let writable_mounts =
        project.services.iter().flat_map(Service::host_paths).filter(|mount| !mount.read_only);
    let written_paths: Vec<String> = writable_mounts.map(|mount| mount.host.clone()).collect();
    let configured_home = project.home.as_ref().map(|(cell, _)| cell);
    for service in &mut project.services {
        if let Some(cell) = implied_cell(service, &written_paths, configured_home, &home, survey) {
            service.manifest.lrp.cell = cell;
        }
        check_volume_cells(service, &placement, survey, findings);
    }
    for service in project.services.iter().filter(|service| service.pin != Pin::Unset) {
        check_pin(&service.manifest.lrp.cell, &service.at, &placement, survey, findings);
    }
    if let Some((cell, at)) = &project.home {
        check_pin(cell, at, &placement, survey, findings);
    }
    placement
}

/// Chooses the stack's home cell: the one that the compose file names, or else the known cell of a service that the
/// file does not pin, or else the emptiest cell.
fn home_cell(project: &Project, placement: &Placement, survey: &Survey) -> Option<String> {
    if let Some((chosen, _)) = &project.home {
        return Some(chosen.clone());
    }
    for service in project.services.iter().filter(|service| service.pin == Pin::Unset) {
        if let Some(earlier) = placement.cell_of(service).or_else(|| survey.pin_of(service)) {
            return Some(earlier.clone());
        }
    }
    survey.emptiest_cell().cloned()
}

/// The cell to which host paths or fixed ports pin a single service. `written` has the host paths that the stack
/// writes to, and `chosen` is the home cell if the file names it.
fn implied_cell(
    service: &Service,
    written: &[String],
    chosen: Option<&String>,
    home: &String,
    survey: &Survey,
) -> Option<String> {
    let is_unconstrained_single = service.pin == Pin::Unset
        && !service.has_replicas()
        && service.volumes().next().is_none()
        && service.manifest.lrp.selector.is_empty();
    if !is_unconstrained_single {
        return None;
    }
    let like_docker = service.manifest.extras.like_docker;
    let deployed = survey.lrp(service.guid());
    // A new service of another file, such as a backup, has to see the data of a deployed one.
    if like_docker
        && deployed.is_none()
        && let Some(cell) = cell_of_writer(service, survey)
    {
        return Some(cell.clone());
    }

    let home = survey.instance_volumes(service.guid()).first().map_or(home, |volume| &volume.cell);
    let is_written = |path: &str| written.iter().any(|other| overlap(path, other));
    let has_data = like_docker && service.host_paths().any(|mount| is_written(&mount.host));
    // A service with data in host paths stays on the cell that has the data.
    if has_data {
        let mut old_mounts = deployed.iter().flat_map(|old| &old.lrp.volumes);
        let had_data = old_mounts.any(|mount| !mount.host.is_empty() && is_written(&mount.host));
        let data_cell = if had_data { survey.cell_of_first_instance(service.guid()) } else { None };
        return Some(survey.pin_of(service).or(data_cell).unwrap_or(home).clone());
    }

    // Otherwise only fixed ports pin it.
    if service.manifest.lrp.publish.is_empty() {
        return None;
    }
    Some(chosen.or_else(|| survey.pin_of(service)).unwrap_or(home).clone())
}

/// The cell of the first deployed single instance that writes to a host path of this service.
fn cell_of_writer<'a>(service: &Service, survey: &'a Survey) -> Option<&'a String> {
    let is_shared = |path: &str| service.host_paths().any(|mount| overlap(&mount.host, path));
    for deployed in survey.lrps.iter().filter(|deployed| deployed.lrp.instances == 1) {
        let mut written =
            deployed.lrp.volumes.iter().filter(|mount| !mount.read_only && !mount.host.is_empty());
        if written.any(|mount| is_shared(&mount.host)) {
            return survey.cell_of_first_instance(&deployed.lrp.process_guid);
        }
    }
    None
}

/// Reports a service whose volumes are not all on its cell.
fn check_volume_cells(service: &Service, placement: &Placement, survey: &Survey, findings: &Findings) {
    let Some(cell) = placement.cell_of(service) else { return };
    let mut volume_cells = service.volumes().filter_map(|name| placement.volumes.get_key_value(name));
    if let Some((volume, other)) = volume_cells.find(|(_, other)| *other != cell) {
        let cell = survey.machine_name(cell);
        let other = survey.machine_name(other);
        let text = format!("must run on {cell}, but its volume {volume} is on {other}");
        findings.add(service.at.error(text, "change x-capstan.node, or see capstan volume move --help"));
    }
}

/// Reports a pin to a cell that runs no images now. If its node is only down, already has part of the stack and gets no
/// new volume, that is a note and not an error.
fn check_pin(cell: &str, at: &KeyLocation, placement: &Placement, survey: &Survey, findings: &Findings) {
    if cell.is_empty() || survey.runs_images(cell) {
        return;
    }
    let name = survey.machine_name(cell);
    let has_cell = survey.cells.iter().any(|status| status.cell_id == cell);
    let finding = match survey.machine(cell).map(|machine| machine.state) {
        None => at.error(format!("there is no machine {name}"), "capstan node ls lists the names"),
        Some(MachineState::Lost | MachineState::Draining) if !has_cell => {
            let is_in_use = placement.volumes.values().any(|home| home == cell)
                || survey.lrps.iter().any(|deployed| deployed.lrp.cell == cell);
            let gets_new_volume = placement.new_volumes.values().any(|home| home == cell);
            if is_in_use && !gets_new_volume {
                at.note(format!("node {name} is not running; its services wait for it"))
            } else {
                let text = format!("node {name} is not running, so it takes nothing new");
                at.error(text, "start it, or choose another machine")
            }
        }
        Some(_) => at.error(format!("{name} is not a node that runs images"), ENABLE_IMAGES),
    };
    findings.add(finding);
}

fn overlap(path: &str, other: &str) -> bool {
    Path::new(path).starts_with(other) || Path::new(other).starts_with(path)
}

/// Starts a placement with the cells of the volumes that exist. Reports those that are lost, being deleted, or external
/// and missing.
fn existing_volumes(project: &Project, survey: &Survey, findings: &Findings) -> Placement {
    let mut placement = Placement::default();
    for (name, volume) in &project.volumes {
        let existing = survey.volumes.iter().find(|existing| existing.name == *name);
        let (text, next) = match existing.map(|existing| (existing.state, &existing.cell)) {
            None if volume.kind == VolumeKind::External => (
                "is external, but does not exist".to_owned(),
                format!("capstan volume create {name} --node NODE"),
            ),
            None => continue,
            Some((VolumeState::Removing, cell)) => (
                format!("is being deleted by {}", survey.machine_name(cell)),
                "wait until capstan volume ls no longer lists it".to_owned(),
            ),
            Some((VolumeState::Lost, cell)) => (
                format!("was lost with {cell}"),
                format!(
                    "capstan volume move {name} --node NODE, if NODE has the data; otherwise add --empty, and restore a backup"
                ),
            ),
            Some((_, cell)) => {
                if project.home.as_ref().is_some_and(|(home, _)| home != cell) {
                    findings.add(
                        volume.at.note(format!("the volume {name} stays on {}", survey.machine_name(cell))),
                    );
                }
                placement.volumes.insert(name.clone(), cell.clone());
                continue;
            }
        };
        findings.add(volume.at.error(format!("the volume {name} {text}"), next));
    }
    placement
}
