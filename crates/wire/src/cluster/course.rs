//! The course of an update, for callers that wait for its end.

use std::fmt;

use super::{FailedVersion, LrpUpdate, UpdateFailure, UpdateStage};
use crate::legacy;

/// The progress of a rolling update to one version, for callers that wait for its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Course<'a> {
    /// The cluster replaces instances.
    Runs,
    /// The canaries are healthy, and the update waits for a promotion.
    Waits,
    /// All instances have the version.
    Complete,
    /// The version has failed. The LRP has returned to another version, or its instances stay as they are.
    Failed {
        /// For people.
        reason: &'a str,
    },
    /// A caller wants another version now.
    Replaced,
}

impl LrpUpdate {
    /// The instance that has made `version` fail, or else the one that holds up the update.
    pub fn cause(&self, guid: &str, version: u32) -> Option<UpdateFailure> {
        match self.failed.as_ref().filter(|failed| failed.version == version) {
            Some(failed) => failed.cause(guid),
            None => self.obstacle.clone().or_else(|| legacy::update_failure(&self.waits_for, guid)),
        }
    }

    /// Returns how the update to `version` is going. A failed update counts as running until its revert has ended.
    pub fn course_of(&self, version: u32) -> Course<'_> {
        let failed = self.failed.as_ref().filter(|failed| failed.version == version);
        match (self.stage, failed) {
            // The version has failed, but its instances still run.
            (UpdateStage::Reverting, Some(_)) => Course::Runs,
            (_, Some(failed)) => Course::Failed { reason: &failed.reason },
            _ if self.version != version => Course::Replaced,
            (UpdateStage::Waiting, None) => Course::Waits,
            (UpdateStage::Complete, None) => Course::Complete,
            (UpdateStage::Halted, None) => Course::Failed { reason: &self.waits_for },
            (
                UpdateStage::Canaries | UpdateStage::Rolling | UpdateStage::Reverting | UpdateStage::Unknown,
                None,
            ) => Course::Runs,
        }
    }
}

impl Course<'_> {
    /// The index that the reason of a failure names, as in `web/4 has crashed` and `index 4 has crashed`.
    /// Prefer [`LrpUpdate::cause`].
    pub fn index_in(reason: &str, guid: &str) -> Option<u32> {
        legacy::index(reason, guid)
    }
}

impl FailedVersion {
    /// The index whose instance made the version fail; `None` if it failed without an instance.
    pub fn index(&self, guid: &str) -> Option<u32> {
        self.cause(guid).filter(|cause| cause.placement.is_none()).map(|cause| cause.index)
    }

    fn cause(&self, guid: &str) -> Option<UpdateFailure> {
        self.cause.clone().or_else(|| legacy::update_failure(&self.reason, guid))
    }
}

/// The progress, such as `version 8 (1.8.2) on 2 of 6 instances, 1 being replaced`.
impl fmt::Display for LrpUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, instances, updated, replacing, .. } = self;
        let back = if self.stage == UpdateStage::Reverting { "back to " } else { "" };
        let label = self.label.as_ref().map(|label| format!(" ({label})")).unwrap_or_default();
        write!(f, "{back}version {version}{label} on {updated} of {instances} instances")?;
        if *replacing > 0 {
            let is_first_deployment = *version == 1 && self.good.is_none();
            write!(f, ", {replacing} {}", if is_first_deployment { "starting" } else { "being replaced" })?;
        }
        match self.stage {
            UpdateStage::Waiting => f.write_str(", waiting for a promotion"),
            UpdateStage::Halted => f.write_str(", stopped"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster::FailedVersion, spin_cycle::UtcTime};

    fn update(version: u32, stage: UpdateStage, failed: Option<u32>) -> LrpUpdate {
        let failed = failed.map(|version| FailedVersion {
            version,
            label: None,
            reason: "web/4 crashed".to_owned(),
            cause: None,
            at: UtcTime::from_unix_nanos(0),
        });
        let waits_for = "no cell has room".to_owned();
        let promoted_at = None;
        let label = None;
        let good = Some(7);
        let instances = 6;
        let updated = 2;
        let replacing = 1;
        LrpUpdate {
            version,
            label,
            good,
            stage,
            instances,
            updated,
            replacing,
            waits_for,
            obstacle: None,
            promoted_at,
            failed,
        }
    }

    #[test]
    fn an_update_ends_when_its_version_runs_everywhere_or_is_gone() {
        use UpdateStage::{Canaries, Complete, Halted, Reverting, Rolling, Unknown, Waiting};
        let crashed = Course::Failed { reason: "web/4 crashed" };
        // The version that the LRP leads to, the stage, and the version that failed last.
        let cases = [
            (8, Canaries, None, Course::Runs),
            (8, Waiting, None, Course::Waits),
            (8, Rolling, None, Course::Runs),
            (8, Unknown, None, Course::Runs),
            (8, Complete, None, Course::Complete),
            (8, Complete, Some(6), Course::Complete),
            (7, Reverting, Some(8), Course::Runs),
            (7, Complete, Some(8), crashed),
            (8, Halted, Some(8), crashed),
            (8, Halted, None, Course::Failed { reason: "no cell has room" }),
            (9, Rolling, None, Course::Replaced),
            (7, Complete, None, Course::Replaced),
        ];
        for (version, stage, failed, expected) in cases {
            let update = update(version, stage, failed);
            assert_eq!(update.course_of(8), expected, "{update:?}");
        }
    }

    #[test]
    fn the_progress_names_the_version_and_its_instances() {
        let cases = [
            (UpdateStage::Rolling, "version 8 on 2 of 6 instances, 1 being replaced"),
            (UpdateStage::Reverting, "back to version 8 on 2 of 6 instances, 1 being replaced"),
            (
                UpdateStage::Waiting,
                "version 8 on 2 of 6 instances, 1 being replaced, waiting for a promotion",
            ),
        ];
        for (stage, expected) in cases {
            assert_eq!(update(8, stage, None).to_string(), expected);
        }
        let first = LrpUpdate { good: None, ..update(1, UpdateStage::Rolling, None) };
        assert_eq!(first.to_string(), "version 1 on 2 of 6 instances, 1 starting");
        let labelled = LrpUpdate { label: Some("1.8.2".to_owned()), ..update(8, UpdateStage::Rolling, None) };
        assert_eq!(labelled.to_string(), "version 8 (1.8.2) on 2 of 6 instances, 1 being replaced");
    }

    #[test]
    fn a_reason_may_name_an_instance() {
        let cases = [
            ("web/4 crashed three times with version 8", Some(4)),
            ("index 12: no cell has room", Some(12)),
            ("no further instance became healthy within 10m", None),
            ("web/x", None),
        ];
        for (reason, expected) in cases {
            assert_eq!(Course::index_in(reason, "web"), expected, "{reason}");
        }
    }
}
