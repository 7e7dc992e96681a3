//! Decides when a cell creates and deletes the directories of volumes, and who may use them.
//!
//! A directory is created only while the cluster knows no use of its volume, and nothing starts in it before
//! the cluster has recorded that use. So a directory that is missing later had data, and is never replaced.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    ids::NodeId,
    mutant,
    placement::assignment::{Assignment, HostReport},
    processes::{
        lrp::{bindings::Bindings, cell::cell_id},
        volumes::{Volume, VolumeName, transfer::TransferPhase},
    },
    sometimes,
};
use capstan_types::words;
use tokio::time::sleep;

use super::{Drivers, plan::Unit, report::Reporter};
use crate::work::instance::driver::DriverError;

/// The wait after a directory could not be deleted or renamed.
pub(super) const TRY_AGAIN: Duration = Duration::from_secs(10);

/// Whether the `new` instance has to wait for the end of the `old` one on its cell: their fixed ports collide, or
/// they share a volume or local data and must not overlap. Tasks never wait.
pub(crate) fn must_wait_for_end_of(new: (&Unit, &Bindings), old: (&Unit, &Bindings)) -> bool {
    let ((Unit::Instance { key: new_key, .. }, new), (Unit::Instance { key: old_key, .. }, old)) = (new, old)
    else {
        return false;
    };
    let shares_volume =
        new_key.guid == old_key.guid && new.volumes.iter().any(|name| old.volumes.contains(name));
    let shares_data = new_key == old_key && (new.has_local_data() || old.has_local_data());
    if (shares_data || shares_volume) && !new.overlaps {
        return true;
    }
    new.ports.iter().any(|port| old.ports.iter().any(|other| port.collides_with(other)))
}

/// Makes sure that a volume of this node has its directory. Creates it on the first use, and has the cluster record
/// that use. If the directory of a used volume is missing, fails instead of creating an empty one.
pub(crate) async fn ensure_directory(
    name: &VolumeName,
    drivers: &dyn Drivers,
    reporter: &Reporter,
) -> Result<(), DriverError> {
    let cell_name =
        || words::machine(cell_id(reporter.link.incarnation().node), Some(&reporter.link.assignment().name));
    let own_volume = || {
        let volume = reporter
            .link
            .assignment()
            .volumes
            .get(name)
            .copied()
            .filter(|volume| !volume.is_removing && volume.node == reporter.link.incarnation().node);
        volume.ok_or_else(|| DriverError::VolumeElsewhere(name.clone(), cell_name()))
    };
    let failed = |error| DriverError::Volume(name.clone(), Box::new(error));

    let Volume { mut was_used, revision, .. } = own_volume()?;
    mutant!("empty-volume-made", was_used = false);
    if !was_used {
        drivers.create_volume(name.as_str()).await.map_err(failed)?;
        reporter.commit(HostReport::VolumeUsed { name: name.clone(), revision }, || true).await;
        let is_recorded = own_volume()?.was_used;
        return if is_recorded { Ok(()) } else { Err(failed(DriverError::UseNotRecorded)) };
    }

    if drivers.has_volume(name.as_str()).await.map_err(failed)? {
        return Ok(());
    }
    sometimes!("the directory of a used volume is missing");
    Err(DriverError::VolumeMissing(name.clone(), cell_name()))
}

/// The volumes whose directories this cell has to delete or to transfer.
#[derive(Debug, Default)]
pub(crate) struct VolumeWork {
    running: BTreeSet<VolumeName>,
}

impl VolumeWork {
    /// Returns the volumes that this node has to transfer or delete now and is not yet working on, and marks them as
    /// in progress. Call [`Self::finish`] for each when its work is done.
    pub(crate) fn begin(
        &mut self,
        assignment: &Assignment,
        me: NodeId,
        is_in_use: impl Fn(&VolumeName) -> bool,
    ) -> Vec<(VolumeName, Volume)> {
        // Wait until the cluster knows this cell. After a crash, an older state could still show a volume as being
        // removed although it has been created again.
        if !assignment.status.is_cell {
            return Vec::new();
        }
        let due = assignment.volumes.iter().filter(|(name, volume)| match volume.transfer {
            Some(transfer) => {
                let has_work =
                    transfer.phase != TransferPhase::Staged && transfer.actors().any(|node| node == me);
                let waits_for_users = || volume.is_held() && is_in_use(name);
                has_work && !waits_for_users()
            }
            None => volume.is_removing && !is_in_use(name),
        });
        let mut starting = Vec::new();
        for (name, volume) in due {
            let is_new = self.running.insert(name.clone());
            if is_new {
                starting.push((name.clone(), *volume));
            }
        }
        starting
    }

    pub(crate) fn finish(&mut self, name: &VolumeName) {
        self.running.remove(name);
    }
}

/// Deletes a directory, and reports that.
pub(crate) async fn delete(name: VolumeName, revision: u64, drivers: &dyn Drivers, reporter: &Reporter) {
    if let Err(reason) = drivers.delete_volume(name.as_str()).await {
        tracing::warn!(volume = %name, %reason, "cannot delete the directory of a removed volume");
        return sleep(TRY_AGAIN).await;
    }
    tracing::info!(volume = %name, "deleted the directory of a removed volume");
    reporter.commit(HostReport::VolumeRemoved { name, revision }, || true).await;
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::Incarnation,
        processes::lrp::actual::{ActualKey, InstanceKey},
    };

    use super::*;

    fn unit(guid: &str, volume: &str, port: &str) -> (Unit, Bindings) {
        let cell = Incarnation { node: NodeId(1), boot: 1, nonce: 1 };
        let key = ActualKey::new(&guid.parse().unwrap(), 0);
        let instance = InstanceKey { instance_guid: 1, cell };
        let bindings = Bindings {
            volumes: vec![volume.parse().unwrap()],
            ports: vec![port.parse().unwrap()],
            ..Bindings::default()
        };
        (Unit::Instance { key, instance }, bindings)
    }

    #[test]
    fn an_instance_waits_for_its_own_lrp_in_a_volume_and_for_anyone_at_a_port() {
        let (old, had) = unit("db", "data", "80:1");
        let cases = [
            (unit("db", "data", "81:1"), true),
            (unit("web", "other", "80:2"), true),
            (unit("backup", "data", "81:1"), false),
            (unit("db", "other", "80:1/udp"), false),
        ];
        for ((new, needs), expected) in cases {
            assert_eq!(must_wait_for_end_of((&new, &needs), (&old, &had)), expected, "{new:?} {needs:?}");
        }
    }
}
