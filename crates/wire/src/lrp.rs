//! Desired LRPs: their manifests, changes and modification tags.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, de::Error};
use serde_json::value::RawValue;

use crate::{
    Action, Container, EgressRule, EnvironmentVariable, Extras, File, Mount, Network, Selector, null_is_empty,
};

/// Data for routers: any JSON value by name, kept as the text that the caller sent.
pub type Routes = BTreeMap<String, Box<RawValue>>;

/// The manifest of an LRP, which is also the body of `POST /v1/desired_lrps`.
///
/// Numbers are as wide as a caller may send them. The cluster refuses those that it cannot store.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DesiredLrpCreate {
    /// Unique among the LRPs of all domains.
    pub process_guid: String,
    /// The domain that the LRP belongs to.
    pub domain: String,
    /// The URL of the root file system: `preloaded:NAME`, or another scheme that a node offers.
    pub rootfs: String,
    /// The desired number of instances.
    pub instances: i64,
    /// Environment variables of every process of an instance.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub env: Vec<EnvironmentVariable>,
    /// Names of secrets by environment variable. Every process of an instance gets their values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// Names of secrets by file name. The files are in memory, under `$CAPSTAN_SECRETS`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_is_empty")]
    pub secret_files: BTreeMap<String, String>,
    /// The action that runs before `action`.
    pub setup: Option<Action>,
    /// The action that an instance runs.
    pub action: Option<Action>,
    /// The health check, which runs repeatedly. An instance is healthy as long as the check succeeds.
    pub monitor: Option<Action>,
    /// The longest time until an instance is healthy, in seconds; 0 means no limit. A slower instance counts as
    /// crashed.
    #[serde(rename = "start_timeout")]
    pub start_timeout_secs: u64,
    /// The disk space to reserve at placement, in MiB. With the setting `diego_fields`, it is also a limit.
    pub disk_mb: i64,
    /// In MiB; 0 is unlimited.
    pub memory_mb: i64,
    /// The instance's CPU share when instances compete for CPU, from 0 to 100.
    pub cpu_weight: u64,
    /// Diego's flag for containers without a user namespace. It has no effect.
    pub privileged: bool,
    /// The ports that an instance listens on.
    #[serde(deserialize_with = "null_is_empty")]
    pub ports: Vec<u16>,
    /// Data for routers. The ingress reads `hosts` and `cf-router`, and the endpoints read `names`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_is_empty")]
    pub routes: Routes,
    /// Diego's name for the stream of output. It has no effect: Capstan records output also without it.
    pub log_guid: String,
    /// The source that lines of output name; empty stands for `LOG`.
    pub log_source: String,
    /// Diego's name for the metrics. It has no effect.
    pub metrics_guid: String,
    /// Any string of the caller, at most 10,240 bytes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub annotation: String,
    /// Diego's rules for outgoing connections. They need the setting `diego_fields`, unlike `egress`.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub egress_rules: Vec<EgressRule>,
    /// Overrides the defaults of the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
    /// The network that the container joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// Directories of the node that keep their content.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub volumes: Vec<Mount>,
    /// Files that the node writes before each start.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub files: Vec<File>,
    /// Diego's name for `node`. Responses have this field, with an id such as `cell-2`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cell: String,
    /// The labels that a node must have, such as `{role: db}`. A list means any of its values.
    #[serde(
        rename = "where",
        skip_serializing_if = "Selector::is_empty",
        deserialize_with = "null_is_empty"
    )]
    pub selector: Selector,
    /// Fixed ports of the node, each `[ADDRESS:]HOST_PORT:PORT[/udp]`.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub publish: Vec<String>,
    /// `always`, the default, restarts an instance after any exit. With `on-failure`, exit code 0 leaves it
    /// idle.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub restart: String,
    /// The long form of `per_node`, which responses have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_cell: Option<u32>,
    /// Runs one instance on each node with these labels; `{}` selects all nodes. The cluster then sets
    /// `instances`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub everywhere: Option<Selector>,
}

/// A desired LRP in a response.
#[derive(Debug, Clone, Default, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DesiredLrp {
    /// The manifest, with later changes.
    #[serde(flatten)]
    pub manifest: DesiredLrpCreate,
    /// Its further fields.
    #[serde(flatten)]
    pub extras: Extras,
    /// Shows which of two copies is newer.
    pub modification_tag: ModificationTag,
}

/// Written by hand, because serde loses the text of `routes` in a flattened field.
impl<'de> Deserialize<'de> for DesiredLrp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct TagField {
            modification_tag: ModificationTag,
        }

        let text = Box::<RawValue>::deserialize(deserializer)?;
        let manifest = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        let TagField { modification_tag } = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        let extras = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        Ok(Self { manifest, extras, modification_tag })
    }
}

impl DesiredLrp {
    /// The desired number of instances. The cluster stores no number that does not fit.
    pub fn instances(&self) -> u32 {
        u32::try_from(self.manifest.instances).unwrap_or_default()
    }

    /// Whether it runs on every matching cell. The index of each instance is then the id of its node.
    pub fn is_system(&self) -> bool {
        self.manifest.everywhere.is_some()
    }
}

/// The body of `PUT /v1/desired_lrps/{process_guid}`. Fields that are left out keep their values.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DesiredLrpUpdate {
    /// The desired number of instances.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instances: Option<i64>,
    /// Replaces all routes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routes: Option<Routes>,
    /// Replaces the annotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub annotation: Option<String>,
}

impl DesiredLrpUpdate {
    /// The names of its fields in JSON. An update without a new version can change only these.
    pub const MEMBERS: [&str; 3] = ["instances", "routes", "annotation"];
}

/// Orders the copies of one record. A different epoch means a different record of the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ModificationTag {
    /// A UUID, new with each record.
    pub epoch: String,
    /// Counts the writes of the record, from 0.
    pub index: u64,
}
