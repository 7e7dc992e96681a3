//! `parallel`: runs all at once and waits for all, even if one fails.

use capstan_model::processes::lrp::action::List;
use futures::stream::StreamExt;

use super::{ActionFailure, ActionResult, Scope, perform_all};
use crate::work::instance::driver::Driver;

pub(super) async fn perform(driver: &dyn Driver, list: &List, scope: Scope) -> ActionResult {
    let scope = scope.with_log_source(&list.log_source);
    let mut steps = perform_all(driver, list, &scope);
    let mut failures = Vec::new();
    while let Some(ended) = steps.next().await {
        failures.extend(ended.err());
    }
    if failures.is_empty() { Ok(()) } else { Err(ActionFailure::all(&failures)) }
}
