//! Runs a tree of actions. Each kind has a file.
//!
//! A step succeeds, or fails with a string that its owner reads as a crash reason. These strings are exactly
//! those of Diego. A cancelled step ends its processes and fails, usually with `cancelled`. Steps that run at
//! the same time share one task of the runtime.
//!
//! When a node restarts, it drops all steps, but their processes may continue. The next incarnation begins
//! the same tree again. Each step has a [`StepId`](super::driver::StepId), the hash of its place in the tree.
//! So it gets the results of its earlier processes, and starts only those that are missing.

mod byte_size;
pub mod codependent;
pub mod download;
pub mod emit_progress;
pub mod failure;
pub mod parallel;
pub mod run;
pub mod scope;
pub mod serial;
pub mod timeout;
pub mod r#try;
pub mod upload;

use std::sync::Arc;

use capstan_model::processes::lrp::action::{Action, ActionKind, List};
use futures::{
    future::{BoxFuture, FutureExt},
    stream::FuturesUnordered,
};

pub use self::{failure::ActionFailure, scope::Scope};
use super::driver::Driver;

/// The end of a step.
pub type ActionResult = Result<(), ActionFailure>;

pub(crate) const VALIDATED: &str = "actions are validated before they are stored";

/// Runs an action to its end.
pub fn perform<'a>(driver: &'a dyn Driver, action: &'a Action, scope: Scope) -> BoxFuture<'a, ActionResult> {
    match action.kind().expect(VALIDATED) {
        ActionKind::Download(download) => download::perform(driver, download, scope).boxed(),
        ActionKind::Upload(upload) => upload::perform(driver, upload, scope).boxed(),
        ActionKind::Run(run) => run::perform(driver, run, scope).boxed(),
        ActionKind::Timeout(timeout) => timeout::perform(driver, timeout, scope).boxed(),
        ActionKind::EmitProgress(progress) => emit_progress::perform(driver, progress, scope).boxed(),
        ActionKind::Try(attempt) => r#try::perform(driver, attempt, scope).boxed(),
        ActionKind::Parallel(list) => parallel::perform(driver, list, scope).boxed(),
        ActionKind::Serial(list) => serial::perform(driver, list, scope).boxed(),
        ActionKind::Codependent(list) => codependent::perform(driver, list, scope).boxed(),
    }
}

/// The user of the first process of an action.
pub(crate) fn user_of(action: &Action) -> Arc<str> {
    let inner = |action: &Option<Box<Action>>| user_of(action.as_ref().expect(VALIDATED));
    match action.kind().expect(VALIDATED) {
        ActionKind::Download(download) => download.user.clone(),
        ActionKind::Upload(upload) => upload.user.clone(),
        ActionKind::Run(run) => run.user.clone(),
        ActionKind::Timeout(timeout) => inner(&timeout.action),
        ActionKind::EmitProgress(progress) => inner(&progress.action),
        ActionKind::Try(attempt) => inner(&attempt.action),
        ActionKind::Parallel(list) | ActionKind::Serial(list) | ActionKind::Codependent(list) => {
            user_of(list.actions.first().and_then(Option::as_ref).expect(VALIDATED))
        }
    }
}

/// Begins all actions of a list at once.
fn perform_all<'a>(
    driver: &'a dyn Driver,
    list: &'a List,
    scope: &Scope,
) -> FuturesUnordered<BoxFuture<'a, ActionResult>> {
    let actions = list.actions.iter().map(|action| action.as_ref().expect(VALIDATED)).zip(0..);
    actions.map(|(action, number)| perform(driver, action, scope.inside(number))).collect()
}

#[cfg(test)]
mod tests;
