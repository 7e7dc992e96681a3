//! Expands a request into its chain: a pure state machine that gets the results of the job types' `create`.
//!
//! A [`Builder`] walks the request's sequence and those it calls. It builds each node once all its
//! dependencies are built. [`Builder::step`] returns the jobs that need their type's `create`, in groups as
//! large as the order allows. The responses may arrive in any order: the chain does not depend on it.
//!
//! A sequence called by node `n` becomes `sequence_n_begin → S_begin → … → S_end → sequence_n_end`, all of
//! them real jobs of type `noop`. The request itself becomes `request_R_begin → R_begin → … → R_end →
//! request_R_end`, and a conditional `conditional_n_begin → …`. A node that is expanded over lists with
//! several elements becomes its expansions side by side between two pairs of `repeat_n_begin` and
//! `repeat_n_end`. Over empty lists it becomes `noop_n_begin → noop_n_end`, and over lists with one element
//! it is built as without `each`. `everywhere` is expanded in the same way, over machines.
//!
//! An [outline](crate::requests::outline) leaves these `noop`s out again. [`Builder::with_outline`] adds the facts for
//! it that the graph does not show.
//!
//! A request is bounded before it is built: its jobs by [`super::chain::JOBS_MAX`], their content by the size
//! of a command.

use std::sync::Arc;

use bytes::Bytes;

use super::chain::ValidChain;
use crate::{
    ids::{JobId, RequestId},
    machine::command::Command,
    requests::{
        command::{CreateRequest, CreateWithTerms, RequestArg},
        json::JsonMap,
        policy::RequestPolicy,
        spec::Wait,
        spec_store::SpecsId,
        steps::FrameShape,
    },
};

mod args;
mod builder;
mod calls;
mod each;
mod error;
mod order;
mod plan;
mod spread;

pub use self::{
    builder::Builder,
    error::{BuildError, EachError, NodePath},
};

/// The result of one step of building a request's job graph.
#[derive(Debug)]
pub enum BuildProgress {
    /// These jobs have to be created first. Empty while others are still missing.
    Need(Vec<CreateCall>),
    /// The chain is complete.
    Done(Box<BuiltRequest>),
    /// The request cannot be built. Later steps return the same error.
    Refused(BuildError),
}

/// A job that its type has to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateCall {
    /// The response repeats it. The job may get another id in the chain.
    pub job: JobId,
    pub job_type: Arc<str>,
    /// Its node's name.
    pub name: Arc<str>,
    /// Its args, and nothing else of the request.
    pub args: JsonMap,
}

/// The response of a job type.
#[derive(Debug, Clone)]
pub struct CreateResponse {
    pub job: JobId,
    pub result: Result<CreateOutput, CreateError>,
}

/// A job that was created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CreateOutput {
    /// Args it added or changed. Other jobs see them only through `sets`.
    pub args: JsonMap,
    /// Data for its runs; opaque.
    pub bytes: Bytes,
    /// Whether it is safe to run the job again after a try with an unknown end.
    pub idempotent: bool,
}

/// Why a job type did not create a job for a request that is being built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CreateError {
    /// No node offers the type.
    #[error("unknown job type")]
    UnknownType,
    /// The type refused.
    #[error("{0}")]
    Failed(String),
    /// The node cannot run the type's `create` now. The same call may succeed later.
    #[error("{0}")]
    Unavailable(String),
}

/// A request that was built, without its id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuiltRequest {
    /// The name of its spec.
    pub request_type: Arc<str>,
    /// As they are recorded.
    pub args: Vec<RequestArg>,
    pub chain: ValidChain,
    /// The parts that Spin Cycle does not have.
    pub policy: RequestPolicy,
    /// The version of the cluster's specs from which it was built. The caller of the builder sets it, if
    /// known.
    pub specs: Option<SpecsId>,
}

impl BuiltRequest {
    /// Limits the request to `timeout`, unless it has a shorter one already. If it has a `finally`, the limit goes on
    /// the group of all other steps, so that `finally` still runs.
    pub fn cap_timeout(&mut self, timeout: Option<Wait>) {
        let limit = match &mut self.policy.frame {
            Some(frame) if frame.shape == FrameShape::Guarded => &mut Arc::make_mut(frame).steps[0].timeout,
            _ => &mut self.policy.timeout,
        };
        *limit = [limit.take(), timeout].into_iter().flatten().min_by_key(Wait::duration);
    }

    /// The request for a command that contains one.
    pub fn with_policy(mut self, id: RequestId, user: Arc<str>) -> CreateWithTerms {
        let policy = Arc::new(std::mem::take(&mut self.policy));
        CreateWithTerms { create: Arc::new(self.into_request(id, user)), policy, data: Arc::default() }
    }

    /// The command that stores it.
    pub fn into_command(self, id: RequestId, user: Arc<str>) -> Command {
        if self.policy.is_empty() {
            return Command::CreateRequest(Arc::new(self.into_request(id, user)));
        }
        Command::CreateWithTerms(self.with_policy(id, user))
    }

    /// The stored part, without its policy.
    pub fn into_request(self, id: RequestId, user: Arc<str>) -> CreateRequest {
        let Self { request_type, args, chain, specs, .. } = self;
        CreateRequest { id, request_type, user, args, chain, specs, trace_parent: None }
    }
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::BuildProgress as Step;
