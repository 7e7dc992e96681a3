//! Cluster settings, which can be changed while the nodes run.

use serde::{Deserialize, Serialize};

/// One setting. All values are strings, also those of numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SettingEntry {
    /// The setting's name, such as `archive_days`.
    pub name: String,
    /// The current value.
    pub value: String,
    /// The default value.
    pub default: String,
}

/// All settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SettingList {
    /// The settings, always in the same order.
    pub settings: Vec<SettingEntry>,
}
