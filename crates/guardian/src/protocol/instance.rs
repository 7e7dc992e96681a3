//! The processes of instances.

use std::{fmt, path::PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::process::End;
use crate::{captured::CapturedOutput, output::Stream};

/// The guid of an instance: a UUID, never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceId(pub u128);

/// Identifies one process of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceProcess {
    pub instance: InstanceId,
    /// Counts the processes of the instance from 1. A process starts only if its number is the highest so
    /// far.
    pub number: u32,
}

/// Identifies a step in the tree of actions of an instance. A restarted node walks the same tree, and continues each
/// step under the same id.
///
/// The id is a hash of the path from the root. It must never change, because a node and its successor may be
/// different versions of this binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StepId(pub u64);

impl StepId {
    pub const ROOT: Self = Self(0);

    /// The child with this number.
    pub fn child(self, number: u32) -> Self {
        self.below(b'#', &number.to_le_bytes())
    }

    /// A part of this step that has a name, such as the relay of an instance.
    pub fn named(self, name: &str) -> Self {
        self.below(b':', name.as_bytes())
    }

    /// `kind` separates numbers from names.
    fn below(self, kind: u8, key: &[u8]) -> Self {
        Self(xxh3_64_with_seed(&[&[kind][..], key].concat(), self.0))
    }
}

/// An instance that an earlier incarnation of the node left running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptInstance {
    pub id: InstanceId,
    /// As the node gave it to the guardian. Empty if the node died before that.
    pub note: Vec<u8>,
    /// The highest number of its processes, or zero. The next process needs a higher one.
    pub last_number: u32,
}

/// A process of an instance to start.
///
/// Instances do not depend on the lease of jobs. The children of a process may outlive it, so that a program
/// can become a daemon. All of them end with the instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceSpec {
    pub process: InstanceProcess,
    /// A path, or a name to look up in `PATH`.
    pub program: String,
    /// The arguments, without the program itself.
    pub args: Vec<String>,
    /// Variables beside the usual ones. The guardian sets its own after them.
    pub env: Vec<(String, String)>,
    /// The directory of the instance, an absolute path. Made if it is missing.
    #[serde(rename = "folder")]
    pub home: PathBuf,
    /// The working directory. A relative one is below `home`; `None` is `home` itself.
    pub directory: Option<PathBuf>,
    /// The user of the process; `None` is that of the guardian.
    pub user: Option<String>,
    /// The limit of open files, soft and hard; `None` is that of the node.
    pub open_files: Option<u64>,
    /// The limits of the whole instance. The first process sets them.
    pub resources: Resources,
    pub output: Output,
    pub place: ProcessPlacement,
    /// If this step of the instance has a process already, the guardian starts none. It gives the existing
    /// process the new number, and repeats all its earlier reports about that process. `None` for a process
    /// that no other incarnation continues, such as a health check: it ends with its node.
    pub step: Option<StepId>,
    /// Whether it keeps the rights that the guardian has only for containers. Only for Capstan's own code that
    /// runs containers or handles images.
    pub serves_containers: bool,
    /// The standard input of a launcher or another helper. The process then counts as executed when it says so
    /// ([`StartReport`](crate::keeper::exec::StartReport)).
    pub launch: Option<Vec<u8>>,
}

/// The limits of an instance, where the machine supports them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Zero means no limit.
    pub memory_bytes: u64,
    /// The share of the CPUs among instances that compete, from 1 to 100; zero is the usual share.
    pub cpu_weight: u32,
    /// The limit of CPU time, in thousandths of a core; zero means no limit.
    pub cpu_millis: u32,
}

/// Whether a process counts as part of its instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessPlacement {
    /// Within the limits of the instance.
    Inside {
        /// The network of the process, as a file of the kernel; `None` is that of the machine. The first path
        /// that an instance names counts for all its processes, because a path may vanish with the node.
        network: Option<PathBuf>,
    },
    /// Outside its limits, in the network of the machine: a process of the cell that serves the instance.
    Beside,
}

/// The destination of the output of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// Into files, line by line.
    Files(Destination),
    /// Into [`InstanceEnd::held`], the last bytes of both streams together.
    Held,
}

/// One source of the lines in an output ([`crate::output`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// The directory of the output, an absolute path.
    #[serde(rename = "folder")]
    pub directory: PathBuf,
    pub source: String,
    /// The version of the LRP. Without it, lines have the format of 0.3.0.
    pub version: Option<u32>,
}

/// Lines that the cell itself adds to an output, such as `Creating container`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnLines {
    pub to: Destination,
    pub stream: Stream,
    /// Any number of lines, each with its end.
    pub text: String,
    /// The [event](crate::output::OutputRecord::event) of the first line.
    pub event: Option<String>,
    /// Lines with the same key are added only once, so that a restarted node does not repeat them.
    pub once: Option<(InstanceId, StepId)>,
}

/// A signal to a process and its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceSignal {
    /// SIGTERM.
    Terminate,
    /// SIGKILL.
    Kill,
}

/// The end of a process of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceEnd {
    pub end: End,
    /// Whether the kernel has killed any process of the instance because the instance was out of memory.
    pub out_of_memory: bool,
    /// The output of the process, if [`Output::Held`].
    pub held: CapturedOutput,
}

/// The resources of this machine that an instance uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The memory that counts towards the limit of the instance. Without a cgroup it is the resident
    /// memory of all its processes together.
    pub memory_bytes: u64,
    /// The CPU time of all its processes, ended ones included.
    pub cpu_ms: u64,
}

/// The value of `CAPSTAN_INSTANCE`, also used as the name of a directory.
impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", self.0);
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::ProcessPlacement as Place;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_written_as_uuids() {
        let id = InstanceId(0x0123_4567_89ab_4def_8123_4567_89ab_cdef);
        assert_eq!(id.to_string(), "01234567-89ab-4def-8123-456789abcdef");
    }

    #[test]
    fn steps_have_the_same_ids_in_all_versions() {
        let first = StepId::ROOT.child(1);
        let ids = [first, first.child(2), StepId::ROOT.named("relay")];
        let expected = [0xdae0_a095_f99d_233b, 0x732b_1828_d2c8_f0d5, 0x32a5_022c_5cd8_eab5];
        assert_eq!(ids, expected.map(StepId));
        // A name can have the bytes of a number.
        assert_ne!(StepId::ROOT.named("\u{1}\0\0\0"), first);
    }
}
