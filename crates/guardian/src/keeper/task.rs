//! The message that gives a keeper its next program.

use std::{
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use capstan_os::socket_files;
use serde::{Deserialize, Serialize};

use super::ProgramPlan;
use crate::memory_file;

/// The fate of processes that outlive the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Survivors {
    /// The keeper kills them: nothing outlives a job.
    Kill,
    /// They run until [`EndAll`](crate::signals::KeeperOrder::EndAll): a program of an instance may become a daemon.
    Keep,
}

/// The message that gives a keeper (a shim process) its next program, with the open files for it.
#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) survivors: Survivors,
    pub(crate) plan: ProgramPlan,
    pub(crate) files: Files,
}

/// The open files that a keeper passes to its program.
#[derive(Debug)]
pub(crate) struct Files {
    /// Standard input, output and error.
    pub(crate) streams: [OwnedFd; 3],
    /// `None` is the network of the guardian.
    pub(crate) network: Option<File>,
}

impl Task {
    /// Sends the task to a keeper, with the pipe for its report. The plan travels in a file, so that a plan of
    /// any size fits into the socket without a wait.
    pub(super) fn send(&self, report: BorrowedFd<'_>, socket: &UnixStream) -> io::Result<()> {
        let plan = postcard::to_stdvec(&(self.survivors, &self.plan)).expect("plans are serialisable");
        let plan = memory_file::with(&plan)?;
        let mut files = vec![report, plan.as_fd()];
        let Files { streams, network } = &self.files;
        files.extend(streams.iter().map(AsFd::as_fd).chain(network.as_ref().map(AsFd::as_fd)));
        socket_files::send(socket, &files)
    }

    /// Waits for the next task and the pipe for its report; `None` if the guardian has closed the socket.
    pub(super) fn receive(socket: &UnixStream) -> io::Result<Option<(Self, File)>> {
        let Some(files) = socket_files::receive(socket)? else { return Ok(None) };
        // The descriptors come in the order in which `send` lists them. Only the network is optional.
        let mut files = files.into_iter();
        let mut next_file = || files.next().ok_or(io::ErrorKind::InvalidData);
        let report = File::from(next_file()?);
        let mut encoded = Vec::new();
        File::from(next_file()?).read_to_end(&mut encoded)?;
        let (survivors, plan) = postcard::from_bytes(&encoded).map_err(io::Error::other)?;
        let files = Files {
            streams: [next_file()?, next_file()?, next_file()?],
            network: next_file().ok().map(File::from),
        };
        Ok(Some((Self { survivors, plan, files }, report)))
    }
}
