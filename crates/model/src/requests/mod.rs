//! Requests: their stored form, and the rules by which their jobs run and end.
//!
//! [`build`] expands a [`spec`], or a file of [`steps`], into a chain. A [`command`] leads to [`event`]s by the rules of
//! [`run`] and [`placement`], and the events change [`LiveRequests`]. A finished request is in the [`archive`].
//!
//! Actors and the API read through [`LiveRequests`] and [`view`]. An [`outline`] shows a request as the
//! author of its specs wrote it.

mod archive_indexes;
mod archive_rows;
mod changed_jobs;
mod check;
mod fingerprint;
mod indexes;
mod live;
mod live_rows;
mod tries;

pub mod archive;
pub mod build;
pub mod command;
pub mod event;
pub mod job;
pub mod json;
pub mod outline;
pub mod output;
pub mod placement;
pub mod policy;
pub mod project;
pub mod request;
pub mod run;
pub mod spec;
pub mod spec_store;
pub mod steps;
pub mod trace;
pub mod triggers;
pub mod view;

pub use self::{
    archive_indexes::{ARG_TEXT_BYTES_MAX, ARGS_INDEXED_MAX, ArgTerm, IndexValues},
    archive_rows::{ChildRow, FinishedDataRow, FinishedJob},
    live::LiveRequests,
    placement::{ownership::TAKEN_OVER_MAX, placing::UNMATCHED_WAIT_MAX},
};
pub(crate) use self::{
    archive_indexes::{Index, LENGTH_CLASSES, newest_first},
    archive_rows::{
        CreatedHead, FinishedRow, FinishedTermsRow, JobLogRow, finished_key, retries_key, try_key,
    },
    build::label::Label,
    check::check,
    fingerprint::{Fingerprint, WantedFingerprint},
    indexes::SlotOrder,
    placement::placing::{WaitQueue, Waiter},
    tries::{TryRow, shortened},
};
