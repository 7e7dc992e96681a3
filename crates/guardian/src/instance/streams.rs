//! The pipes of an instance: the output of its processes, and the reports of their keepers.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{BorrowedFd, OwnedFd},
};

use serde::{Deserialize, Serialize};

use crate::{
    captured::Tail,
    drain::{Drain, Sink},
    keeper::KeeperReport,
    recorder::{Feed, RecordedStream, Recorder},
    service::handover::{Handle, InheritedFiles, OutgoingFiles},
};

/// The number of a pipe in its instance.
pub(crate) type Slot = u64;

/// The open pipes of an instance's processes: their output, and the reports of their shims (keepers).
#[derive(Debug, Default)]
pub(super) struct InstanceStreams {
    /// The open pipes, and the tails that [`Self::take_tail`] has not removed. Processes that have ended have
    /// some too, because their children may still write.
    all: BTreeMap<Slot, Drain<PipeSink>>,
    last: Slot,
}

/// The destination of a pipe's bytes.
#[derive(Debug)]
pub(super) enum PipeSink {
    Files(Feed),
    Tail(Tail),
}

/// The pipes for another version of this binary (`service/state.rs`).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedStreams {
    all: Vec<SavedStream>,
    last: Slot,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedStream {
    slot: Slot,
    /// `None` if its end is read.
    pipe: Option<Handle>,
    kept: SavedKept,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum SavedKept {
    Files(RecordedStream),
    Tail(Tail),
}

impl Sink for PipeSink {
    fn push(&mut self, read: &[u8]) {
        match self {
            Self::Files(feed) => feed.push(read),
            Self::Tail(tail) => tail.push(read),
        }
    }
}

impl InstanceStreams {
    pub(super) fn add(&mut self, pipe: OwnedFd, sink: PipeSink) -> Slot {
        self.last += 1;
        self.all.insert(self.last, Drain::new(pipe, sink));
        self.last
    }

    pub(super) fn pipes(&self) -> impl Iterator<Item = (Slot, BorrowedFd<'_>)> {
        self.all.iter().filter_map(|(slot, stream)| Some((*slot, stream.pipe()?)))
    }

    /// Reads from a pipe without waiting. Returns whether its data is kept in memory, in which case it may be the
    /// report of a keeper.
    pub(super) fn read(&mut self, slot: Slot, buffer: &mut [u8]) -> bool {
        let Some(stream) = self.all.get_mut(&slot) else { return false };
        stream.read(buffer);
        // A tail stays until the end of its process is reported.
        let goes_to_files = matches!(stream.sink(), PipeSink::Files(_));
        if !stream.is_open() && goes_to_files {
            self.all.remove(&slot);
        }
        !goes_to_files
    }

    /// Terminates the last line of a pipe that is recorded in files. An extra line ending is harmless, because empty
    /// lines are dropped.
    pub(super) fn end_line(&mut self, slot: Slot) {
        if let Some(PipeSink::Files(feed)) = self.all.get_mut(&slot).map(Drain::sink_mut) {
            feed.push(b"\n");
        }
    }

    /// The report of a keeper so far.
    pub(super) fn report(&self, slot: Slot) -> KeeperReport {
        match self.all.get(&slot).map(Drain::sink) {
            Some(PipeSink::Tail(tail)) => KeeperReport::read(tail.bytes()),
            _ => KeeperReport::default(),
        }
    }

    /// Removes a pipe whose output is kept in memory, and returns that output. A pipe that is recorded in files is not
    /// removed, and yields an empty tail.
    pub(super) fn take_tail(&mut self, slot: Slot) -> Tail {
        if matches!(self.all.get(&slot).map(Drain::sink), Some(PipeSink::Files(_))) {
            return Tail::default();
        }
        match self.all.remove(&slot).map(Drain::into_sink) {
            Some(PipeSink::Tail(tail)) => tail,
            _ => Tail::default(),
        }
    }

    /// Returns the state of the pipes for a live upgrade, and adds their descriptors to `files`. `written` has the
    /// state of the output files, from [`Recorder::flush`].
    pub(super) fn save<'a>(
        &'a self,
        written: &BTreeMap<u64, RecordedStream>,
        files: &mut OutgoingFiles<'a>,
    ) -> SavedStreams {
        let save = |(slot, stream): (&Slot, &'a Drain<PipeSink>)| SavedStream {
            slot: *slot,
            pipe: stream.pipe().map(|pipe| files.add(pipe)),
            kept: match stream.sink() {
                PipeSink::Files(feed) => SavedKept::Files(feed.written(written)),
                PipeSink::Tail(tail) => SavedKept::Tail(tail.clone()),
            },
        };
        SavedStreams { all: self.all.iter().map(save).collect(), last: self.last }
    }

    /// Rebuilds the pipes after a live upgrade, and lets `recorder` continue their output files.
    ///
    /// # Errors
    /// A pipe was not handed over.
    pub(super) fn restore(
        saved: SavedStreams,
        recorder: &mut Recorder,
        files: &mut InheritedFiles,
    ) -> io::Result<Self> {
        let mut all = BTreeMap::new();
        for SavedStream { slot, pipe, kept } in saved.all {
            let pipe = pipe.map(|pipe| files.take(pipe)).transpose()?;
            let sink = match kept {
                SavedKept::Files(written) => PipeSink::Files(recorder.resume(written)),
                SavedKept::Tail(tail) => PipeSink::Tail(tail),
            };
            all.insert(slot, Drain::resume(pipe, sink));
        }
        Ok(Self { all, last: saved.last })
    }
}
