//! The state of a service, for the binary that replaces this one.
//!
//! One version of the binary writes it, and another one reads it. So the bytes of a version of the state
//! never change. To store more, append a variant that only a later cluster version uses, or write the next
//! version and keep the types of this one for reading. The types that say so in their comments belong to
//! the state.
//!
//! The tries follow the rest, with a version of their own. A binary that does not know it ignores them, as 0.3.0
//! does. It keeps the instances, kills the tries as orphans, and has another guardian id.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read, Seek},
};

use serde::{Deserialize, Serialize};

use super::{SavedService, handover::Handle};
use crate::{
    child::saved::SavedChild,
    instances::SavedInstances,
    kept_tries::KeptTries,
    protocol::{EndReport, key::ProcessKey},
};

/// The version of the state that this binary writes.
const VERSION: u32 = 1;
/// The same for [`SavedTries`].
const TRIES_VERSION: u32 = 1;

/// The state that a service hands to the binary that replaces it. That happens only between two nodes.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) data: OsString,
    /// Soft and hard limit of open files for jobs and instances.
    pub(crate) open_files: (u64, u64),
    pub(crate) lock: Handle,
    pub(crate) service: SavedService,
    /// The next node. It waits for a response to its greeting.
    pub(crate) node: Handle,
    pub(crate) instances: SavedInstances,
    #[serde(skip)]
    pub(crate) tries: Option<SavedTries>,
}

/// The tries of jobs that survive a live upgrade of the guardian (the process supervisor), in serialized form.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedTries {
    pub(crate) kept: KeptTries<EndReport>,
    /// The directory with their files.
    pub(crate) kept_in: Option<OsString>,
    pub(crate) running: Vec<(ProcessKey, SavedChild)>,
    pub(crate) ended: Vec<ProcessKey>,
}

impl State {
    /// Serializes the state after its version. The tries follow with a version of their own, so that a binary that does
    /// not know it can ignore them.
    pub(super) fn encode(&self) -> Vec<u8> {
        let encoded = match &self.tries {
            Some(tries) => postcard::to_stdvec(&(VERSION, self, TRIES_VERSION, tries)),
            None => postcard::to_stdvec(&(VERSION, self)),
        };
        encoded.expect("states are serialisable")
    }

    /// Reads the state from the start of `file`.
    ///
    /// # Errors
    /// This binary does not know the version of the state.
    pub(super) fn read(mut file: File) -> io::Result<Self> {
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes)?;
        Self::decode(&bytes)
    }

    /// Decodes the version, the state, and the tries that may follow with a version of their own. Ignores tries of an
    /// unknown version.
    fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (version, rest) = postcard::take_from_bytes::<u32>(bytes).map_err(io::Error::other)?;
        match version {
            VERSION => {
                let (state, rest) = postcard::take_from_bytes::<Self>(rest).map_err(io::Error::other)?;
                let tries = match postcard::take_from_bytes::<u32>(rest) {
                    Ok((TRIES_VERSION, tries)) => {
                        Some(postcard::from_bytes(tries).map_err(io::Error::other)?)
                    }
                    _ => None,
                };
                Ok(Self { tries, ..state })
            }
            other => Err(io::Error::other(format!(
                "the state of the guardian has version {other}; this binary reads version {VERSION}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A state of the first version, with at least one value of each kind.
    #[rustfmt::skip]
    const FIRST: &[&[u8]] = &[
        // The version, the data directory, the limits of open files and the lock.
        &[1], b"\0\x05/data", &[0x80, 0x08, 0x80, 0x20], &[2],
        // The service: its listener, program and arguments; instances wait for 60 s, and end at 300 ns.
        &[0], b"\0\x08/capstan", &[2], b"\0\x07capstan", b"\0\x08guardian", &[60, 0], &[1, 0xac, 0x02],
        // The node. Then one instance with its id and its note.
        &[1], &[1], &[7], b"\x04note",
        // Its process 3 below the keeper 300, in step 5, with the pipes 1 and 2 and the report in pipe 3.
        &[1, 3], &[0xd8, 0x04], &[1, 5], &[1, 1, 1], &[2, 1, 2], &[3], &[3],
        // Step 6 has ended with status 3 and held output. Step 9 has added lines, and its time is measured.
        &[1, 6], &[1], &[0, 6], &[0], b"\x02hi", &[0], &[1, 9], &[1, 9, 0xac, 0x02],
        // A pipe to files, in the middle of a line, and the tail of a closed pipe.
        &[2], &[1], &[1, 3], &[0], b"\x04/out", b"\x03APP", &[0], b"\x04half", &[0],
        &[3], &[0], &[1], &[1, 0], &[0], &[3],
        // Its outputs, cgroup and network, its CPU time, and no flag.
        &[1], b"\x04/out", &[1, 1], b"\x06/group", b"\x07/events", &[1, 4], &[50], &[0, 0],
        // The parent of all cgroups.
        &[1, 0], b"\x07/groups",
    ];

    #[test]
    fn a_state_of_the_first_version_stays_readable() {
        let state = State::decode(&FIRST.concat()).unwrap();
        assert_eq!((state.data.to_str(), state.open_files), (Some("/data"), (1_024, 4_096)));
        assert_eq!(state.encode(), FIRST.concat());
    }

    /// The same for the tries.
    #[rustfmt::skip]
    const FIRST_TRIES: &[&[u8]] = &[
        // The version and the guardian's id. One kept process: its key, its origin, 60 s of grace, detached until 9 ns.
        &[1], &[1, 2, 3, 4], &[1], &[1, 7], b"\x02sh", &[0], &[60, 0], &[9], &[1],
        // It has exited with 3 after a stop. Its times and streams; its directory exists.
        &[1], &[0, 6], &[1, 0], &[5, 6], b"\x02hi", &[0], &[0, 0], &[0],
        // The work directory. One running process, with its keeper and the rest of its input.
        &[1], b"\0\x05/work", &[1], &[1, 8], &[1, 0xd8, 0x04, 5], &[1, 6], b"\x02in",
        // Its stdout with one read and a log, its closed stderr, and the report of its keeper.
        &[1, 7], b"\x02hi", &[0], &[1, 5, 2], &[1, 0], &[0], &[0, 0, 0, 0], &[1, 8], &[1, 0, 0],
        // Its start, a stop with its deadlines, its exit, the end of its keeper, and no cgroup. The ended key.
        &[5], &[1, 0], &[1, 9, 1], &[1, 9], &[1, 0, 6, 1, 6, 7], &[1, 0], &[0], &[1, 1, 7],
    ];

    #[test]
    fn tries_of_the_first_version_stay_readable_and_later_ones_are_ignored() {
        let bytes = [FIRST, FIRST_TRIES].concat().concat();
        assert_eq!(State::decode(&bytes).unwrap().encode(), bytes);
        let later = [FIRST.concat(), vec![2, 0]].concat();
        assert_eq!(State::decode(&later).unwrap().encode(), FIRST.concat());
    }

    #[test]
    fn a_state_of_a_later_version_is_refused() {
        let error = State::decode(&[2, 0]).unwrap_err().to_string();
        assert_eq!(error, "the state of the guardian has version 2; this binary reads version 1");
    }
}
