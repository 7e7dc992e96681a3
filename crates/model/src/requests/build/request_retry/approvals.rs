//! An approval is valid only for the args of its request. A retry with other args needs a new decision.

use std::collections::{BTreeMap, BTreeSet};

use super::{RetryRefusal, matching};
use crate::requests::{
    build::chain::{JobPlace, ValidChain},
    job::{is_approval, is_noop},
};

/// The complete jobs without the approvals and the jobs after them. Fails if a job after an approval has
/// already run.
pub(super) fn without_approvals(
    chain: &ValidChain,
    complete: BTreeSet<JobPlace>,
) -> Result<BTreeSet<JobPlace>, RetryRefusal> {
    // Maps each complete approval, and each job after one, to that approval.
    let mut approved_by = BTreeMap::<JobPlace, JobPlace>::new();
    for place in chain.in_order().into_iter().filter(|place| complete.contains(place)) {
        let spec = chain.job(place);
        if is_approval(&spec.job_type) {
            approved_by.entry(place).or_insert(place);
        }
        let Some(approval) = approved_by.get(&place).copied() else { continue };
        if !is_approval(&spec.job_type) && !is_noop(&spec.job_type) {
            let job = matching::path(chain, place);
            let approval = matching::path(chain, approval);
            return Err(RetryRefusal::Approved { job, approval });
        }
        for next in &spec.successors {
            approved_by.entry(*next).or_insert(approval);
        }
    }
    Ok(complete.into_iter().filter(|place| !approved_by.contains_key(place)).collect())
}
