//! Secrets. No type here has a value, because no response returns one.

use serde::{Deserialize, Serialize};

use crate::spin_cycle::UtcTime;

/// The body of `GET /cluster/v1/secrets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretList {
    /// All secrets, by name.
    pub secrets: Vec<SecretEntry>,
}

/// A secret without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretEntry {
    /// The secret's name, such as `shop/db`.
    pub name: String,
    /// Counts its values, from 1.
    pub revision: u64,
    /// When it got its value.
    pub changed_at: UtcTime,
    /// Its users, such as `request migrate`, `lrp web` and `task t1`.
    pub used_by: Vec<String>,
    /// The LRPs with instances that started before it got its value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated: Vec<OutdatedInstances>,
}

/// Instances that still have an older value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OutdatedInstances {
    /// The LRP.
    pub process_guid: String,
    /// The number of such instances.
    pub instances: u32,
}

/// The response to setting a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretPut {
    /// The secret's name.
    pub name: String,
    /// Its new revision.
    pub revision: u64,
}

/// The response to `POST /cluster/v1/secrets/rotate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretsRotated {
    /// The id of the current key.
    pub key: String,
    /// The number of secrets that this call encrypted again.
    pub resealed: u32,
    /// The number of secrets that still have an older key. Another call continues with them.
    pub left: u32,
}

/// The data of `secret_changed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The secret's name.
    pub name: String,
    /// Its new revision; absent when it is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
}
