//! Decides which backups expire.

use std::{collections::BTreeSet, time::Duration};

use super::catalog::{BackupRecord, SnapshotId};
use crate::{ids::ClusterId, time::Timestamp};

pub const HOURS_KEPT: u32 = 48;
pub const DAYS_KEPT: u32 = 14;
pub const MONTHS_KEPT: u32 = 12;

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = HOUR.saturating_mul(24);
/// The average length.
const MONTH: Duration = HOUR.saturating_mul(730);

/// The backups of one subject that `cluster` no longer keeps. `backups` has the oldest first.
///
/// Ages count from `until`. For a subject that still exists, that is the time of its newest backup, so that an outage of
/// the backups takes none of the earlier ones away.
pub(super) fn expired(backups: &[&BackupRecord], cluster: ClusterId, until: Timestamp) -> Vec<SnapshotId> {
    let own_backups = Vec::from_iter(backups.iter().copied().filter(|backup| backup.cluster == cluster));
    let age = |backup: &BackupRecord| until.since(backup.at);
    let mut kept = BTreeSet::new();
    for (period, count) in [(HOUR, HOURS_KEPT), (DAY, DAYS_KEPT), (MONTH, MONTHS_KEPT)] {
        // The newest backup of each hour, day or month stays.
        let mut covered_periods = BTreeSet::new();
        for backup in own_backups.iter().rev().filter(|backup| age(backup) < period * count) {
            // A damaged backup displaces no good one. It stays too, because restic may be able to repair it.
            let is_damaged = backup.damage().is_some();
            let period_number = backup.at.as_secs() / period.as_secs();
            let is_newest_of_period = covered_periods.insert((period_number, is_damaged));
            if is_newest_of_period {
                kept.insert(backup.id);
            }
        }
    }
    let is_recent =
        |backup: &BackupRecord| age(backup) < if backup.is_manual { HOUR * HOURS_KEPT } else { HOUR };
    let is_retained = |backup: &BackupRecord| {
        kept.contains(&backup.id) || is_recent(backup) || is_last_of_lineage(backup, &own_backups)
    };
    own_backups.iter().filter(|backup| !is_retained(backup)).map(|backup| backup.id).collect()
}

/// Whether no undamaged backup of the same lineage follows this one. That is also true for the newest backup.
pub(super) fn is_last_of_lineage(backup: &BackupRecord, backups: &[&BackupRecord]) -> bool {
    mutant!(
        "last-backup-before-a-loss-expires",
        return backups.last().is_some_and(|last| last.id == backup.id)
    );
    let later = backups.iter().rev().take_while(|other| other.id != backup.id);
    later.filter(|other| other.lineage == backup.lineage).all(|other| other.damage().is_some())
}

#[cfg(test)]
mod tests {
    use capstan_types::cluster::BackupSubject;

    use super::*;
    use crate::backups::catalog::CheckResult;

    const CLUSTER: ClusterId = ClusterId(1);

    fn hourly(hours: u32) -> Vec<BackupRecord> {
        let backup = |hour: u32| {
            let mut id = [0; 32];
            id[..4].copy_from_slice(&hour.to_be_bytes());
            BackupRecord::new(
                SnapshotId(id),
                BackupSubject::Cluster,
                Timestamp::ZERO.after(HOUR * hour),
                CLUSTER,
            )
        };
        (0..hours).map(backup).collect()
    }

    /// Lets backups expire after each new one. Returns the hours of those that are left.
    fn survivors(all: &[BackupRecord]) -> Vec<u64> {
        let mut left = Vec::new();
        for backup in all {
            left.push(backup);
            let gone = expired(&left, CLUSTER, backup.at);
            left.retain(|backup| !gone.contains(&backup.id));
        }
        left.iter().map(|backup| backup.at.as_secs() / 3_600).collect()
    }

    #[test]
    fn two_years_leave_the_last_hours_days_and_months() {
        let left = survivors(&hourly(2 * 8_760));
        let newest = 2 * 8_760 - 1;
        let within = |hours| left.iter().filter(|hour| newest - **hour < hours).count();
        assert_eq!([within(48), within(14 * 24), left.len()], [48, 48 + 12, 48 + 12 + 11]);
    }

    #[test]
    fn the_last_backup_of_a_lineage_and_those_of_other_clusters_stay() {
        let mut all = hourly(10_000);
        all[3].cluster = ClusterId(2);
        for backup in &mut all[8..] {
            backup.lineage = Timestamp(8);
        }
        assert_eq!(survivors(&all)[..2], [3, 7]);
    }

    #[test]
    fn damaged_backups_take_no_place_of_a_good_one() {
        let mut all = hourly(10_000);
        for backup in &mut all[5..] {
            backup.check = Some(CheckResult { at: backup.at, damage: Some("a pack is missing".into()) });
        }
        let left = survivors(&all[..200]);
        assert!(left.contains(&4));
        assert!(left.contains(&190), "a failed check alone deletes nothing");
    }

    #[test]
    fn a_manual_backup_outlasts_later_ones_of_its_hour_for_two_days() {
        let mut all = hourly(60);
        all[1].at = Timestamp::ZERO.after(HOUR / 2);
        all[0].is_manual = true;
        let is_kept = |count: usize| {
            let backups = Vec::from_iter(&all[..count]);
            !expired(&backups, CLUSTER, all[count - 1].at).contains(&all[0].id)
        };
        assert_eq!([is_kept(48), is_kept(49)], [true, false]);
    }
}
