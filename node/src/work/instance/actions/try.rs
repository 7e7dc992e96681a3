//! `try`: succeeds even if its action fails.

use capstan_model::processes::lrp::action::Try;

use super::{ActionResult, Scope, VALIDATED, perform as perform_action};
use crate::work::instance::driver::Driver;

pub(super) async fn perform(driver: &dyn Driver, attempt: &Try, scope: Scope) -> ActionResult {
    let action = attempt.action.as_deref().expect(VALIDATED);
    let scope = scope.with_log_source(&attempt.log_source);
    // The action itself writes its failure to the output, if at all.
    let _ = perform_action(driver, action, scope.inside(0)).await;
    Ok(())
}
