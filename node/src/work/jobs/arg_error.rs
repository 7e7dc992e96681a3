//! The errors in the args of built-in job types.

use std::fmt::Display;

use capstan_model::requests::{
    build::graph::CreateError, run::approval::MESSAGE_BYTES_MAX, spec::InvalidWait, steps::StepError,
};
use serde_json::Value;

/// An invalid arg of a job. The caller who starts the request gets its message.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArgError {
    #[error("required arg {0} is not set")]
    Missing(&'static str),
    #[error("arg {name} is {value}: {reason}")]
    Value { name: &'static str, value: String, reason: String },
    /// A part of a manifest or of another structured value is invalid.
    #[error("arg {name}: {reason}")]
    Content { name: &'static str, reason: String },
    #[error("arg {0} is {1}")]
    Duration(&'static str, InvalidWait),
    #[error(transparent)]
    Image(#[from] StepError),
    #[error("arg message has {0} bytes, the most is {MESSAGE_BYTES_MAX}")]
    MessageTooLong(usize),
    #[error("arg args is set without cmd: name the program")]
    ArgsWithoutCommand,
    #[error("arg cmd is empty: expected a program")]
    EmptyCommand,
    #[error("args cmd and args must not contain the character NUL")]
    Nul,
    #[error("arg headers: {0} is {1}: expected text")]
    HeaderNotText(String, Value),
    #[error("arg headers has the line {0}: expected \"Name: value\"")]
    HeaderLine(Value),
    #[error("arg headers: {0} follows from the body and cannot be set")]
    HeaderOfBody(String),
    #[error("arg headers: {0} is given twice")]
    HeaderTwice(String),
    #[error("arg lrp has the process_guid {0}: {1}")]
    ManifestGuid(Value, &'static str),
    #[error("none of the args instances, routes and annotation is set: nothing would change")]
    NoChange,
}

impl ArgError {
    pub(super) fn value(name: &'static str, value: impl Display, reason: impl Display) -> Self {
        Self::Value { name, value: value.to_string(), reason: reason.to_string() }
    }

    pub(super) fn content(name: &'static str, reason: impl Display) -> Self {
        Self::Content { name, reason: reason.to_string() }
    }
}

impl From<ArgError> for CreateError {
    fn from(error: ArgError) -> Self {
        Self::Failed(error.to_string())
    }
}
