//! The guardian: a process that starts all other processes of a node, reads their output, and ends them in
//! time.
//!
//! One thread does everything, without a runtime or a database. So the guardian keeps its promises when the
//! node is slow, stopped or dead. Two more threads write output to files, so that the first never waits for a
//! disk.
//!
//! There are two ways to run a guardian:
//!
//! * **As a child of its node** ([`Guardian::launch`]), on a socket pair. It ends with the node, and so does
//!   everything else.
//! * **As a service** ([`serve`]), at a socket in the data directory. It serves one node after the other.
//!   Instances and steps continue while a node restarts.
//!
//! The guardian promises:
//!
//! * **Once.** A key has at most one process in an incarnation of the node. A step of an instance has at most
//!   one, in all incarnations together.
//! * **No escape.** Everything that a process starts stays below its keeper, daemons too.
//! * **No orphans.** When the lease of the node ends, all jobs get SIGKILL. When its socket closes, they do
//!   too, and all instances with them. A service spares the instances for 60 seconds, until the next node
//!   begins. It also spares a try for its grace period, and the next node may adopt that.
//! * **Complete ends.** The guardian reports the end of a job when nothing of the job is alive and its output
//!   is read. The report has the last 64 KiB of each stream. While the job runs, the node can read its output
//!   with the times. A try that writes more has all its output in [files](logs).
//!
//! Instances of long-running processes do not depend on the lease. Daemons that they start may run until the
//! instance ends. Cgroups limit them, where the machine allows that.
//!
//! A service always runs the binary of its node. After an upgrade it continues with the new binary in the
//! same process, and no process below it ends.
//!
//! If the guardian dies, each keeper kills everything below it. The node kills the marked processes that are
//! left ([`kill_marked`]) and exits. The next node or service does the same before it starts any process
//! ([`clean_up`]). One case is not covered: a daemon without the environment of its job survives if its
//! keeper and the guardian are killed together.
//!
//! | part | modules |
//! |---|---|
//! | the node's side | [`client`], [`cleanup`] |
//! | both sides | [`protocol`], [`socket`], [`clock`], [`scratch`], [`environment`] |
//! | the guardian | [`command`], [`event_loop`], [`link`], [`lock`], [`lease`], [`log`] |
//! | its jobs | [`register`], [`kept_tries`], [`child`], [`captured`], [`timed`], [`logs`], [`drain`], [`defaults`] |
//! | its instances | [`instances`], [`instance`], [`network`], [`pause`], [`recorder`], [`output`] |
//! | the limits of its instances, and the resources in use | [`cgroup`], [`usage`] |
//! | work as another user | [`work`], [`capabilities`] |
//! | a guardian that outlives its nodes | [`service`] |
//! | the process between it and a program | [`keeper`] |
//! | the guardian and its keepers | [`signals`], [`processes`], [`memory_file`] |
//! | messages to systemd | [`notify`] |
//!
//! Of `capstan-model` this crate uses ids, times and other plain values. It knows neither the replicated
//! state nor Raft.

mod capabilities;
pub mod captured;
mod cgroup;
mod child;
mod cleanup;
pub mod client;
mod clock;
pub mod command;
mod containers;
mod defaults;
mod deleted_files;
mod drain;
mod environment;
mod event_loop;
pub mod forwarding;
mod instance;
mod instances;
pub mod keeper;
pub mod kept_tries;
pub mod lease;
mod link;
mod lock;
mod log;
pub mod logs;
pub mod memory_file;
pub mod network;
pub mod notify;
pub mod output;
mod pause;
mod processes;
pub mod protocol;
mod recorder;
pub mod register;
pub mod scratch;
mod service;
mod signals;
mod socket;
mod timed;
mod usage;
mod work;

pub use self::{
    cleanup::{Cleanup, clean_up, kill_marked},
    client::{launch::Guardian, reach::ServiceError},
    clock::BootTime,
    command::serve,
    lock::LOCK_FILE,
    processes::{STOP_WAIT, own_children, terminate_all},
    protocol::key::{ProcessKey, TryKey},
    service::NODE_WAIT,
    socket::SOCKET_FILE,
};
