//! Runs the services of a compose file (compose-spec.io) as LRPs and tasks. The CLI and the `compose` step call this.
//!
//! | stage | modules |
//! |---|---|
//! | load | `load` merges the files |
//! | convert | `convert` makes manifests of them |
//! | plan | [`plan`] compares them with the cluster; `place` chooses cells, `due` tasks, and `data` finds what is at risk |
//! | execute | [`up`], [`down`], [`control`], [`one_off`] and [`releases`]; `starter` orders the services |
//!
//! The LRPs are the truth about what runs ([`deployed`]). The cluster's [`record`] of a stack has what outlives them:
//! the origins of its volumes, its finished tasks and its releases (ADR 69).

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
pub mod files;
mod finding;
pub mod image;
mod load;
pub mod one_off;
mod output;
pub mod ownership;
mod pack;
mod place;
pub mod plan;
mod planner;
pub mod record;
pub mod releases;
mod removal;
mod starter;
mod step;
#[cfg(test)]
mod tests;
pub mod up;
mod watch;

pub use self::{
    convert::split_words,
    due::ServiceAction,
    error::Error,
    event::{ConsentReply, Event, Observer},
    finding::Finding,
    load::Selection,
    step::{ComposeStep, ComposeStepError},
};
