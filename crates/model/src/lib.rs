//! The pure core of Capstan: commands in; replies, events and changed rows out.
//!
//! Nothing here waits, reads a clock or a file, or draws a random number. So every node that applies the same
//! log has the same [`machine::state::State`], and a test needs no runtime.
//!
//! # One command
//!
//! 1. A proposer draws the ids it needs and seals a [`machine::command::Command`] under its [`ids::CommandId`]. The
//!    bytes made there are the bytes in the log ([`machine::command::Sealed`]). The leader gathers a batch into a
//!    [`machine::command::Entry`] and stamps it with [`log_time`].
//! 2. [`machine::apply::apply`] takes the committed entry. A command that was executed before gets its old reply, from
//!    [`session`] or [`idempotency`]. Otherwise the command's handler reads State and decides: a
//!    [`machine::rejection::Rejection`], or an answer and [`event`]s.
//! 3. `State::evolve` applies the events. It is the only code that changes State. It passes the old and the
//!    new form of each changed value to the [`machine::rows::RowSink`], which encodes the row and updates the
//!    checksum. The rows of live requests follow once, at the end of the entry.
//! 4. The caller writes the [`machine::rows::RowChange`]s and publishes a clone of State. That costs a few reference
//!    counts, since the maps are persistent. [`machine::state::State::load`] of all rows ever written gives an equal
//!    State.
//!
//! # Modules
//!
//! * Input: [`command`]. Output: [`reply`], [`rejection`], [`event`], [`rows`]. Their bytes: [`encoding`].
//! * State: [`state`], and its parts [`cluster`], [`nodes`], [`session`], [`idempotency`], [`settings`],
//!   [`variables`], [`spec_store`], [`workflow`], [`lrp`], [`task`], [`volumes`], [`auth`], [`secrets`] and
//!   [`triggers`], each with its handlers, its `evolve` and its rows in one place.
//! * The members of the cluster: [`members`]. The formats that they may use: [`versions`]. A cluster with the
//!   content of another one: [`new_cluster`].
//! * Machines without a Raft log: [`workers`]. Names and labels of all machines, and selectors: [`labels`].
//! * The most memory that State may take: [`budget`].
//! * Placement of instances and tasks: [`auction`].
//! * The work of one machine, and its reports: [`assignment`].
//! * Text and YAML from users' files: [`text_file`].
//! * Request specs and their linter: [`spec`]. The steps format at run time: [`steps`]. Finished requests, read from rows: [`archive`]. Public events,
//!   read from rows: [`history`].
//! * Invariants: [`invariant`].

/// Whether this bug is planted, for the simulator to catch; `false` in every other build. Used by all crates.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        $crate::mutants::is_planted($name)
    };
}
/// `false`: no bugs are planted in this build.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        false
    };
}

/// Counts, for the simulator, that something rare has happened; does nothing in every other build. A
/// condition may follow the name.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {
        $crate::probes::reached($name)
    };
    ($name:literal, $happens:expr) => {
        if $happens {
            $crate::probes::reached($name);
        }
    };
}
/// Does nothing in this build.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! sometimes {
    ($name:literal) => {};
    ($name:literal, $happens:expr) => {
        if false {
            let _: bool = $happens;
        }
    };
}

/// Whether the simulator takes a rarer path that is also legal, such as a smaller batch or a later timer.
/// `false` in every other build.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        $crate::probes::disturbs($name)
    };
}
/// `false` in this build.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        false
    };
}

/// A place where the simulator may crash the node, or cause a panic.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! failpoint {
    ($name:literal) => {
        $crate::probes::passing($name)
    };
}
/// Does nothing in this build.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! failpoint {
    ($name:literal) => {
        ()
    };
}

pub mod auth;
pub mod cluster;
pub mod history;
pub mod ids;
pub mod machine;
#[cfg(feature = "simulation")]
pub mod mutants;
pub mod placement;
#[cfg(feature = "simulation")]
pub mod probes;
pub mod processes;
pub mod requests;
pub mod secrets;
pub mod text_file;
pub mod time;
pub mod variables;
