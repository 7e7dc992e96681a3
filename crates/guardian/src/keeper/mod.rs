//! Keepers: one process between the guardian and each program (ADR 23).
//!
//! A keeper starts the program as its child. Every process below a keeper that loses its parent
//! becomes a child of the keeper, because the keeper is their subreaper. This holds for daemons too, with any
//! session, name and environment. So the process tree alone shows which program a process belongs to.
//!
//! The guardian sends a task through a socket and orders as signals ([`KeeperOrder`](crate::signals::KeeperOrder)),
//! and reads the end of the program from a pipe ([`KeeperReport`]). When nothing is left below it, the keeper of a job
//! waits for the next job, and that of an instance exits. If the guardian dies, its keepers kill everything below
//! them. If a keeper is killed, the guardian kills the processes that were below it.
//!
//! A keeper does not get the environment of its program: a library in `LD_PRELOAD` could start threads in it,
//! and a process with several threads must not fork.
//!
//! | module | runs in |
//! |---|---|
//! | [`pool`] | the guardian |
//! | [`fork_server`] | the process that forks keepers |
//! | [`supervise`] | a keeper |
//! | [`exec`], [`rights`], [`command_line`] | the process that becomes the program |
//! | [`launcher`] | a keeper, and the launcher that it has forked |
//! | [`task`], [`plan`] | the guardian and a keeper |

mod command_line;
pub mod exec;
mod fork_server;
pub mod launcher;
mod plan;
mod pool;
mod rights;
mod supervise;
mod task;

use std::os::unix::net::UnixStream;

use nix::{sys::signal::Signal, unistd::Pid};
use serde::{Deserialize, Serialize};

pub use self::fork_server::main;
pub(crate) use self::{
    plan::{Isolation, ProgramPlan},
    pool::KeeperPool,
    rights::find_user,
    task::{Files, Survivors, Task},
};
use crate::protocol::End;

/// The end of a program if its keeper ended without a report: the kernel then kills the program.
pub(crate) const ENDED_WITH_KEEPER: End = End::Signalled(Signal::SIGKILL as i32);

/// The guardian's handle of a keeper, the shim process between it and one program. Without it, the keeper gets no
/// further task and exits after its last one.
#[derive(Debug)]
pub(crate) struct Keeper {
    pub(crate) pid: Pid,
    pub(crate) socket: UnixStream,
}

/// The end of a program, as its keeper reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProgramEnd {
    /// The exit code or signal, or the reason that the program never ran.
    pub(crate) end: End,
    /// Whether the program got SIGTERM while it ran.
    pub(crate) got_sigterm: bool,
}

/// What a keeper (a program's shim process) has reported so far.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeeperReport {
    /// Whether the program was executed.
    pub(crate) was_executed: bool,
    /// `None` while the program runs.
    pub(crate) ending: Option<ProgramEnd>,
    /// Whether nothing is left below the keeper of a job, and it waits for the next one.
    pub(crate) is_idle: bool,
    pub(crate) is_scratch_removed: bool,
}

/// One message in the pipe to the guardian, which may run a later binary than its keeper. So a released
/// variant never changes, and new ones go at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Executed,
    Ended(ProgramEnd),
    Idle { is_scratch_removed: bool },
}

impl KeeperReport {
    /// Reads everything that a keeper has written so far.
    pub(crate) fn read(mut written: &[u8]) -> Self {
        let mut report = Self::default();
        while let Ok((message, rest)) = postcard::take_from_bytes(written) {
            match message {
                Message::Executed => report.was_executed = true,
                Message::Ended(ending) => report.ending = Some(ending),
                Message::Idle { is_scratch_removed } => {
                    report = Self { is_idle: true, is_scratch_removed, ..report }
                }
            }
            written = rest;
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_while_it_is_written() {
        let ending = ProgramEnd { end: End::Exited(3), got_sigterm: true };
        let written: Vec<u8> = [Message::Executed, Message::Ended(ending)]
            .iter()
            .flat_map(|message| postcard::to_stdvec(message).unwrap())
            .collect();
        assert_eq!(written, [0, 1, 0, 6, 1], "later guardians read these bytes");
        let executed = KeeperReport { was_executed: true, ..KeeperReport::default() };
        assert_eq!(KeeperReport::read(&[]), KeeperReport::default());
        for count in 1..written.len() {
            assert_eq!(KeeperReport::read(&written[..count]), executed, "{count} bytes");
        }
        assert_eq!(KeeperReport::read(&written), KeeperReport { ending: Some(ending), ..executed });
    }
}
