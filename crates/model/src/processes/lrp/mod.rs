//! Long-running processes: the desired LRPs, their instances, and the rules that keep both in step.
//!
//! Names and behaviour are Diego's. `docs/reference/compatibility.md` lists the differences.
//!
//! * A desired LRP ([`desired`]) is a [`definition`], a number of instances, and a [`tag`]. Each index has
//!   one or two records ([`actual`]) on [`cell`]s. [`isolation`] describes the separation between instances.
//! * A [`sandbox`] is the container, [`network`], volumes and files of an instance or a task. Pins and fixed
//!   ports ([`publish`]) are the [`bindings`] of a record to its cell.
//! * [`validate`] checks the JSON of owners before it becomes a [`command`]. `convert` turns JSON into the
//!   stored form and back.
//! * A command leads to [`event`]s, and the events change [`Lrps`]: `handle` has the commands of owners and
//!   cells, `report` those about instances, `placement` the result of an auction. All use `draft`.
//! * A manifest gives an LRP a [`version`], and [`rollout`] replaces the instances of the previous one.
//! * A [`Summary`] has the numbers of an LRP, and its worst problem.
//! * [`convergence`] lists the steps that are due without a command.
//! * A [`system`] LRP has one instance on each matching cell. `consequences` lets instances follow cells and
//!   labels.
//! * [`restart`] has the rules for nodes that restart while their instances run, and `stranded` those for nodes that
//!   return after the cluster has given them up.
//! * [`network_policy`] limits the calls of containers. [`exposure`] lists what is not private, and [`enforcement`] the
//!   fields of Diego that have no effect.
//! * [`endpoints`] has the healthy instances by name, for readers of the state.
//!
//! A command takes full effect within its entry: after it, each desired index has a record, and the cell of
//! every other index was asked to stop it. So no record is ever missing or left over, and nothing has to
//! search for such records.

mod changed;
mod check;
mod consequences;
pub(crate) mod convert;
mod counts;
mod draft;
mod handle;
mod indexes;
mod live;
mod live_rows;
mod placement;
mod report;
mod stranded;
mod summary;

pub mod action;
pub mod actual;
pub mod addresses;
pub mod bindings;
pub mod cell;
pub mod checks;
pub mod command;
pub mod convergence;
pub mod crash;
pub mod definition;
pub mod desired;
pub mod domain;
pub mod egress;
pub mod endpoints;
pub mod enforcement;
pub mod event;
pub mod exposure;
pub mod guid;
pub mod network;
pub mod network_policy;
pub mod publish;
pub mod restart;
pub mod rollout;
pub mod sandbox;
pub mod system;
pub mod tag;
pub mod validate;
pub mod version;

pub use capstan_base::isolation;

pub(crate) use self::{
    check::check,
    handle::{check_definition, expire_domains, follow, handle},
    rollout::answer,
};
pub use self::{
    counts::Counts,
    live::{KeyedRecord, Lrps},
    report::REASON_BYTES_MAX,
    summary::Summary,
};
