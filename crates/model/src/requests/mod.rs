//! Requests: their stored form, and the rules by which their jobs run and end.
//!
//! [`graph`] expands a request into its chain before anything is stored. A [`command`] leads to [`event`]s in
//! `handle`; the events change [`LiveRequests`]. Each file has the rules of one subject:
//!
//! * `draft`: the consequences of a command
//! * `ownership`: the node that runs a request
//! * [`parts`], [`hosts`], `placing`, [`offers`]: jobs that run on other machines than the owner
//! * `retry`: the end of a try, and the next one
//! * `sequence`: the sequences around a failed job
//! * `pacing`: the limit on expansions that run at a time
//! * `expiry`: timeouts
//! * `approval`: decisions
//! * `pause`, `stop`: pausing, resuming and stopping
//! * `locks`: locks, limits and priorities
//! * `children`: child requests; `step_ends`: the ends of [steps](crate::requests::steps)
//! * `kept_jobs`: retries of finished requests, which [`request_retry`] plans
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
pub mod request;
pub mod run;
pub mod spec;
pub mod spec_store;
pub mod steps;
pub mod terms;
pub mod trace;
pub mod triggers;
pub mod view;

pub use self::{
    archive_indexes::{ARG_TEXT_BYTES_MAX, ARGS_INDEXED_MAX, ArgTerm, Indexed},
    archive_rows::{ChildRow, FinishedJob},
    live::LiveRequests,
    placement::{ownership::TAKEN_OVER_MAX, placing::UNMATCHED_WAIT_MAX},
};
pub(crate) use self::{
    archive_indexes::{Index, LENGTH_CLASSES, newest_first},
    archive_rows::{
        CreatedHead, FinishedDataRow, FinishedRow, FinishedTermsRow, JobLogRow, decision_key, finished_key,
        job_log_key, retries_key,
    },
    build::label::Label,
    check::check,
    fingerprint::{Fingerprint, WantedFingerprint},
    placement::placing::{WaitQueue, Waiter},
    tries::{TryRow, shortened},
};
