//! Versions of LRPs and their updates.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use super::{PlacementError, UpdateFailure};
use crate::{Extended, Extras, LrpManifest, spin_cycle::UtcTime};

/// The longest time that a node waits for the digest of a tag, before it applies or plans a manifest.
pub const RESOLVE_TIME_MAX: Duration = Duration::from_secs(20);

/// The response to a call that changes the version of an LRP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LrpApplied {
    /// The guid of the LRP.
    pub process_guid: String,
    /// The current target version of the LRP.
    pub version: u32,
    /// Whether the call created this version.
    pub created: bool,
}

/// The body of `POST /cluster/v1/lrps/{process_guid}/revert`, which is optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct LrpRevert {
    /// The version to return to; without it the last good one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
}

/// The body of `GET /cluster/v1/lrps/{process_guid}/versions`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LrpVersions {
    /// The guid of the LRP.
    pub process_guid: String,
    /// The last update.
    pub update: LrpUpdate,
    /// The stored versions, newest first.
    pub versions: Vec<LrpVersion>,
}

/// The last update of an LRP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LrpUpdate {
    /// The target version of the LRP.
    pub version: u32,
    /// The label of that version; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The version of the last complete update; null if none was complete yet.
    pub good: Option<u32>,
    /// The stage of the update.
    pub stage: UpdateStage,
    /// The desired number of instances.
    pub instances: u32,
    /// The instances that run the version and are healthy.
    pub updated: u32,
    /// The instances that the update replaces now.
    pub replacing: u32,
    /// Why the update does not continue by itself, for people; empty if it does.
    pub waits_for: String,
    /// The instance that holds up an active update; absent if none does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<UpdateFailure>,
    /// When an update that waits for a promotion continues by itself; null if it does not.
    pub promoted_at: Option<UtcTime>,
    /// The version that failed last, until a caller begins the next update.
    pub failed: Option<FailedVersion>,
}

/// The stage of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum UpdateStage {
    /// The canaries get the new version.
    Canaries,
    /// The canaries are healthy, and the update waits for a promotion.
    Waiting,
    /// All instances get the version.
    Rolling,
    /// A version has failed, and all instances get the good one again.
    Reverting,
    /// All instances have the version.
    Complete,
    /// The update has failed, and the instances stay as they are.
    Halted,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

/// A version that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct FailedVersion {
    /// Its number.
    pub version: u32,
    /// Its label; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The reason, for people.
    pub reason: String,
    /// The instance that made it fail; absent if none did, or if it failed before cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<UpdateFailure>,
    /// When it failed.
    pub at: UtcTime,
}

/// A version of an LRP.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "LrpVersion"))]
#[serde(remote = "Self")]
pub struct LrpVersion {
    /// Its number.
    pub version: u32,
    /// When it was created.
    pub created_at: UtcTime,
    /// The caller who created it; empty without authentication.
    pub by: String,
    /// Whether an update to it was ever complete.
    pub complete: bool,
    /// The number of instances that run it, including those that are about to stop.
    pub running: u32,
    /// The manifest, with the present values of the fields that do not belong to a version.
    pub manifest: LrpManifest,
    /// The further fields of `manifest`. In JSON, that has them too.
    #[serde(default, skip_serializing_if = "Extras::is_empty")]
    pub extras: Extras,
}

impl LrpVersion {
    /// The whole manifest.
    pub fn extended(&self) -> Extended<LrpManifest> {
        Extended::new(self.manifest.clone(), self.extras.clone())
    }
}

