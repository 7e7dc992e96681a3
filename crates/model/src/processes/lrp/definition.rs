//! The stored form of a desired LRP: the part that only a new version changes, and the part that its owner
//! may change at any time.
//!
//! postcard encodes these types by position, so a released field is never moved, changed or removed.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    action::{Action, EnvVar},
    bindings::Bindings,
    convert::{Convert, both_ways},
    egress::EgressRule,
    publish::Publish,
    sandbox::Sandbox,
};
use crate::{
    cluster::labels::Selector,
    machine::encoding::added,
    secrets::{SecretName, SecretRefs},
};

/// The part of a desired LRP that only a new [`super::version`] changes, as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// Groups LRPs, see [`super::domain`].
    pub domain: Arc<str>,
    /// A URL: `preloaded:NAME`, or another scheme that a cell offers.
    pub rootfs: Arc<str>,
    /// Every process of an instance gets these variables.
    pub env: Vec<EnvVar>,
    /// Runs before `action`.
    pub setup: Option<Action>,
    pub action: Action,
    /// Runs again and again. An instance is healthy as long as this succeeds.
    pub monitor: Option<Action>,
    /// An instance that takes longer to become healthy counts as crashed; zero means no limit.
    pub start_timeout_secs: u32,
    /// Zero is unlimited.
    pub disk_mb: u32,
    /// Zero is unlimited.
    pub memory_mb: u32,
    /// From 0 to 100: the share of the CPUs among instances that compete for them.
    pub cpu_weight: u32,
    /// Whether instances run without a user namespace.
    pub privileged: bool,
    /// The ports that an instance listens on. The first becomes `CF_INSTANCE_PORT`.
    pub ports: Vec<u16>,
    /// The output is streamed under this name; empty for no stream.
    pub log_guid: Arc<str>,
    /// Names the source of the output; empty is `LOG`.
    pub log_source: Arc<str>,
    /// The use of resources is reported under this name; empty for no reports.
    pub metrics_guid: Arc<str>,
    pub egress_rules: Vec<EgressRule>,
    /// By environment variable.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub secrets: BTreeMap<Arc<str>, SecretName>,
    /// By the name of a file in `$CAPSTAN_SECRETS`.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub secret_files: BTreeMap<Arc<str>, SecretName>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub sandbox: Sandbox,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub publish: Vec<Publish>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub restart: RestartPolicy,
    /// The most indexes on one cell. The two copies of one index count once.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub per_cell: Option<u32>,
    /// Set in a [system LRP](super::system).
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub everywhere: Option<Selector>,
}

/// What follows when an instance exits with 0. Any other exit is a crash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartPolicy {
    /// It counts as a crash too.
    #[default]
    Always,
    /// The instance stays [idle](super::actual::NetInfo::is_idle).
    OnFailure,
}

/// The part of a desired LRP that its owner may change without a new version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MutableFields {
    /// Indices below this number have to run. In a system LRP, it counts the desired indices.
    pub instances: u32,
    /// By name, each a JSON value as compact text. [`super::endpoints`] and [`crate::ingress`] read some.
    pub routes: BTreeMap<Arc<str>, Arc<str>>,
    /// Any text of the owner's, at most 10,240 bytes.
    pub annotation: Arc<str>,
    /// Set by the cluster: see [`crate::ingress::routes`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub host_ranks: BTreeMap<Arc<str>, u64>,
    /// Set by the cluster since version 6: whether the entries of `routes.hosts` have options that are in effect.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub has_route_options: bool,
    /// The fields that its creator sent to Diego's API, and that were not stored. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub dropped_fields: Vec<Arc<str>>,
}

/// A partial update of the mutable fields of a desired LRP. A field that is `None` stays as it is, and any other is
/// replaced as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    pub instances: Option<u32>,
    pub routes: Option<BTreeMap<Arc<str>, Arc<str>>>,
    pub annotation: Option<Arc<str>>,
}

impl Definition {
    pub fn bindings(&self) -> Option<Arc<Bindings>> {
        Bindings::of(&self.sandbox, &self.publish)
    }

    /// Whether the [endpoints](super::endpoints) list its healthy instances.
    pub fn has_endpoints(&self) -> bool {
        !self.ports.is_empty() || self.publish.iter().any(Publish::is_endpoint)
    }

    /// The labels that the cells of its instances must have.
    pub fn selector(&self) -> &Selector {
        self.everywhere.as_ref().unwrap_or(&self.sandbox.selector)
    }

    /// Its setup, its action and its monitor.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.setup.iter().chain([&self.action]).chain(&self.monitor)
    }

    pub fn secret_refs(&self) -> SecretRefs {
        SecretRefs { env: self.secrets.clone(), files: self.secret_files.clone() }
    }
}

impl MutableFields {
    /// The mutable fields of a new LRP, before its first manifest changes them.
    pub(super) fn of_new(definition: &Definition) -> Self {
        let is_system = definition.everywhere.is_some();
        Self { instances: if is_system { 0 } else { 1 }, ..Self::default() }
    }

    /// Returns a copy with the values that `update` sets. All other fields stay as they are.
    pub(super) fn updated(&self, update: &Update) -> Self {
        let Self { instances, routes, annotation, host_ranks, has_route_options, dropped_fields } = self;
        Self {
            instances: update.instances.unwrap_or(*instances),
            routes: update.routes.as_ref().unwrap_or(routes).clone(),
            annotation: update.annotation.as_ref().unwrap_or(annotation).clone(),
            host_ranks: host_ranks.clone(),
            has_route_options: *has_route_options,
            dropped_fields: dropped_fields.clone(),
        }
    }
}

both_ways! {
    Definition = DesiredLrpCreate {
        domain, rootfs, env, setup, action, monitor, start_timeout_secs, disk_mb, memory_mb, cpu_weight, privileged,
        ports, log_guid, log_source, metrics_guid, egress_rules, secrets, secret_files, publish, restart,
        per_cell, everywhere;
        + sandbox
    }
}

impl Convert<RestartPolicy> for String {
    fn convert(&self) -> RestartPolicy {
        if self == "on-failure" { RestartPolicy::OnFailure } else { RestartPolicy::Always }
    }
}

impl Convert<String> for RestartPolicy {
    fn convert(&self) -> String {
        match self {
            Self::Always => String::new(),
            Self::OnFailure => "on-failure".to_owned(),
        }
    }
}
