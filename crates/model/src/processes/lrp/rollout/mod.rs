//! Updates of an LRP: a new version replaces the old one, index by index.
//!
//! An update is an evacuation to another version. The running copy of an index becomes its evacuating record,
//! and the ordinary one gets a new instance. `docs/design/adr/0032-updates-are-evacuations.md` has the reasons.
//!
//! * `handle` decides on the commands of owners. `change` begins and ends updates.
//! * `progress` sorts the indexes of an LRP, `active` checks them, and [`steps`] lists and executes what is
//!   due. The leader proposes `Converge` for them, as for every other step.
//! * `preparation` lets a cell pull the next image before it stops an instance.
//! * `records` chooses the version of a new record, and stores versions for as long as they are needed.
//! * [`plan()`] runs an update on a copy of State. [`status()`] and [`manifest()`] are for readers.
//!
//! An LRP without a [`Rollout`] behaves as if this module did not exist.

mod active;
mod change;
mod handle;
mod manifest;
mod obstacle;
mod plan;
mod preparation;
mod progress;
mod records;
mod status;
pub mod steps;

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use capstan_types::cluster::UpdateFailure;
use serde::{Deserialize, Serialize};

use super::{guid::ProcessGuid, version};
use crate::{machine::encoding::added, time::Timestamp};

pub(crate) use self::{
    handle::{answer, earlier},
    manifest::manifest_of_new,
    preparation::version_to_prepare,
};
pub(super) use self::{
    handle::{apply, promote, restart_all, revert},
    manifest::duration,
    preparation::prepared,
    progress::RolloutCounts,
    records::{
        forget, has_safe_old_copy, is_replaced, keeps_old_copy, next_version, record_progress,
        reset_deadline_after_stop, restore_lost_copy, scaled, wants_old_copy,
    },
};
pub use self::{
    manifest::{manifest, manifest_after},
    plan::{RolloutPlan, plan},
    status::{Status, status},
    steps::RolloutStep,
};

/// The last update of an LRP, and the rules for the next one. The stored form: a released field is never
/// moved, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub rules: Rules,
    /// The version that the update leads to. The LRP's definition is that of this version.
    pub wanted: u32,
    /// The highest number of a version so far. No number is used twice.
    pub newest: u32,
    /// The version of the last complete update, if that version has run.
    pub good: Option<u32>,
    pub stage: RolloutStage,
    /// The log time at which the canaries were healthy and the update began to wait for a promotion.
    pub waits_since: Option<Timestamp>,
    /// The version that failed last, until an owner begins the next update.
    pub failed: Option<RolloutFailure>,
    /// The term in which `progress_at` was set. A new leader grants the whole time again.
    pub term: u64,
    /// The log time from which the limit without progress counts.
    pub progress_at: Timestamp,
    /// The most indexes that were healthy with the wanted version at the same time. One more is progress.
    pub healthy_max: u32,
    /// `routes.hosts` from before the unfinished update. They return with the good version. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub good_hosts: Option<Arc<str>>,
    /// Whether this update has lost an old copy with its cell. It then waits for instances of the good version that
    /// start. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub has_lost_copy: bool,
    /// Whether `good_hosts` has options that were in effect. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub good_hosts_have_options: bool,
    /// The request whose job has applied the last manifest. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub request: Option<crate::ids::RequestId>,
}

/// The stage of an update. New variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutStage {
    /// The canaries get the new version. When all are healthy, the update waits for a promotion.
    Canaries,
    /// All indexes get the wanted version.
    Rolling,
    /// All indexes have the wanted version.
    Complete,
    /// The update has failed, and all instances stay as they are.
    Halted,
}

/// Why and when the rolling update to a version failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutFailure {
    pub version: u32,
    /// For people to read.
    pub reason: Arc<str>,
    pub at: Timestamp,
    /// Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub cause: Option<UpdateFailure>,
}

/// The parts of a manifest that hold for all versions of an LRP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// The time from the removal of an instance from the lists of endpoints to its SIGTERM.
    pub stop_after_ms: u64,
    /// The time from SIGTERM to SIGKILL.
    pub stop_within_ms: u64,
    pub order: ReplacementOrder,
    /// The most indexes that are replaced at the same time.
    pub at_once: u32,
    /// The time for which a new instance must be healthy before its old one stops.
    pub healthy_for_ms: u64,
    pub canaries: u32,
    /// `None` waits for a promotion without a limit.
    pub promote_after_ms: Option<u64>,
    /// The longest time without a further healthy index.
    pub within_ms: u64,
    pub on_failure: OnFailure,
}

impl Rules {
    /// The values of `within_ms`.
    pub const WITHIN_MS: RangeInclusive<u64> = 1_000..=24 * 3_600_000;

    /// `stop.after` and `stop.within`, in milliseconds. A cell needs no other rules.
    pub fn stop_ms(&self) -> (u64, u64) {
        (self.stop_after_ms, self.stop_within_ms)
    }
}

/// Whether a rolling update starts the new instance before or after it stops the old one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacementOrder {
    /// A new instance starts beside the old one.
    #[default]
    StartFirst,
    /// The old instance ends first.
    StopFirst,
}

/// What a rolling update does when the new version fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnFailure {
    /// Returns to the good version.
    #[default]
    Revert,
    /// Leaves all instances as they are.
    Stop,
}

/// A public event of an update. The stored form: a released field is never moved, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateNews {
    pub guid: ProcessGuid,
    pub domain: Arc<str>,
    /// The version that the update leads to.
    pub version: u32,
    pub step: UpdateStep,
    /// The label of that version; may be empty.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub label: Arc<str>,
}

/// What happened to an update. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateStep {
    /// A caller began it; `by` is empty without authentication.
    Begun {
        by: Arc<str>,
    },
    /// The canaries are healthy, and the update waits for a promotion.
    Waiting,
    /// The update continues after its canaries; `by` is empty without authentication, or if no caller
    /// promoted it.
    Promoted {
        by: Arc<str>,
    },
    Complete,
    /// The version has failed. `back_to` is the version to which the LRP returns by itself.
    Failed {
        reason: Arc<str>,
        back_to: Option<u32>,
    },
}

impl Rollout {
    /// The state of an LRP with only the first version, before its first update.
    fn new(rules: Rules) -> Self {
        Self {
            rules,
            wanted: version::FIRST,
            newest: version::FIRST,
            good: None,
            stage: RolloutStage::Complete,
            waits_since: None,
            failed: None,
            term: 0,
            progress_at: Timestamp::ZERO,
            healthy_max: 0,
            good_hosts: None,
            good_hosts_have_options: false,
            request: None,
            has_lost_copy: false,
        }
    }

    /// Whether the update may still change instances.
    pub fn is_active(&self) -> bool {
        matches!(self.stage, RolloutStage::Canaries | RolloutStage::Rolling)
    }
}

impl Rules {
    pub fn healthy_for(&self) -> Duration {
        Duration::from_millis(self.healthy_for_ms)
    }

    pub fn within(&self) -> Duration {
        Duration::from_millis(self.within_ms)
    }

    pub fn promote_after(&self) -> Option<Duration> {
        self.promote_after_ms.map(Duration::from_millis)
    }
}

/// The values of a manifest without `stop` and `update`.
impl Default for Rules {
    fn default() -> Self {
        Self {
            stop_after_ms: 5_000,
            stop_within_ms: 30_000,
            order: ReplacementOrder::StartFirst,
            at_once: 1,
            healthy_for_ms: 10_000,
            canaries: 0,
            promote_after_ms: None,
            within_ms: 600_000,
            on_failure: OnFailure::Revert,
        }
    }
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::RolloutStep as Step;
