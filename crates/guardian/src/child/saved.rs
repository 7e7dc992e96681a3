//! A running try as another version of this binary gets it (`service/state.rs`).

use std::{io, os::fd::AsFd};

use capstan_base::time::Timestamp;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::{Child, Exit, Input, KeeperEnd};
use crate::{
    captured::Tail,
    cgroup::Cgroup,
    clock::BootTime,
    drain::{Drain, Sink},
    keeper::Keeper,
    protocol::KillReason,
    service::handover::{Handle, InheritedFiles, OutgoingFiles},
    timed::TimedTail,
};

/// A job's running process, serialized for a live upgrade of the guardian (the process supervisor).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedChild {
    /// Its process id and its socket.
    keeper: Option<(i32, Handle)>,
    /// With the bytes that are not written yet.
    stdin: Option<(Handle, Vec<u8>)>,
    stdout: SavedDrain<TimedTail>,
    stderr: SavedDrain<TimedTail>,
    report: SavedDrain<Tail>,
    started_at: Timestamp,
    cut: Option<KillReason>,
    kill_at: Option<(BootTime, KillReason)>,
    kill_keeper_at: Option<BootTime>,
    exit: Option<Exit>,
    keeper_end: Option<KeeperEnd>,
    cgroup: Option<Cgroup>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedDrain<S> {
    pipe: Option<Handle>,
    sink: S,
}

impl Child {
    /// Returns the state of the process for a live upgrade, and adds its descriptors to `files`.
    pub(crate) fn save<'a>(&'a self, files: &mut OutgoingFiles<'a>) -> SavedChild {
        let keeper =
            self.keeper.as_ref().map(|keeper| (keeper.pid.as_raw(), files.add(keeper.socket.as_fd())));
        let stdin = self.stdin.as_ref().map(|input| {
            let unwritten = input.bytes[input.written..].to_vec();
            (files.add(input.pipe.as_fd()), unwritten)
        });
        SavedChild {
            keeper,
            stdin,
            stdout: SavedDrain::of(&self.stdout, files),
            stderr: SavedDrain::of(&self.stderr, files),
            report: SavedDrain::of(&self.report, files),
            started_at: self.started_at,
            cut: self.kill_reason,
            kill_at: self.kill_at,
            kill_keeper_at: self.kill_keeper_at,
            exit: self.exit.clone(),
            keeper_end: self.keeper_end,
            cgroup: self.cgroup.clone(),
        }
    }

    /// Rebuilds the process after a live upgrade, and takes its descriptors out of `files`.
    ///
    /// # Errors
    /// A file was not handed over.
    pub(crate) fn restore(saved: SavedChild, files: &mut InheritedFiles) -> io::Result<Self> {
        let keeper = saved.keeper.map(|(pid, socket)| {
            files.take(socket).map(|socket| Keeper { pid: Pid::from_raw(pid), socket: socket.into() })
        });
        let stdin = saved
            .stdin
            .map(|(pipe, bytes)| files.take(pipe).map(|pipe| Input { pipe: pipe.into(), bytes, written: 0 }));
        Ok(Self {
            keeper: keeper.transpose()?,
            stdin: stdin.transpose()?,
            stdout: saved.stdout.restore(files)?,
            stderr: saved.stderr.restore(files)?,
            report: saved.report.restore(files)?,
            started_at: saved.started_at,
            kill_reason: saved.cut,
            kill_at: saved.kill_at,
            kill_keeper_at: saved.kill_keeper_at,
            exit: saved.exit,
            keeper_end: saved.keeper_end,
            cgroup: saved.cgroup,
            is_being_purged: false,
            is_restored: true,
        })
    }
}

impl<S: Sink + Clone> SavedDrain<S> {
    fn of<'a>(drain: &'a Drain<S>, files: &mut OutgoingFiles<'a>) -> Self {
        Self { pipe: drain.pipe().map(|pipe| files.add(pipe)), sink: drain.sink().clone() }
    }

    fn restore(self, files: &mut InheritedFiles) -> io::Result<Drain<S>> {
        Ok(Drain::resume(self.pipe.map(|pipe| files.take(pipe)).transpose()?, self.sink))
    }
}
