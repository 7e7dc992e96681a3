//! Tasks: work that runs at most once, on one cell.
//!
//! A task waits, runs, and is complete. Then its owner deletes it, or Capstan calls its callback and removes
//! it. [`validate`] checks the JSON of owners. `handle` turns a [`command`] into events, and the events
//! change [`Tasks`]. [`convergence`] lists the steps that follow from time and lost cells. Time limits and
//! messages are Diego's.

mod check;
mod handle;
mod indexes;
mod live;
mod live_rows;

pub mod command;
pub mod convergence;
pub mod definition;
pub mod validate;

pub(crate) use self::{check::check, handle::handle, live::TaskRow};
pub use self::{
    handle::RESULT_BYTES_MAX,
    live::{Task, TaskCompletion, TaskCounts, TaskEvent, TaskPhase, TaskResult, Tasks},
};
