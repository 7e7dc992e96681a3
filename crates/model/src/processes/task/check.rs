//! Invariants of tasks.

use super::Tasks;
use crate::machine::invariant::{Violation, violation};

/// Returns the first invariant that does not hold.
pub(crate) fn check(tasks: &Tasks) -> Result<(), Violation> {
    let violated = |found| Err(violation("tasks agree with their indexes", found));
    if tasks.indexes != tasks.rebuild_indexes() {
        return violated("the indexes do not follow from the tasks".into());
    }
    for task in tasks.iter() {
        let done_at = task.completed().map(|completed| completed.at);
        if task.updated_at < task.created_at || done_at.is_some_and(|at| at > task.updated_at) {
            return violated(format!(
                "task {} changed before it was created, or ended after its last change",
                task.guid
            ));
        }
    }
    Ok(())
}
