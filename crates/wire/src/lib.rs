//! The wire types: the JSON that the server, the client, the CLI and the web UI share.
//!
//! * [`cluster`]: the JSON under `/cluster/v1`.
//! * [`spin_cycle`]: the JSON under `/api/v1`, byte for byte that of Spin Cycle 2.1.1.
//! * [`receptor`]: the JSON under `/v1`, byte for byte that of Diego's Receptor of November 2015. Its LRPs,
//!   tasks and actions are also at the root of this crate, beside [`LrpManifest`], which adds fields to them.
//! * [`short`]: expands the short forms of manifests, such as `name` and `image`.
//! * [`doctor`]: finds the problems of a cluster in the status of its nodes.
//! * [`attention`]: selects what needs a person, for `capstan status` and the web UI.
//! * [`legacy`]: reads facts out of the messages of older releases.
//! * [`input`]: parses strings that people type, such as `2h` or `state:FAIL`.
//! * [`words`]: formats times, durations, sizes and values for people.
//!
//! This crate does no IO. The model validates the values, and converts them to its stored types.

#![warn(missing_docs)]

pub mod attention;
pub mod cluster;
pub mod doctor;
pub mod input;
pub mod legacy;
pub mod receptor;
pub mod short;
pub mod spin_cycle;
pub mod words;

mod action;
mod checks;
mod container;
mod egress;
mod extras;
mod image;
mod image_config;
mod lrp;
mod manifest;
mod names;
mod selector;
mod task;

use serde::{Deserialize, Deserializer};

pub use self::{
    action::{
        Action, Download, EmitProgress, EnvironmentVariable, List, ResourceLimits, Run, Timeout, Try, Upload,
    },
    checks::{CheckDefinition, HttpCheck, PortCheck, TcpCheck},
    container::{Container, File, Mount, Network, Ulimit},
    egress::{EgressRule, IcmpInfo, PortRange},
    extras::{Extended, Extras, OneOff, PathOptions, TIME_ZONE_PATHS, VolumeComparison},
    image::{IMAGE_SCHEME, Image, InvalidImage},
    image_config::{ImageConfig, ImageHealth},
    lrp::{DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate, ModificationTag, Routes},
    manifest::{Health, LrpManifest, OwnMembers, StopRules, UpdateRules},
    names::member_names,
    selector::Selector,
    task::{Task, TaskCreate, TaskState},
};

/// The header with the log index of the state that a response shows. In an HTTP request, the index that the
/// node must have applied before it responds.
pub const INDEX_HEADER: &str = "X-Capstan-Index";

/// The header with the value of `after` for the next page of a list; absent on the last page.
pub const NEXT_HEADER: &str = "X-Capstan-Next";

/// The header of a response whose lines the parameter `grep` has filtered. Older nodes ignore that parameter.
pub const FILTERED_HEADER: &str = "X-Capstan-Filtered";

/// The header that narrows the roles of a call to one project. Nodes before 0.4.0 ignore it.
pub const PROJECT_HEADER: &str = "X-Capstan-Project";

/// The header that makes a write safe to repeat: a retry with the same key and body gets the first response
/// again.
pub const IDEMPOTENCY_HEADER: &str = "Idempotency-Key";

/// For `#[serde(skip_serializing_if)]`.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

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
