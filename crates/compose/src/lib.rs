//! Runs the services of a compose file (compose-spec.io) as LRPs and tasks. The CLI and the `compose` step call this.
//!
//! [`up`] takes a stack through four stages. A rollback begins at the second, with stored manifests.
//!
//! | stage | result | modules |
//! |---|---|---|
//! | load | `LoadedStack` | `load` merges the files, and `convert` makes manifests of them |
//! | plan | `ProjectPlan` | [`plan`] compares them with a `survey`; `place` chooses cells, `due` tasks, `handover` writers |
//! | consent | `ApprovedPlan` | `data` finds what is at risk, and `consent` asks the cells and the user |
//! | execute | `PreparedRelease` | [`release`] submits and follows it; the leader calls `execute` (ADR 76) |
//!
//! [`down`], [`control`], [`restore`] and [`one_off`] are the other commands. The LRPs are the truth about what runs ([`deployed`]).
//! The cluster's [`record`] of a stack has what outlives them: the origins of its volumes, and its finished tasks (ADR 69).

mod backups;
pub mod builds;
pub mod certificates;
mod classic;
mod consent;
pub mod control;
mod convert;
mod data;
pub mod deployed;
pub mod down;
mod due;
mod error;
mod event;
mod execute;
pub mod files;
mod finding;
mod handover;
pub mod image;
mod load;
pub mod one_off;
mod output;
pub mod ownership;
mod pack;
mod place;
pub mod plan;
pub mod record;
pub mod release;
mod removal;
pub mod restore;
mod step;
mod survey;
#[cfg(test)]
mod tests;
pub mod up;

pub use self::{
    convert::split_words,
    due::ServiceAction,
    error::Error,
    event::{ConsentReply, Event, Observer, Signals},
    finding::Finding,
    load::Selection,
    step::{ComposeStep, ComposeStepError, StepCommand},
};

/// A command makes so many API calls about single services at a time.
const CALLS_AT_ONCE: usize = 16;

/// The LRP version of an API call that has no precondition or filter on it.
const ANY_VERSION: Option<u32> = None;
/// The `request` of an API call that names no pipeline request as its author.
const NO_REQUEST: Option<&str> = None;
/// The `limit` that lists only the newest version of an LRP.
const NEWEST_ONLY: Option<u64> = Some(1);
/// The `limit` that lists as many versions of an LRP as the server allows.
const DEFAULT_LIMIT: Option<u64> = None;
/// The `names` for which [`deployed::named`] selects every service.
const ALL_SERVICES: &[String] = &[];
