//! The job types of the steps format.

use std::borrow::Cow;

use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    json::JsonMap,
    steps,
};
use futures::{
    FutureExt,
    future::{BoxFuture, ready},
};

use super::{Description, JobType, Run, RunInput};

/// A job type that only the steps format can use. The actor of a try prepares its work.
#[derive(Debug, Clone, Copy)]
pub struct StepType(pub &'static str);

impl JobType for StepType {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed(self.0), idempotent: false }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::Unusable(ONLY_STEPS.to_owned())).boxed()
    }

    fn create(&self, _: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(Err(CreateError::Failed(ONLY_STEPS.to_owned()))).boxed()
    }

    fn needs_images(&self) -> bool {
        self.0 == steps::CONTAINER
    }

    fn run(&self, _: RunInput) -> Run {
        Run::not_started(ONLY_STEPS)
    }
}

const ONLY_STEPS: &str = "only files in the steps format use this type";
