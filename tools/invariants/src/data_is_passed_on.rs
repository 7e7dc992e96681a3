//! A job gets the data of the jobs before it, and of its own tries. In a retry of a finished request it
//! starts with its data from there. Since version 5, a step has only its own.

use std::collections::BTreeMap;

use capstan_model::{
    ids::RequestId,
    requests::{
        build::chain::{JobPlace, ValidChain},
        event::{AfterTry, WorkflowEvent},
        json::JsonMap,
        policy::{RequestPolicy, RetryOf},
    },
};

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

#[derive(Default)]
pub(crate) struct DataIsPassedOn {
    claims: Claims,
    data: BTreeMap<RequestId, BTreeMap<JobPlace, JsonMap>>,
    /// The data of finished requests.
    finished_data: BTreeMap<RequestId, BTreeMap<JobPlace, JsonMap>>,
}

impl Invariant for DataIsPassedOn {
    fn name(&self) -> &'static str {
        "a job gets the data of all jobs before it"
    }

    /// Computes from the events which data each job should have, and compares that with the state for each job that the
    /// entry starts.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut started = Vec::new();
        for event in committed.workflow_events() {
            // Only tracks the tries. `EndsAreRecordedOnce` reports the errors of `record`.
            drop(self.claims.record(committed.index, event));
            let data = self.data.entry(event.request()).or_default();
            match event {
                WorkflowEvent::RequestCreated { request, policy, .. } => {
                    if let Some(initial_data) =
                        initial_data_of_retry(&self.finished_data, &self.claims, &request.chain, policy)
                    {
                        *data = initial_data;
                    }
                }
                WorkflowEvent::TryStarted { request, job, .. } => started.push((*request, *job)),
                WorkflowEvent::TryEnded(ended) => {
                    let request = ended.request;
                    let job = ended.job;
                    let job_data = data.entry(job).or_default();
                    job_data.extend(ended.report.job_data.clone());
                    if ended.then == AfterTry::Complete && !self.claims.policy(request).data_stays {
                        let job_data = job_data.clone();
                        for successor in &self.claims.created(request).chain.job(job).successors {
                            data.entry(*successor).or_default().extend(job_data.clone());
                        }
                    }
                }
                WorkflowEvent::RequestEnded { request, .. } => {
                    self.finished_data.insert(*request, std::mem::take(data));
                }
                _ => {}
            }
        }

        for (request, job) in started {
            let Some(live) = committed.after.requests.get(&request) else { continue };
            let request_data = self.data.get(&request);
            let expected = request_data.and_then(|data| data.get(&job)).cloned().unwrap_or_default();
            let given = &*live.job_at(job).data;
            judged();
            if *given != expected {
                let name = &live.chain().job(job).name;
                let start = format!("index {}: request {request} starts {name}", committed.index);
                return Err(format!("{start} with {given:?}, and not {expected:?}"));
            }
        }
        Ok(())
    }
}

/// The first data of the jobs in a retry of a finished request. If the chain is the same, each job has all
/// its data from there. If the chain was built again, only kept jobs have theirs, found by name, and pass it
/// on to later jobs. The same goes for steps, which must not see their own earlier outputs.
fn initial_data_of_retry(
    finished_data: &BTreeMap<RequestId, BTreeMap<JobPlace, JsonMap>>,
    claims: &Claims,
    chain: &ValidChain,
    policy: &RequestPolicy,
) -> Option<BTreeMap<JobPlace, JsonMap>> {
    let RetryOf { request, kept, .. } = policy.retry_of.as_ref()?;
    let old = &claims.created(*request).chain;
    let old_data = finished_data.get(request)?;
    // A child request gets new job ids each time, so its chains differ. The positions of its jobs stay.
    let has_same_positions = chain == old || policy.parent.is_some();
    if has_same_positions && policy.frame.is_none() {
        return Some(old_data.clone());
    }

    let frames = claims.policy(*request).frame.as_ref().zip(policy.frame.as_ref());
    let old_place_of = |job: JobPlace| match frames {
        // The machines of `everywhere` have changed, so the old job is found by its item.
        Some((old_frame, new_frame)) if old_frame.shape != new_frame.shape => {
            old.places().find(|place| old_frame.item(*place) == new_frame.item(job))
        }
        _ if has_same_positions => Some(job),
        _ => old.places().find(|place| name_path(old, *place) == name_path(chain, job)),
    };
    let mut data: BTreeMap<JobPlace, JsonMap> =
        kept.iter().filter_map(|job| Some((*job, old_data.get(&old_place_of(*job)?)?.clone()))).collect();
    if policy.data_stays {
        return Some(data);
    }

    for job in kept {
        let passed_on = data.get(job).cloned().unwrap_or_default();
        for next in chain.job(*job).successors.iter().filter(|next| !kept.contains(next)) {
            data.entry(*next).or_default().extend(passed_on.clone());
        }
    }
    Some(data)
}

/// The names of a job and of the sequences around it. The simulator's clients change args only where these
/// names are unique.
fn name_path(chain: &ValidChain, job: JobPlace) -> Vec<&str> {
    let begins = chain.enclosing(job).map(|sequence| chain.sequence(sequence).begin);
    std::iter::once(job).chain(begins).map(|place| &*chain.job(place).name).collect()
}
