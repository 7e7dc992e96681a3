//! `serial`: runs one after the other, up to the first failure.

use capstan_model::processes::lrp::action::List;

use super::{ActionFailure, ActionResult, Scope, VALIDATED, perform as perform_action};
use crate::work::instance::driver::Driver;

/// Runs the actions in order. As in Diego, they do not inherit the log source of the list.
pub(super) async fn perform(driver: &dyn Driver, list: &List, scope: Scope) -> ActionResult {
    for (action, number) in list.actions.iter().zip(0..) {
        // A cancelled `try` succeeds, but the next step must not start.
        if scope.is_cancelled() {
            return Err(ActionFailure::cancelled());
        }
        perform_action(driver, action.as_ref().expect(VALIDATED), scope.inside(number)).await?;
    }
    Ok(())
}
