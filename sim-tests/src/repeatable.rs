//! The job type `repeatable`: a `shell-command` that may run again when its node is lost. The built-in types
//! that may do so cannot fail.

use std::borrow::Cow;

use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    json::JsonMap,
};
use capstan_node::work::jobs::{Description, JobType, Run, RunInput, shell_command::ShellCommand};
use futures::future::BoxFuture;

/// Its name in specs.
pub(crate) const NAME: &str = "repeatable";

pub(crate) struct Repeatable;

impl JobType for Repeatable {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed(NAME), idempotent: true }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ShellCommand.signature()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ShellCommand.create(args)
    }

    fn run(&self, input: RunInput) -> Run {
        ShellCommand.run(input)
    }
}
