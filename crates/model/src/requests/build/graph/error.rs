//! The reasons why a request cannot be built, with the place in its specs.

use std::{fmt, sync::Arc};

use super::CreateError;
use crate::{machine::command::COMMAND_BYTES_MAX, requests::build::chain::JOBS_MAX};

/// Building fails after this many generated ids for a job, if all of them were taken.
pub(super) const DRAWS_MAX: usize = 100;

/// Why a chain cannot be built: a fault of the caller or the spec, except the transient [`CreateError::Unavailable`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    #[error("Type is empty, must be a request name")]
    EmptyType,
    #[error("cannot find specs for request: {0}")]
    UnknownType(String),
    /// Callers may not start the sequence.
    #[error("{0} is not a request")]
    NotARequest(String),
    #[error("required arg '{0}' not set")]
    RequiredArgMissing(Arc<str>),
    #[error("static arg '{0}' cannot be given: the spec fixes its value")]
    StaticArgGiven(Arc<str>),
    #[error("arg '{0}' is nested more than {max} levels deep", max = crate::requests::json::DEPTH_MAX)]
    ArgTooDeep(Arc<str>),
    /// An arg of a node is missing, because the nodes that should have set it did not.
    #[error("{path}cannot create job {job_type}: missing {arg} from job args")]
    ArgNotSet {
        /// From the request inwards.
        path: NodePath,
        /// The job type or sequence.
        job_type: Arc<str>,
        arg: Arc<str>,
    },
    /// A node did not set an arg in its `sets`.
    #[error("{path}expected {job_type} to set {arg} in jobargs")]
    SetMissing {
        /// From the request inwards.
        path: NodePath,
        /// The job type or sequence.
        job_type: Arc<str>,
        arg: Arc<str>,
    },
    /// A value to expand over is not a list, or not as long as the others.
    #[error("{path}invalid 'each:': {reason}")]
    Each {
        /// From the request inwards.
        path: NodePath,
        reason: EachError,
    },
    /// The value that chooses a sequence is not a string.
    #[error("{path}'if' arg '{arg}' is not a string")]
    ConditionNotText {
        /// From the request inwards.
        path: NodePath,
        arg: Arc<str>,
    },
    /// There is no branch for the value, and no default.
    #[error("{path}'if: {arg}' value '{value}' does not match any options: {}", options.join(", "))]
    NoBranch {
        /// From the request inwards.
        path: NodePath,
        arg: Arc<str>,
        value: String,
        /// The values with a branch, sorted.
        options: Vec<Arc<str>>,
    },
    /// A job's type did not create it.
    #[error("{path}cannot build job: {}", create_failure(.job_type, .name, .error))]
    NotCreated {
        /// From the request inwards.
        path: NodePath,
        job_type: Arc<str>,
        /// The node's name.
        name: Arc<str>,
        error: CreateError,
    },
    #[error("the request would have more than {JOBS_MAX} jobs")]
    TooManyJobs,
    /// The jobs of the request do not fit a command.
    #[error("the args and bytes of the request's jobs would be more than {COMMAND_BYTES_MAX} bytes")]
    TooLarge,
    /// No free job id was found.
    #[error("no job id was free after {DRAWS_MAX} draws")]
    NoJobId,
    /// Wrong args of a request in the steps format, a value that follows from args, or the machines of `everywhere`.
    #[error("{0}")]
    Invalid(String),
    #[error(
        "'{key}' in the spec of {request_type} needs cluster version {version}, because older nodes would ignore it: upgrade all nodes, and run capstan cluster finalize"
    )]
    NeedsVersion { request_type: Arc<str>, key: &'static str, version: u32 },
}

/// The fault of lists to expand over.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EachError {
    #[error("arg {arg} is a {kind}, expected a list")]
    NotAList {
        arg: Arc<str>,
        /// The type of the value.
        kind: &'static str,
    },
    /// Lists that are read in step differ in length.
    #[error("each lists have different lengths")]
    Lengths,
}

/// The path to a node in nested sequences, outermost first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodePath(pub(super) Vec<(Arc<str>, Arc<str>)>);

impl fmt::Display for NodePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(sequence, node)| write!(f, "in seq {sequence}, node {node}: "))
    }
}

fn create_failure(job_type: &str, name: &str, error: &CreateError) -> String {
    match error {
        CreateError::UnknownType => format!("Error making '{job_type} {name}' job: unknown job type"),
        CreateError::Failed(reason) | CreateError::Unavailable(reason) => {
            format!("Error creating '{job_type} {name}' job: {reason}")
        }
    }
}
