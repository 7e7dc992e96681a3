//! `codependent`: runs all at once. When one ends, with or without success, the others are cancelled. It
//! always fails.

use capstan_model::processes::lrp::action::List;
use futures::stream::StreamExt;

use super::{ActionFailure, ActionResult, Scope, perform_all};
use crate::work::instance::driver::Driver;

/// Runs all actions at once, and cancels the others when the first one ends. Always fails: even a successful end
/// counts as a failure.
pub(super) async fn perform(driver: &dyn Driver, list: &List, scope: Scope) -> ActionResult {
    let scope = scope.with_log_source(&list.log_source).child();
    let mut steps = perform_all(driver, list, &scope);
    let mut failures = Vec::new();
    while let Some(ended) = steps.next().await {
        failures.push(ended.err().unwrap_or_else(|| ActionFailure::plain("Codependent step exited")));
        scope.cancel();
    }
    Err(ActionFailure::all(&failures))
}
