//! The pure core of Capstan: commands in; replies, events and changed rows out.
//!
//! Nothing here waits, reads a clock or a file, or generates a random number. So every node that applies the same
//! log has the same [`machine::state::State`], and a test needs no runtime.
//!
//! | module | has |
//! |---|---|
//! | [`machine`] | commands, State, rows, and how one entry is applied |
//! | [`cluster`] | members, workers, their labels, and the settings |
//! | [`requests`] | specs, steps, triggers, and live and finished requests |
//! | [`processes`] | LRPs, tasks and volumes |
//! | [`placement`] | the auction, and the work of each machine |
//! | [`auth`], [`blobs`], [`certificates`], [`secrets`], [`variables`] | further parts of State |
//! | [`history`] | public events, read from rows |
//!
//! Each part of State has its handlers, its `evolve` and its rows in one place.

/// Whether this build has the hooks of the simulator, the macros below. Only the simulator can activate them.
pub const HAS_SIMULATION_HOOKS: bool = cfg!(feature = "simulation");

/// `debug_assert!`, but also in the builds of tests. They have the hooks of the simulator, and no debug assertions.
#[macro_export]
macro_rules! dev_assert {
    ($($assertion:tt)+) => {
        if cfg!(debug_assertions) || $crate::HAS_SIMULATION_HOOKS {
            assert!($($assertion)+);
        }
    };
}

/// Whether this bug is planted, for the simulator to catch; `false` in every other build. Used by all crates. With a
/// statement after the name, it runs that statement if the bug is planted, so that the rule itself stays readable.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        $crate::mutants::is_planted($name)
    };
    ($name:literal, $bug:expr) => {
        if $crate::mutants::is_planted($name) {
            $bug;
        }
    };
}
/// `false`: no bugs are planted in this build.
#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        false
    };
    ($name:literal, $bug:expr) => {
        if false {
            $bug;
        }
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
pub mod backups;
pub mod blobs;
pub mod certificates;
pub mod cluster;
pub mod forwarding;
pub mod history;
pub mod ingress;
pub mod machine;
#[cfg(feature = "simulation")]
pub mod mutants;
pub mod placement;
#[cfg(feature = "simulation")]
pub mod probes;
pub mod processes;
pub mod requests;
pub mod secrets;
pub mod variables;

pub use capstan_base::{ids, time};
