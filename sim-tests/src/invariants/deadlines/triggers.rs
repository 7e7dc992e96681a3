//! The deadlines of `docs/guides/triggers.md`.

use capstan_model::requests::triggers::rfc3339;

use super::{AT_ONCE, Duty};
use crate::world::Conditions;

pub(super) fn duties(conditions: &Conditions) -> Vec<Duty> {
    let triggers = &conditions.state.triggers;
    let mut duties = Vec::new();
    for (number, pending) in triggers.pending() {
        let condition =
            format!("the trigger {} has not started its request for event {number}", pending.trigger);
        duties.push(Duty::new(AT_ONCE, condition));
    }
    for (due, name) in triggers.scheduled().take_while(|(due, _)| *due <= conditions.log_time) {
        duties.push(Duty::new(
            AT_ONCE,
            format!("the schedule {name} was due at {}, and has not fired", rfc3339(*due)),
        ));
    }
    duties
}
