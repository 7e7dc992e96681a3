//! The manifests of LRPs with versions: Diego's fields, and those of Capstan.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _, ser::Error as _};
use serde_json::value::RawValue;

use crate::{DesiredLrpCreate, extras::fields};

/// The manifest of a versioned long-running process (LRP): the fields of Cloud Foundry Diego's API, and Capstan's.
#[derive(Debug, Clone, Default)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LrpManifest {
    /// Diego's fields. `instances` has no effect here.
    #[cfg_attr(feature = "schemas", schemars(flatten))]
    pub lrp: DesiredLrpCreate,
    /// Capstan's fields.
    #[cfg_attr(feature = "schemas", schemars(flatten))]
    pub own: OwnMembers,
}

/// The manifest fields that Capstan adds to the API of Cloud Foundry's Diego scheduler, or makes optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OwnMembers {
    /// The desired number of instances. Without it, an LRP keeps its number, and a new one gets 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instances: Option<i64>,
    /// The health check that the node itself makes. It replaces `monitor`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// How instances stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopRules>,
    /// How a new version replaces the old one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateRules>,
    /// The name of this version in the history and in messages, such as `1.8.2`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

/// A health check that the node itself makes: exactly one of `http`, `tcp` and `command`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Health {
    /// The path of a page that responds with a status from 200 to 399 while the instance is healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The port of the page, one of `ports`; without it the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// A port, one of `ports`, that accepts connections while the instance is healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp: Option<u16>,
    /// A program and its arguments. It runs in the instance, and exits with 0 while that is healthy. An empty
    /// list turns off the `HEALTHCHECK` of the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// The time between two runs of `command`; `10s` without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// The time limit of one run of `command`; `30s` without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
    /// The failed runs of `command` in a row after which an instance is restarted; 3 without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
}

/// How instances stop. Durations are strings such as `30s`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StopRules {
    /// The time from leaving the lists of endpoints to SIGTERM; `5s` without it. An instance without ports
    /// gets SIGTERM at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The time from SIGTERM to SIGKILL; `30s` without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
}

/// How a new version replaces the old one. Durations are strings such as `10s`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UpdateRules {
    /// `start-first` starts each new instance beside the old one, `stop-first` after its end; `start-first`
    /// without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
    /// The number of instances that are replaced at the same time; 1 without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_once: Option<u32>,
    /// The time for which a new instance must be healthy before its old one stops; `10s` without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthy_for: Option<String>,
    /// The number of instances that run the new version before the update waits for a promotion; 0 without
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canaries: Option<u32>,
    /// The time after which an update that waits for a promotion continues by itself; never without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promote_after: Option<String>,
    /// An update fails if no further instance becomes healthy for this long; `10m` without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
    /// `revert` returns to the last good version after a failure, `stop` leaves all instances as they are;
    /// `revert` without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<String>,
}

impl Serialize for LrpManifest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        members(self).map_err(S::Error::custom)?.serialize(serializer)
    }
}

/// Merges Diego's and Capstan's fields of a manifest into one JSON object. The values stay raw, which keeps the text of
/// `routes` as it was sent.
fn members(manifest: &LrpManifest) -> serde_json::Result<BTreeMap<String, Box<RawValue>>> {
    let mut members = fields(&manifest.lrp)?;
    // Only the optional `instances` of `own` counts.
    members.remove("instances");
    members.extend(fields(&manifest.own)?);
    Ok(members)
}

/// Written by hand, because serde loses the text of `routes` in a flattened field.
impl<'de> Deserialize<'de> for LrpManifest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        let lrp = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        let own = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        Ok(Self { lrp, own })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_keeps_the_members_of_both_sides() {
        let text = r#"{"process_guid":"web","routes":{"names":[1.50]},"health":{"http":"/ready"}}"#;
        let manifest: LrpManifest = serde_json::from_str(text).unwrap();
        assert_eq!(manifest.lrp.process_guid, "web");
        assert_eq!(manifest.own.health.as_ref().and_then(|health| health.http.as_deref()), Some("/ready"));
        let written = serde_json::to_string(&manifest).unwrap();
        assert!(written.contains("[1.50]") && !written.contains("instances"), "{written}");
        let scaled = LrpManifest { own: OwnMembers { instances: Some(3), ..manifest.own }, ..manifest };
        let again: LrpManifest = serde_json::from_str(&serde_json::to_string(&scaled).unwrap()).unwrap();
        assert_eq!((again.lrp.instances, again.own), (3, scaled.own));
    }
}
