//! Compose stacks: their records, their releases, and the one command that may change each (ADR 69 and 76).
//!
//! * `record`: clients write a record as a whole, with compare-and-swap.
//! * [`command`] has the other commands. `lock` admits one command at a time, and [`run`] stores the progress of the
//!   release that the leader executes.
//! * [`manifest`] has the stored manifests. `history` records releases, and drops old ones.
//! * [`releases`] and `rollback` compare releases with the LRPs, for readers.

pub mod command;
mod history;
mod lock;
pub mod manifest;
mod record;
pub mod releases;
mod rollback;
pub mod run;
mod services;
mod stacks;

use std::sync::Arc;

use capstan_types::cluster::{BackupJobKind, ComposeRecord, StackOperation};
use serde::{Deserialize, Serialize};

pub(crate) use self::{command::handle, record::put, stacks::RecordRow};
pub use self::{
    history::{GOOD_RELEASES_KEPT, HISTORY_BYTES_MAX, LOG_BYTES_MAX, REMOVED_STACKS_MAX, Release},
    lock::{Holder, LOCK_LIFETIME},
    record::{COMPOSE_RECORD_BYTES_MAX, PutCompose},
    services::{fingerprint, is_rehearsal, present_manifests, service_of},
    stacks::{COMPOSE_PROJECTS_MAX, ComposeEvent, Stack, Stacks},
};
use crate::{
    machine::{event::Event, state::State},
    processes::volumes::VolumeName,
};

/// Why a command about a compose stack was refused. Stored in replies: new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ComposeRefusal {
    #[error("there is no compose stack {0}")]
    NoSuchProject(Arc<str>),
    #[error("another command has changed the compose stack {0}: read it again")]
    Changed(Arc<str>),
    #[error(
        "a compose record needs a name of a-z, 0-9, - and _, valid names of volumes, and at most {} releases in ascending order",
        ComposeRecord::RELEASES_MAX
    )]
    Invalid,
    #[error(
        "the volume {volume} belongs to the compose stack {owner}: declare a volume with a name of its own"
    )]
    VolumeTaken { volume: VolumeName, owner: Arc<str> },
    #[error("cannot roll back to release {to}: {reason}")]
    Rollback { to: u32, reason: String },
    #[error("release {release}{} is running", of_caller(by))]
    Running { release: u32, by: Arc<str> },
    #[error("compose {}{} is running", operation.name(), of_caller(by))]
    Locked { operation: StackOperation, by: Arc<str> },
    #[error("another command has taken the stack {0} meanwhile")]
    LockLost(Arc<str>),
    #[error("the stack has no release {0}, or no longer keeps it")]
    NoSuchRelease(u32),
    #[error("the stack has no manifest {0:.64}, or no longer keeps it")]
    NoSuchManifest(Arc<str>),
    #[error("the step of {0:.256} needs the guid of that service, and a manifest with that guid")]
    InvalidStep(Arc<str>),
    #[error("another attempt executes this release now, or it has ended")]
    StaleAttempt,
    #[error("this release has already started {0}")]
    TaskStarted(Arc<str>),
    #[error("a plan has at most {} steps, and one for each service", run::STEPS_MAX)]
    InvalidPlan,
    #[error("a {} is running; capstan backup cancel {number} ends it", kind.name())]
    BackupJob { number: u64, kind: BackupJobKind },
}

/// ` by NAME`, or nothing for a caller without a name.
pub fn of_caller(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!(" by {name}") }
}

/// The guid of the LRP or the task of a service.
pub fn guid_of(project: &str, service: &str) -> String {
    format!("{project}-{}", service.replace('.', "-"))
}

/// The changes of stacks that follow from an event. `state` already includes it.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<Event> {
    match event {
        Event::Volume(event) => record::follow_volume(state, event),
        Event::Task(event) => Vec::from_iter(run::follow_task(state, event)),
        _ => Vec::new(),
    }
}
