//! LRPs, tasks and actions as callers send and read them: the JSON of Diego's Receptor of November 2015, byte
//! for byte. Only `manifest` has members that Diego does not have.
//!
//! The client, the API, the command line and manifests share these types. They have no rules: the model
//! checks the values and turns them into its stored types.

#![warn(missing_docs)]

mod action;
mod egress;
mod lrp;
mod manifest;
mod names;
mod task;

use serde::{Deserialize, Deserializer};

pub use self::{
    action::{
        Action, Download, EmitProgress, EnvironmentVariable, List, ResourceLimits, Run, Timeout, Try, Upload,
    },
    egress::{EgressRule, IcmpInfo, PortRange},
    lrp::{DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate, ModificationTag, Routes},
    manifest::{Health, LrpManifest, OwnMembers, StopRules, UpdateRules},
    names::member_names,
    task::{Task, TaskCreate, TaskState},
};

/// Reads `null` as an empty list or map, for `#[serde(deserialize_with)]`.
///
/// # Errors
/// The value is neither `null` nor a `T`.
pub fn null_is_empty<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: Deserializer<'de>,
{
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}
