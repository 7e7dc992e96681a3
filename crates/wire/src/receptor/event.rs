//! The names and the data of server-sent events about LRPs.

use serde::{Deserialize, Serialize};

use super::{ActualLrp, DesiredLrp};
use crate::spin_cycle::UtcTime;

/// The data is a [`DesiredLrpEvent`].
pub const DESIRED_LRP_CREATED: &str = "desired_lrp_created";
/// The data is a [`DesiredLrpChange`].
pub const DESIRED_LRP_CHANGED: &str = "desired_lrp_changed";
/// The data is a [`DesiredLrpEvent`].
pub const DESIRED_LRP_REMOVED: &str = "desired_lrp_removed";
/// The data is an [`ActualLrpEvent`].
pub const ACTUAL_LRP_CREATED: &str = "actual_lrp_created";
/// The data is an [`ActualLrpChange`].
pub const ACTUAL_LRP_CHANGED: &str = "actual_lrp_changed";
/// The data is an [`ActualLrpEvent`].
pub const ACTUAL_LRP_REMOVED: &str = "actual_lrp_removed";

/// A desired LRP was created or removed.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DesiredLrpEvent {
    /// The time of the event; only under `/cluster/v1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<UtcTime>,
    /// The state after its creation, or before its removal.
    pub desired_lrp: DesiredLrp,
}

/// A desired LRP was changed.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DesiredLrpChange {
    /// The time of the event; only under `/cluster/v1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<UtcTime>,
    /// The state before the change.
    pub desired_lrp_before: DesiredLrp,
    /// The state after the change.
    pub desired_lrp_after: DesiredLrp,
}

/// An instance was created or removed. An index may have two, and `evacuating` tells them apart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ActualLrpEvent {
    /// The time of the event; only under `/cluster/v1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<UtcTime>,
    /// The state after its creation, or before its removal.
    pub actual_lrp: ActualLrp,
}

/// An instance was changed. An index may have two, and `evacuating`, which never changes, tells them apart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ActualLrpChange {
    /// The time of the event; only under `/cluster/v1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<UtcTime>,
    /// The state before the change.
    pub actual_lrp_before: ActualLrp,
    /// The state after the change.
    pub actual_lrp_after: ActualLrp,
}
