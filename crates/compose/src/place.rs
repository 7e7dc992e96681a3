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
    fn named(&self, name: &str) -> Option<NodeId> {
        self.machines.iter().find(|machine| machine.name == name).map(|machine| NodeId(machine.id))
    }

    fn runs_images(&self, id: &str) -> bool {
        self.cells.iter().any(|cell| cell.cell_id == id && cell.runs_images())
    }

    /// The cell to which an earlier `up` has pinned a service.
    fn pin_of(&self, service: &Service) -> Option<&String> {
        self.lrp(service.guid()).map(|deployed| &deployed.lrp.cell).filter(|cell| self.runs_images(cell))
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
        let pinned = Some(&service.manifest.lrp.cell).filter(|cell| !cell.is_empty());
        pinned.or_else(|| service.volumes().find_map(|name| self.volumes.get(name)))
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

    fn has_all(&self, project: &Project) -> bool {
        project.volumes.keys().all(|name| self.volumes.contains_key(name))
    }

    fn add(&mut self, volume: String, cell: String) {
        self.volumes.insert(volume.clone(), cell.clone());
        self.new_volumes.insert(volume, cell);
    }
}

/// Sets `cell` in the manifests of the services that only their fixed ports or host paths pin.
pub(crate) fn place(project: &mut Project, survey: &Survey, findings: &Findings) -> Placement {
    let cells = project.services.iter_mut().map(|service| &mut service.manifest.lrp.cell);
    for cell in cells.chain(project.home.as_mut().map(|(cell, _)| cell)) {
        if let Some(node) = resolve(cell, |name| survey.named(name)) {
            *cell = cell_id(node);
        }
    }
    let mut placement = existing_volumes(project, survey, findings);
    placement.follow_services(&project.services);
    // The first named volume of a service must not take it away from the data in its image's `VOLUME`.
    for service in project.services.iter().filter(|_| project.home.is_none()) {
        if let (None, Some(volume), [own]) =
            (placement.cell_of(service), service.volumes().next(), &survey.own_volumes(service.guid())[..])
        {
            placement.add(volume.clone(), own.cell.clone());
            placement.follow_services(&project.services);
        }
    }
    let unpinned = || project.services.iter().filter(|service| service.pin == Pin::Unset);
    let chosen = project.home.as_ref().map(|(cell, _)| cell);
    let earlier =
        unpinned().find_map(|service| placement.cell_of(service).or_else(|| survey.pin_of(service)));
    let home = chosen.or(earlier).or_else(|| survey.emptiest_cell()).cloned();
    let Some(home) = home else {
        // The manifests of a stored release have their cells.
        if project.services.iter().all(|service| service.stored_marker.is_some())
            && placement.has_all(project)
        {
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
    let written = project.services.iter().flat_map(Service::host_paths).filter(|mount| !mount.read_only);
    let written: Vec<String> = written.map(|mount| mount.host.clone()).collect();
    let is_written = |path: &str| written.iter().any(|other| overlap(path, other));
    for service in &mut project.services {
        let is_single = service.pin == Pin::Unset
            && !service.has_replicas()
            && service.volumes().next().is_none()
            && service.manifest.lrp.selector.is_empty();
        let has_data =
            service.manifest.extras.like_docker && service.host_paths().any(|mount| is_written(&mount.host));
        let home = survey.own_volumes(service.guid()).first().map_or(&home, |own| &own.cell);
        // A new service of another file, such as a backup, has to see the data of a deployed one.
        let writer = survey.lrps.iter().filter(|_| survey.lrp(service.guid()).is_none()).find(|it| {
            let mut paths = it.lrp.volumes.iter().filter(|mount| !mount.read_only && !mount.host.is_empty());
            it.lrp.instances == 1
                && paths.any(|other| service.host_paths().any(|own| overlap(&own.host, &other.host)))
        });
        let beside =
            writer.and_then(|it| survey.records.get(&it.lrp.process_guid)?.first()?.cell_id.as_ref());
        if let Some(cell) = beside.filter(|_| is_single && service.manifest.extras.like_docker) {
            service.manifest.lrp.cell.clone_from(cell);
        } else if is_single && has_data {
            let present = survey.records.get(service.guid()).and_then(|all| all.first()?.cell_id.as_ref());
            let had_data = survey.lrp(service.guid()).is_some_and(|old| {
                old.lrp.volumes.iter().any(|mount| !mount.host.is_empty() && is_written(&mount.host))
            });
            service.manifest.lrp.cell =
                survey.pin_of(service).or(present.filter(|_| had_data)).unwrap_or(home).clone();
        } else if is_single && !service.manifest.lrp.publish.is_empty() {
            service.manifest.lrp.cell = chosen.or_else(|| survey.pin_of(service)).unwrap_or(home).clone();
        }
        let Some(cell) = placement.cell_of(service) else { continue };
        let mut homes = service.volumes().filter_map(|name| placement.volumes.get_key_value(name));
        if let Some((volume, other)) = homes.find(|(_, other)| *other != cell) {
            let cell = survey.name_of(cell);
            let other = survey.name_of(other);
            let text = format!("must run on {cell}, but its volume {volume} is on {other}");
            findings.add(service.at.error(text, "change x-capstan.node, or see capstan volume move --help"));
        }
    }
    let pins = project.services.iter().filter(|service| service.pin != Pin::Unset);
    let named = pins.map(|service| (&service.manifest.lrp.cell, &service.at));
    for (cell, at) in named.chain(project.home.as_ref().map(|(cell, at)| (cell, at))) {
        if !cell.is_empty() && !survey.runs_images(cell) {
            let name = survey.name_of(cell);
            let has_cell = survey.cells.iter().any(|status| status.cell_id == *cell);
            findings.add(match survey.machine(cell).map(|machine| machine.state) {
                None => at.error(format!("there is no machine {name}"), "capstan node ls lists the names"),
                Some(MachineState::Lost | MachineState::Draining) if !has_cell => {
                    let is_in_use = placement.volumes.values().any(|home| home == cell)
                        || survey.lrps.iter().any(|deployed| deployed.lrp.cell == *cell);
                    if is_in_use && placement.new_volumes.values().all(|home| home != cell) {
                        at.note(format!("node {name} is not running; its services wait for it"))
                    } else {
                        at.error(
                            format!("node {name} is not running, so it takes nothing new"),
                            "start it, or choose another machine",
                        )
                    }
                }
                Some(_) => at.error(format!("{name} is not a node that runs images"), ENABLE_IMAGES),
            });
        }
    }
    placement
}

fn overlap(path: &str, other: &str) -> bool {
    Path::new(path).starts_with(other) || Path::new(other).starts_with(path)
}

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
                format!("is being deleted by {}", survey.name_of(cell)),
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
                    findings
                        .add(volume.at.note(format!("the volume {name} stays on {}", survey.name_of(cell))));
                }
                placement.volumes.insert(name.clone(), cell.clone());
                continue;
            }
        };
        findings.add(volume.at.error(format!("the volume {name} {text}"), next));
    }
    placement
}
