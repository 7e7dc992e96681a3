//! Chooses a cell for the volumes that a restore brings back, and for the services whose node was removed.

use std::{cmp::Reverse, collections::BTreeMap};

use capstan_client::{
    Client, Extended,
    cluster::{CellState, CellStatus, LrpManifest, VolumeState},
};

use super::{StackBackup, volumes_of, without_data};
use crate::{ANY_VERSION, Error, Observer, survey::Survey};

/// So many cells are tried for services that have no place yet.
const CANDIDATES_MAX: usize = 8;

/// Returns the cell of each volume in `wanted`, whose values are the cells that an earlier attempt has chosen. Existing
/// volumes stay. A new one goes beside the other volumes of its service, or else to one home cell: `chosen`, or the
/// emptiest that can run the services. It also moves the pins of manifests to these cells.
pub async fn place(
    stack: Option<&mut StackBackup>,
    wanted: BTreeMap<String, Option<String>>,
    chosen: Option<String>,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<BTreeMap<String, String>, Error> {
    let manifests = stack.map_or(&mut [][..], |stack| &mut stack.manifests);
    let survey = Survey::of_cluster(client).await?;
    let existing = survey.volumes.iter().filter(|volume| volume.state != VolumeState::Lost);
    let mut cells = BTreeMap::from_iter(existing.map(|volume| (volume.name.clone(), volume.cell.clone())));
    cells.extend(wanted.iter().filter_map(|(name, cell)| Some((name.clone(), cell.clone()?))));
    let cell_of = |manifest: &Extended<LrpManifest>, cells: &BTreeMap<String, String>| {
        if let Some(cell) = volumes_of(manifest).find_map(|name| cells.get(name)) {
            return Some(cell.clone());
        }
        let has_pin = survey.machine(&manifest.lrp.cell).is_some();
        has_pin.then(|| manifest.lrp.cell.clone())
    };

    // Put each new volume on the cell of a service that mounts it. That may decide the cell of further services.
    loop {
        let next = manifests.iter().find_map(|manifest| {
            let volume =
                volumes_of(manifest).find(|name| !cells.contains_key(*name) && wanted.contains_key(*name))?;
            Some((volume.to_owned(), cell_of(manifest, &cells)?))
        });
        let Some((volume, cell)) = next else { break };
        cells.insert(volume, cell);
    }

    // All other volumes go to the home cell.
    let needs_fixed_cell = |manifest: &&Extended<LrpManifest>| {
        !manifest.lrp.cell.is_empty() || volumes_of(manifest).any(|name| wanted.contains_key(name))
    };
    let unplaced = Vec::from_iter(
        manifests.iter().filter(needs_fixed_cell).filter(|manifest| cell_of(manifest, &cells).is_none()),
    );
    let needs_home = !unplaced.is_empty() || wanted.keys().any(|name| !cells.contains_key(name));
    let earlier = wanted.values().flatten().next().cloned();
    let home = match chosen.or(earlier) {
        None if needs_home => Some(emptiest(&survey, &unplaced, client).await?),
        home => home,
    };
    if let Some(home) = &home {
        for name in wanted.keys() {
            cells.entry(name.clone()).or_insert_with(|| home.clone());
        }
    }

    // Pinned services follow their volumes, or move to the home cell if their node is gone.
    for manifest in manifests.iter_mut().filter(|manifest| !manifest.lrp.cell.is_empty()) {
        let cell = cell_of(manifest, &cells).or(home.clone()).unwrap_or_default();
        if cell != manifest.lrp.cell {
            let guid = &manifest.lrp.process_guid;
            observer.note(format!(
                "{guid} moves to {}; if x-capstan.node names its old node, change that",
                survey.machine_name(&cell)
            ));
            manifest.lrp.cell = cell;
        }
    }
    cells.retain(|name, _| wanted.contains_key(name));
    Ok(cells)
}

/// Returns the emptiest open cell on which all `services` find room.
async fn emptiest(
    survey: &Survey,
    services: &[&Extended<LrpManifest>],
    client: &Client,
) -> Result<String, Error> {
    let mut open = Vec::from_iter(survey.cells.iter().filter(|cell| cell.state == CellState::Open));
    let free_mb = |cell: &CellStatus| cell.capacity.memory_mb.saturating_sub(cell.used.memory_mb);
    open.sort_by_key(|cell| (!cell.runs_images(), cell.reserved, Reverse(free_mb(cell)), cell.instances));
    'cells: for cell in open.iter().take(CANDIDATES_MAX) {
        for service in services {
            let mut probe = without_data(service);
            probe.lrp.cell.clone_from(&cell.cell_id);
            match client.plan_extended_lrp(&probe, ANY_VERSION).await.map_err(Error::from) {
                Ok(plan) if plan.unplaced.is_some() => continue 'cells,
                // A refusal does not rule the cell out: the image may not be restored yet. A later check follows.
                Err(error) if !error.is_refusal() => return Err(error),
                _ => {}
            }
        }
        return Ok(cell.cell_id.clone());
    }
    let text = if open.is_empty() {
        "no node takes work"
    } else {
        "no node can run the services that have lost theirs"
    };
    Err(Error::refused(text, "capstan cell ls; --node NODE chooses one anyway"))
}
