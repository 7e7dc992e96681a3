//! The fields of Diego that have no effect on an LRP or a task, and why.

use std::sync::Arc;

use super::{
    action::ActionKind,
    definition::Definition,
    network_policy::{self, has_own_network},
};
use crate::{machine::state::State, processes::task::definition::TaskDefinition};

/// The fields that Diego's API stores only while they are enforced.
pub const STORED_IF_ENFORCED: [&str; 3] = ["check_definition", "max_pids", "suppress_log_output"];

/// Why a field has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Reason {
    #[display("it needs capstan settings set diego_fields enforce")]
    SettingOff,
    #[display("it needs capstan settings set diego_fields enforce before the LRP or the task is created")]
    Dropped,
    #[display("it needs cluster version 7 before the LRP or the task is created")]
    TooEarly,
    #[display("it works only for a container with a network of its own")]
    NoOwnNetwork,
    #[display("it works only for a container")]
    NoContainer,
    #[display("Capstan does not support it")]
    Unsupported,
    #[display("Diego ignores it too; max_pids limits the processes of a container")]
    IgnoredByDiego,
    #[display("a manifest cannot have it, so the new version keeps all output")]
    NotInManifest,
}

/// The stored fields of an LRP or a task that may lack their effect.
#[derive(Debug, Clone, Copy)]
pub struct DiegoFields {
    has_disk_mb: bool,
    has_egress_rules: bool,
    is_privileged: bool,
    has_image: bool,
    has_own_network: bool,
}

impl From<&Definition> for DiegoFields {
    fn from(lrp: &Definition) -> Self {
        Self {
            has_disk_mb: lrp.disk_mb > 0,
            has_egress_rules: !lrp.egress_rules.is_empty(),
            is_privileged: lrp.privileged,
            has_image: capstan_types::Image::from_rootfs(&lrp.rootfs).is_some(),
            has_own_network: has_own_network(&lrp.rootfs, &lrp.sandbox),
        }
    }
}

impl From<&TaskDefinition> for DiegoFields {
    fn from(task: &TaskDefinition) -> Self {
        Self {
            has_disk_mb: task.disk_mb > 0,
            has_egress_rules: !task.egress_rules.is_empty(),
            is_privileged: task.privileged,
            has_image: capstan_types::Image::from_rootfs(&task.rootfs).is_some(),
            has_own_network: has_own_network(&task.rootfs, &task.sandbox),
        }
    }
}

/// Whether the cluster or the project of an LRP or a task has turned Diego's fields on.
pub fn is_on(state: &State, guid: &str) -> bool {
    network_policy::scope(state, network_policy::project_of(state, guid)).enforces_diego_fields
}

impl DiegoFields {
    /// Lists the fields of Diego's API that have no effect, each with the reason: first the stored ones, then those
    /// that were `dropped` when the LRP or the task was created.
    pub fn unenforced<'a>(
        self,
        state: &State,
        guid: &str,
        dropped: &'a [Arc<str>],
    ) -> Vec<(&'a str, Reason)> {
        let needs_setting = self.has_disk_mb || self.has_egress_rules;
        let lacks_setting = needs_setting && !is_on(state, guid);
        let mut fields: Vec<(&'a str, Reason)> = Vec::new();
        if self.has_disk_mb && lacks_setting {
            fields.push(("disk_mb", Reason::SettingOff));
        }
        if self.has_egress_rules && !self.has_own_network {
            fields.push(("egress_rules", Reason::NoOwnNetwork));
        } else if self.has_egress_rules && lacks_setting {
            fields.push(("egress_rules", Reason::SettingOff));
        }
        if self.is_privileged {
            fields.push(("privileged", Reason::Unsupported));
        }
        fields.extend(dropped.iter().map(|field| (&**field, self.why_dropped(field))));
        fields
    }

    /// Returns why a field that was sent to Diego's API was not stored.
    fn why_dropped(self, field: &str) -> Reason {
        match field {
            "max_pids" if !self.has_image => Reason::NoContainer,
            _ if STORED_IF_ENFORCED.contains(&field) => Reason::Dropped,
            "checksum_value" => Reason::TooEarly,
            "nproc" => Reason::IgnoredByDiego,
            _ => Reason::Unsupported,
        }
    }
}

/// Returns the field that an LRP would lose if a manifest replaced its definition, with the reason. Only Diego's API
/// can set that field.
pub fn lost_to_manifest(state: &State, guid: &str) -> Option<(&'static str, Reason)> {
    let is_silent = |kind: &ActionKind| matches!(kind, ActionKind::Run(run) if run.suppress_log_output);
    let has_silent_action =
        state.lrps.desired(guid)?.definition.actions().any(|action| action.has(&is_silent));
    has_silent_action.then_some(("suppress_log_output", Reason::NotInManifest))
}
