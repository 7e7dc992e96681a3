//! Backups of the cluster, its stacks and its volumes in a restic repository (ADR 77).
//!
//! The repository is the truth about which backups exist. State has a [`catalog`] of them, and the [`job`]s that the
//! leader executes.
//!
//! * [`subjects`] finds what gets backups, and [`method`] how each volume is taken.
//! * [`schedule`] finds the jobs that are due, and [`health`] the problems.
//! * [`command`] has all changes. [`restore`] plans a restore, and commits its volumes.
//! * [`view`] makes the wire types.

pub mod catalog;
pub mod command;
pub mod health;
pub mod job;
pub mod method;
mod repository;
pub mod restore;
mod retention;
pub mod schedule;
mod store;
pub mod subjects;
pub mod view;

use std::sync::Arc;

use capstan_types::cluster::{BackupJobKind, BackupSubject};
use serde::{Deserialize, Serialize};

pub(crate) use self::{command::handle, store::PolicyRow};
pub use self::{
    repository::{
        INTERVAL_DEFAULT, INTERVAL_MAX, INTERVAL_MIN, Repository, RepositoryAccess, SealedAccess,
        check_interval,
    },
    retention::{DAYS_KEPT, HOURS_KEPT, MONTHS_KEPT},
    store::{Backups, BackupsEvent, SubjectStatus},
};
use crate::{
    machine::{event::Event, state::State},
    processes::volumes::VolumeEvent,
};

/// Why a command about backups was refused. Stored in replies: new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BackupRefusal {
    #[error("the cluster has no repository for backups: run capstan backup enable")]
    NoRepository,
    #[error("backups are disabled: run capstan backup enable")]
    Disabled,
    #[error("the cluster has not read the list of backups yet: capstan backup ls shows why")]
    NotScanned,
    #[error("{} has no backup{}", subject.described(), id.as_ref().map(|id| format!(" {id:.64}")).unwrap_or_default())]
    NoSuchBackup { subject: BackupSubject, id: Option<Arc<str>> },
    #[error("several backups begin with {0:.64}: give more digits, as capstan backup ls -o json shows them")]
    AmbiguousId(Arc<str>),
    #[error("there is no backup job {0}, or the cluster no longer keeps it")]
    NoSuchJob(u64),
    #[error("{} gets no backups: capstan backup ls lists what does", .0.described())]
    NoSuchSubject(BackupSubject),
    #[error("job {number}, a {}, has not ended: wait for it, or run capstan backup cancel {number}", kind.name())]
    Busy { number: u64, kind: BackupJobKind },
    #[error("{0}")]
    Invalid(Arc<str>),
    #[error("another attempt executes this job now, or it has ended")]
    StaleAttempt,
    #[error("the job cannot begin: {0}")]
    Waiting(Arc<str>),
    #[error("the repository exists, and the password does not open it")]
    WrongPassword,
    /// What restic has said to a server, and the next step.
    #[error("{message}\nnext: {next}")]
    Repository { message: String, next: String },
}

impl BackupRefusal {
    fn invalid(reason: impl Into<Arc<str>>) -> Self {
        Self::Invalid(reason.into())
    }
}

/// The changes of backups that follow from an event. `state` already includes it.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<Event> {
    let events = match event {
        Event::Volume(VolumeEvent { name, new_value: None })
            if state.backups.policy(name.as_str()).is_some() =>
        {
            vec![BackupsEvent::Policy { volume: name.clone(), new_value: None }]
        }
        _ => Vec::new(),
    };
    events.into_iter().map(Event::Backups).collect()
}
