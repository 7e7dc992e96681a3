//! Properties of random requests to which random things happen. After each entry, `Replica::apply` also
//! compares the state with its rows, and checks all invariants.

mod building;
mod size;

use capstan_model::{
    ids::{JobId, RequestId, TryNo},
    machine::{command::Command, rows::Table, state::State},
    requests::{
        archive::{self, JobLog},
        build::chain::JobPlace,
        job::JobState,
        request::RequestState,
    },
};
use proptest::{collection::vec, prelude::*, sample::Index};

use crate::{
    common::memory_rows::MemoryRows,
    log_invariants,
    workflow_chains::{any_built_chain, any_chain, failures_max},
    workflow_world::{
        World,
        happening::{Happening, any_happening, any_true_happening},
    },
};

/// The tries of a request that [`archive::tries`] lists, by job and then by try.
fn tried(state: &State, rows: &MemoryRows<'_>, request: RequestId) -> Vec<(JobId, TryNo, JobState)> {
    let tries = archive::tries(state, rows, request).unwrap().expect("the request exists");
    assert!(tries.is_sorted_by_key(|tried| tried.started_at));
    assert!(tries.iter().all(|tried| tried.finished_at.is_some()), "nothing runs: {tries:?}");
    let mut tries: Vec<_> = tries.iter().map(|tried| (tried.job, tried.try_no, tried.state)).collect();
    tries.sort();
    tries
}

