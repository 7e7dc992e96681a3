//! The stored form of a task: the part that never changes.
//!
//! postcard encodes this type by position, so a released field is never moved, changed or removed.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::TaskCreate;
use serde::{Deserialize, Serialize};

use crate::{
    machine::encoding::added,
    processes::lrp::{
        action::{Action, EnvVar},
        actual::ResourceNeeds,
        bindings::Bindings,
        convert::{Convert, both_ways},
        egress::EgressRule,
        guid::Guid,
        sandbox::Sandbox,
    },
    secrets::{SecretName, SecretRefs},
};

/// The immutable part of a one-off task: what it runs, and with which resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDefinition {
    /// Groups tasks; it has no other effect.
    pub domain: Arc<str>,
    /// A URL: `preloaded:NAME`, or another scheme that a cell offers.
    pub rootfs: Arc<str>,
    /// Every process of the task gets these variables.
    pub env: Vec<EnvVar>,
    pub action: Action,
    /// Zero is unlimited.
    pub disk_mb: u32,
    /// Zero is unlimited.
    pub memory_mb: u32,
    /// From 0 to 100: the share of the CPUs among tasks and instances that compete for them.
    pub cpu_weight: u32,
    /// Whether the task runs without a user namespace.
    pub privileged: bool,
    /// The file whose content becomes the result, as an absolute path; empty means no result.
    pub result_file: Arc<str>,
    /// The URL that is called when the task has ended; empty is none.
    pub completion_callback_url: Arc<str>,
    /// The output is streamed under this name; empty for no stream.
    pub log_guid: Arc<str>,
    /// Names the source of the output; empty is `LOG`.
    pub log_source: Arc<str>,
    /// The use of resources is reported under this name; empty for no reports.
    pub metrics_guid: Arc<str>,
    /// Any text of the owner's, at most 10,240 bytes.
    pub annotation: Arc<str>,
    pub egress_rules: Vec<EgressRule>,
    /// By environment variable.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub secrets: BTreeMap<Arc<str>, SecretName>,
    /// By the name of a file in `$CAPSTAN_SECRETS`.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub secret_files: BTreeMap<Arc<str>, SecretName>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub sandbox: Sandbox,
}

both_ways! {
    TaskDefinition = TaskCreate {
        domain, rootfs, env, action, disk_mb, memory_mb, cpu_weight, privileged, result_file, completion_callback_url,
        log_guid, log_source, metrics_guid, annotation, egress_rules, secrets, secret_files;
        + sandbox
    }
}

impl TaskDefinition {
    /// The resources that the task takes of a cell.
    pub fn needs(&self) -> ResourceNeeds {
        ResourceNeeds { memory_mb: self.memory_mb, disk_mb: self.disk_mb }
    }

    pub fn bindings(&self) -> Option<Arc<Bindings>> {
        Bindings::of(&self.sandbox, &[])
    }

    pub fn secret_refs(&self) -> SecretRefs {
        SecretRefs { env: self.secrets.clone(), files: self.secret_files.clone() }
    }

    /// The manifest that creates this task.
    pub fn manifest(&self, guid: &Guid) -> TaskCreate {
        TaskCreate { task_guid: guid.to_string(), ..self.convert() }
    }
}
