//! `approval`: waits until a caller approves or rejects the job. Its tries begin and end inside apply, and
//! never reach the actors of a node.

use std::borrow::Cow;

use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    json::JsonMap,
    run::approval::MESSAGE_BYTES_MAX,
};
use futures::future::{BoxFuture, FutureExt, ready};

use super::{ArgError, Description, JobType, Run, RunInput, optional_text_arg};

/// The job type that waits for an approval. Its optional arg `message` is a string for the caller who decides.
#[derive(Debug, Clone, Copy)]
pub struct Approval;

impl JobType for Approval {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed("approval"), idempotent: true }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::needing(&[])).boxed()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(check(&args).map_err(CreateError::from)).boxed()
    }

    fn run(&self, _input: RunInput) -> Run {
        Run::not_started("an approval is decided, and never run")
    }
}

fn check(args: &JsonMap) -> Result<CreateOutput, ArgError> {
    let message = optional_text_arg(args, "message")?.unwrap_or_default();
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(ArgError::MessageTooLong(message.len()));
    }
    Ok(CreateOutput::default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::jobs::tests::args;

    #[test]
    fn a_message_is_optional_text_of_bounded_length() {
        for good in
            ["{}", r#"{"message":"roll out?"}"#, r#"{"message":null,"other":[1]}"#, r#"{"message":5}"#]
        {
            assert_eq!(check(&args(good)), Ok(CreateOutput::default()), "{good}");
        }
        assert_eq!(
            check(&args(r#"{"message":[1]}"#)).unwrap_err().to_string(),
            "arg message is [1]: expected text"
        );
        let long = format!(r#"{{"message":"{}"}}"#, "x".repeat(MESSAGE_BYTES_MAX + 1));
        assert_eq!(
            check(&args(&long)).unwrap_err().to_string(),
            "arg message has 4097 bytes, the most is 4096"
        );
    }
}