/// The response to `PUT /cluster/v1/lrps/{process_guid}?plan`: the effect that the manifest would have now.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "LrpPlan"))]
#[serde(remote = "Self")]
pub struct LrpPlan {
    /// The guid of the LRP.
    pub process_guid: String,
    /// The current target version of the LRP; null for a new LRP.
    pub replaces: Option<u32>,
    /// The version that it would lead to; the same one if the manifest changes nothing that needs a version.
    pub version: u32,
    /// The present manifest; null for a new LRP.
    pub before: Option<LrpManifest>,
    /// The manifest afterwards.
    pub after: LrpManifest,
    /// The further fields of `before`. In JSON, that has them too.
    #[serde(default, skip_serializing_if = "Extras::is_empty")]
    pub before_extras: Extras,
    /// The further fields of `after`. In JSON, that has them too.
    #[serde(default, skip_serializing_if = "Extras::is_empty")]
    pub after_extras: Extras,
    /// The configuration of the image, if the node had to read it for `image_volumes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageDefaults>,
    /// The instances that would be replaced or created, in order, up to the first that finds no cell or waits
    /// for a promotion.
    pub replaced: Vec<u32>,
    /// The most memory that is needed beside the present one during the update, in MiB.
    pub more_memory_mb: u64,
    /// The cells that new instances would get, by id.
    pub cells: Vec<String>,
    /// Why an instance finds no cell; empty if all do.
    pub placement_error: String,
    /// The same for programs; absent if all instances find a cell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement_cause: Option<PlacementError>,
    /// The index of that instance.
    pub unplaced: Option<u32>,
    /// Whether the update would then wait for a promotion.
    pub waits_for_promotion: bool,
    /// The shortest duration of the update, in seconds, without the starts of instances and without a
    /// promotion.
    pub lasts_secs: u64,
    /// The fields that have no effect; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<super::UnenforcedField>,
}

impl LrpPlan {
    /// The whole present manifest.
    pub fn extended_before(&self) -> Option<Extended<LrpManifest>> {
        Some(Extended::new(self.before.clone()?, self.before_extras.clone()))
    }

    /// The whole manifest afterwards.
    pub fn extended_after(&self) -> Extended<LrpManifest> {
        Extended::new(self.after.clone(), self.after_extras.clone())
    }
}

/// Makes the manifests of a type whole in JSON, so that a script can change one and apply it again.
macro_rules! with_whole_manifests {
    ($type:ident: $($field:literal = $whole:ident if $extras:ident),+) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if $(self.$extras.is_empty())&&+ {
                    return Self::serialize(self, serializer);
                }
                // `Self::serialize` is the derived function, because of `serde(remote = "Self")`.
                let with_whole_manifests = || -> serde_json::Result<_> {
                    let mut json = Vec::new();
                    Self::serialize(self, &mut serde_json::Serializer::new(&mut json))?;
                    let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(&json)?;
                    $(fields.insert($field.to_owned(), to_raw_value(&self.$whole())?);)+
                    Ok(fields)
                };
                with_whole_manifests().map_err(serde::ser::Error::custom)?.serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Self::deserialize(deserializer)
            }
        }
    };
}

with_whole_manifests!(LrpVersion: "manifest" = extended if extras);
with_whole_manifests!(LrpPlan: "before" = extended_before if before_extras, "after" = extended_after if after_extras);

/// A part of the configuration of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ImageDefaults {
    /// Its digest.
    pub digest: String,
    /// Its `ENTRYPOINT`.
    pub entrypoint: Vec<String>,
    /// Its `CMD`.
    pub cmd: Vec<String>,
    /// The absolute paths of `VOLUME`.
    pub volumes: Vec<String>,
    /// The TCP ports of `EXPOSE`; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// Whether it has a `HEALTHCHECK`.
    pub has_healthcheck: bool,
}

/// The body of `POST /cluster/v1/rebalance`, which is optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Rebalance {
    /// The LRP whose instances may move; without it those of all LRPs may.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub process_guid: Option<String>,
}

/// The response to `POST /cluster/v1/rebalance`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Rebalanced {
    /// The moves that have begun, at most 256. Call again when they are complete, until there are none.
    pub moves: Vec<InstanceMove>,
}

/// An index that moves to another cell. Its old instance runs until the new one is healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct InstanceMove {
    /// The guid of the LRP.
    pub process_guid: String,
    /// The instance's index.
    pub index: u32,
    /// The cell of the old instance.
    pub from: String,
    /// The cell of the new instance.
    pub to: String,
}
