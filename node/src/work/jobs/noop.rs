//! `noop`: does nothing. Its tries begin and end inside apply, and never reach the actors of a node.

use std::borrow::Cow;

use capstan_formats::spec::JobSignature;
use capstan_model::{
    requests::{
        build::graph::{CreateError, CreateOutput},
        command::TryEnd,
        json::JsonMap,
    },
    time::Timestamp,
};
use futures::future::{BoxFuture, FutureExt, ready};

use super::{Description, JobType, Run, RunInput};
use crate::work::executor::Outcome;

/// The `noop` job type, which does nothing.
#[derive(Debug, Clone, Copy)]
pub struct Noop;

impl JobType for Noop {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed("noop"), idempotent: true }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::needing(&[])).boxed()
    }

    fn create(&self, _args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(Ok(CreateOutput::default())).boxed()
    }

    fn run(&self, _input: RunInput) -> Run {
        Run::Done(Box::new(Outcome::plain(TryEnd::Complete, Timestamp::ZERO, Timestamp::ZERO)))
    }
}