/// The same tries according to their logs.
fn logged(logs: &[JobLog]) -> Vec<(JobId, TryNo, JobState)> {
    let is_quiet = |log: &JobLog| &*log.job_type == "noop" && log.state == JobState::Complete;
    logs.iter().filter(|log| !is_quiet(log)).map(|log| (log.job, log.try_no, log.state)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Requests end when their jobs have ended, after any reports, stops and changes of their owner. The
    /// archive agrees with the log of each job. Once the requests are removed, none of their rows is left.
    #[test]
    #[ignore = "slow"]
    fn requests_end_when_their_jobs_end(
        chains in vec(prop_oneof![any_chain(), any_built_chain()], 1..4),
        happenings in vec(any_happening(), 0..60),
    ) {
        let mut world = World::new(chains);
        for happening in happenings {
            world.happen(happening);
        }
        world.finish();
        prop_assert!(world.replica.state.requests.is_empty());
        let rows = MemoryRows(&world.replica.rows);
        for request in &world.requests {
            let detail = archive::finished_request(&rows, *request).unwrap().expect("it ended");
            let logs = archive::job_logs(&rows, *request).unwrap();
            prop_assert_eq!(tried(&world.replica.state, &rows, *request), logged(&logs));
            let complete = detail.jobs.iter().filter(|job| job.state == JobState::Complete).count();
            prop_assert_eq!(complete, detail.summary.finished_jobs as usize);
            prop_assert_eq!(complete == detail.jobs.len(), detail.summary.state == RequestState::Complete);
            let chain = &detail.created.chain;
            for (place, job) in chain.places().zip(&detail.jobs) {
                let of_job = || logs.iter().filter(|log| log.job == chain.job(place).id);
                let tries: Vec<u32> = of_job().map(|log| log.try_no.0).collect();
                prop_assert!(tries.iter().copied().eq(1..=job.try_no.0), "tries {:?} of {:?}", tries, job);
                let newest = of_job().next_back().map(|log| log.state);
                let is_complete = job.state == JobState::Complete;
                prop_assert!(!is_complete || newest == Some(JobState::Complete), "{:?}", newest);
                prop_assert!(job.state != JobState::Running && job.state != JobState::Unknown);
                let failures = of_job().filter(|log| matches!(log.state, JobState::Failed | JobState::Unknown));
                let failures = u32::try_from(failures.count()).unwrap();
                prop_assert!(failures <= failures_max(chain, place), "{} failures", failures);
            }
        }
        world.trim();
        let archived = world.replica.rows.keys().filter_map(|key| Table::of(key));
        let left: Vec<Table> = archived.filter(|table| !table.is_live() && *table != Table::Event).collect();
        prop_assert_eq!(left, vec![]);
    }

    /// The log keeps its invariants, also when one of the requests is retried, and when all are removed.
    #[test]
    #[ignore = "slow"]
    fn the_log_of_requests_keeps_its_invariants(
        chains in vec(prop_oneof![any_chain(), any_built_chain()], 1..4),
        happenings in vec(any_true_happening(), 0..60),
    ) {
        let mut world = World::new(chains);
        for happening in happenings {
            world.happen(happening);
        }
        world.finish();
        let last = *world.requests.last().expect("there is one");
        let finished =
            archive::finished_for_retry(&MemoryRows(&world.replica.rows), last).unwrap().expect("it ended");
        if let Ok(retry) = finished.retry() {
            world.apply(retry.into_command(RequestId([100; 12]), "".into())).0.unwrap();
            world.run_out();
        }
        world.trim();
        log_invariants::check(&world.log);
    }

    /// A retry of any failed or stopped request completes when its jobs do. It keeps the complete jobs.
    #[test]
    fn a_request_that_is_not_complete_can_be_retried(
        chain in prop_oneof![any_chain(), any_built_chain()],
        happenings in vec(any_happening(), 0..40),
    ) {
        let mut world = World::new(vec![chain]);
        for happening in happenings {
            world.happen(happening);
        }
        world.finish();
        for number in [100, 101] {
            let last = *world.requests.last().expect("there is one");
            let rows = MemoryRows(&world.replica.rows);
            let finished = archive::finished_for_retry(&rows, last).unwrap().expect("it ended");
            if finished.detail.summary.state == RequestState::Complete {
                prop_assert!(finished.retry().is_err());
                break;
            }
            prop_assert_eq!(number, 100, "a retry without failures is complete");
            let kept: Vec<bool> =
                finished.detail.jobs.iter().map(|job| job.state == JobState::Complete).collect();
            let id = RequestId([number; 12]);
            world.requests.push(id);
            let command = finished.retry().unwrap().into_command(id, "".into());
            world.apply(command).0.unwrap();
            world.run_out();
            let detail = archive::finished_request(&MemoryRows(&world.replica.rows), id).unwrap().expect("it ended");
            for (place, (job, kept)) in detail.created.chain.places().zip(detail.jobs.iter().zip(kept)) {
                prop_assert_eq!(kept, job.try_no.0 == 0, "{:?} of job {}", job, place.0);
            }
            let beyond = archive::extras(&world.replica.state, &MemoryRows(&world.replica.rows), last).unwrap();
            prop_assert_eq!(beyond.retried_by, vec![id]);
        }
    }

    /// A job starts only after all jobs that it depends on are complete. The order in which jobs finish makes
    /// no difference to the end.
    #[test]
    fn jobs_finished_in_any_order_complete_the_request(chain in any_chain(), picks in vec(any::<Index>(), 100)) {
        let mut world = World::new(vec![chain.clone()]);
        for pick in picks {
            let awaiting = world.awaiting();
            let mut running = world.reportable();
            if running.is_empty() && awaiting.is_empty() {
                break;
            }
            let live = world.replica.state.requests.get(&world.requests[0]).unwrap();
            for parent in chain.jobs() {
                let is_started = |next: &JobPlace| live.job_at(*next).state() != JobState::Pending;
                if parent.successors.iter().any(is_started) {
                    prop_assert_eq!(live.job(parent.id).unwrap().1.state(), JobState::Complete);
                }
            }
            for decide in awaiting {
                world.apply(Command::DecideApproval(decide)).0.unwrap();
            }
            if !running.is_empty() {
                let finish = running.swap_remove(pick.index(running.len()));
                world.apply(Command::FinishTry(Box::new(finish))).0.unwrap();
            }
        }
        let rows = MemoryRows(&world.replica.rows);
        let detail = archive::finished_request(&rows, world.requests[0]).unwrap().expect("it ended");
        prop_assert_eq!(detail.summary.state, RequestState::Complete);
        prop_assert_eq!(detail.summary.finished_jobs, detail.summary.total_jobs);
    }
}

proptest! {
    // Each case checks two clusters.
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// A new cluster ends the requests of the old one. If it is held, no job starts before its release.
    #[test]
    fn a_new_cluster_continues_all_requests(
        chains in vec(prop_oneof![any_chain(), any_built_chain()], 1..4),
        happenings in vec(any_true_happening(), 0..60),
        is_held in any::<bool>(),
    ) {
        let mut world = World::new(chains);
        for happening in happenings {
            world.happen(happening);
        }
        world.begin_anew(is_held);
        if is_held {
            world.join(2, true);
            prop_assert_eq!(world.reportable(), vec![]);
            world.apply(Command::Release).0.unwrap();
        } else {
            // The leases of the other nodes are over.
            for node in [2, 3] {
                world.happen(Happening::Lose { node });
            }
        }
        world.finish();
        prop_assert!(world.replica.state.requests.is_empty());
        log_invariants::check(&world.log);
    }
}
