//! Requests with many jobs, and many requests.

use std::{collections::BTreeSet, fmt::Write, sync::Arc};

use bytes::Bytes;
use capstan_model::{
    ids::{NodeId, RequestId},
    machine::{
        command::Command,
        rejection::Rejection,
        rows::{RowChange, Table},
    },
    requests::{
        archive,
        build::chain::{ChainParts, JobPlace, JobSpec, SequencePlace, SequenceSpec, ValidChain},
        command::{CreateRequest, FinishTry, TryEnd},
        json::JsonMap,
        outline::Outline,
        request::RequestState,
        spec::Wait,
    },
    time::Timestamp,
};

use crate::{
    common::memory_rows::MemoryRows,
    workflow_common::{build, report},
    workflow_world::World,
};

/// A chain of one job after the other, between two noops.
fn chain_of(count: u32, job_type: &str, retry_wait: Option<Wait>) -> ValidChain {
    chain(count, job_type, retry_wait, |at| (at + 1..count).take(1).collect())
}

/// A chain of jobs side by side, between two noops.
fn fan_of(count: u32, job_type: &str) -> ValidChain {
    let last = count - 1;
    chain(count, job_type, None, |at| match at {
        0 => (1..last).collect(),
        at => (at + 1..count).rev().take(1).collect(),
    })
}

fn chain(
    count: u32,
    job_type: &str,
    retry_wait: Option<Wait>,
    successors: impl Fn(u32) -> Vec<u32>,
) -> ValidChain {
    let jobs = (0..count).map(|at| JobSpec {
        id: format!("{at:04}").parse().unwrap(),
        name: "job".into(),
        job_type: if at == 0 || at + 1 == count { "noop" } else { job_type }.into(),
        args: JsonMap::new(),
        bytes: Bytes::new(),
        retry: 1,
        retry_wait: retry_wait.clone(),
        idempotent: false,
        sequence: SequencePlace(0),
        successors: successors(at).into_iter().map(JobPlace).collect(),
    });
    let sequences = vec![SequenceSpec { begin: JobPlace(0), parent: None, retry: 0, retry_wait: None }];
    ChainParts { jobs: jobs.collect(), sequences, parallels: vec![] }.try_into().unwrap()
}

/// Ten thousand noops end in the entry that creates them. A recursion would overflow the stack.
#[test]
fn a_long_run_of_noops_is_no_recursion() {
    let count = 10_000;
    let world = World::new(vec![chain_of(count, "noop", None)]);
    let detail =
        archive::finished_request(&MemoryRows(&world.replica.rows), world.requests[0]).unwrap().unwrap();
    assert_eq!(detail.summary.finished_jobs, count);
}

/// Finishing a job writes as much in a chain of ten jobs as in one of five thousand.
#[test]
fn what_a_finished_job_writes_does_not_depend_on_the_chain() {
    let written = [10, 5_000].map(|count| {
        let mut world = World::new(vec![chain_of(count, "shell-command", None)]);
        let mut bytes = Vec::new();
        for _ in 0..3 {
            let finish = world.reportable().swap_remove(0);
            let (reply, applied) = world.apply(Command::FinishTry(Box::new(finish)));
            reply.unwrap();
            let size = |change: &RowChange| match change {
                RowChange::Put { key, value } => key.len() + value.len(),
                RowChange::Delete { key } => key.len(),
            };
            bytes.push(applied.rows.iter().map(size).sum::<usize>());
        }
        bytes
    });
    assert_eq!(written[0], written[1]);
    assert!(written[0].iter().all(|bytes| *bytes < 512), "{written:?}");
}

/// Each of these jobs changes the same successor.
#[test]
fn jobs_that_end_in_one_entry_write_each_row_once() {
    let mut world = World::new(vec![fan_of(102, "sleep")]);
    let ends = world.reportable().into_iter().take(60);
    let applied = world.apply_all(ends.map(|finish| Command::FinishTry(Box::new(finish))));
    let keys = applied.rows.iter().map(|change| match change {
        RowChange::Put { key, .. } | RowChange::Delete { key } => key,
    });
    let of_jobs: Vec<_> = keys.filter(|key| Table::of(key) == Some(Table::Job)).collect();
    assert_eq!(of_jobs.len(), 61);
    assert_eq!(of_jobs.into_iter().collect::<BTreeSet<_>>().len(), 61);
}

/// One command takes over a bounded number of requests, and a few commands take over all.
#[test]
fn requests_are_taken_over_256_at_a_time() {
    let count: u16 = 600;
    let mut world = World::new(vec![]);
    world.apply(Command::DrainNode { node: NodeId(3), hold_alerts_secs: None }).0.unwrap();
    let wait = Wait::try_from(Arc::from("1h")).unwrap();
    let chain = chain_of(3, "sleep", Some(wait));
    let ids: Vec<RequestId> = (0..count)
        .map(|number| {
            let mut id = [0; 12];
            id[..2].copy_from_slice(&number.to_be_bytes());
            RequestId(id)
        })
        .collect();
    world.apply_all(ids.iter().map(|id| {
        let id = *id;
        let chain = chain.clone();
        let create = CreateRequest {
            id,
            request_type: "any".into(),
            user: "".into(),
            args: vec![],
            chain,
            specs: None,
            trace_parent: None,
        };
        Command::CreateRequest(Arc::new(create))
    }));
    let owned =
        |world: &World, node: u64| world.replica.state.requests.owned_by(world.incarnation(node)).count();
    let left = |world: &World| {
        let state = &world.replica.state;
        state.requests.to_take_over(state).count()
    };
    assert_eq!((owned(&world, 2), left(&world)), (600, 0));

    // The node is lost: its tries end, and another node continues their requests.
    world.apply(Command::UndrainNode { node: NodeId(3) }).0.unwrap();
    let incarnation = world.incarnation(2);
    world.apply(Command::NodeLost { incarnation, term: 0 }).0.unwrap();
    for (taken, untaken) in [(256, 344), (512, 88), (600, 0), (600, 0)] {
        assert_eq!((owned(&world, 3), left(&world)), (taken, untaken));
        // Apply refuses reports of the lost incarnation, even before another node takes the request over.
        let late = world.replica.state.running_under(incarnation).next().map(|running| running.id);
        if let Some(id) = late {
            let report = report(TryEnd::Complete, Timestamp(0));
            let (reply, _) = world.apply(Command::FinishTry(Box::new(FinishTry { id, report })));
            assert!(matches!(reply, Err(Rejection::NotOwner { .. })), "{reply:?}");
        }
        world.apply(Command::TakeOver).0.unwrap();
    }

    // While all of them wait for a retry, their node is drained. It hands them over.
    let failed = world.reportable();
    assert_eq!(failed.len(), 0, "every lost try waits for its retry");
    world.join(2, true);
    world.apply(Command::DrainNode { node: NodeId(3), hold_alerts_secs: None }).0.unwrap();
    for (taken, untaken) in [(256, 344), (512, 88), (600, 0)] {
        assert_eq!((owned(&world, 2), left(&world)), (taken, untaken));
        world.apply(Command::TakeOver).0.unwrap();
    }
    assert_eq!(world.wakeable().len(), 600);
}

/// Calls may be as deep as a request has jobs, without a recursion. If the innermost job fails, the outermost
/// sequence is retried.
#[test]
fn deep_calls_are_no_recursion() {
    let depth = 2_400;
    let mut text = String::from("sequences:\n");
    for level in 0..depth {
        let retry = u32::from(level == 0);
        let node = if level + 1 < depth {
            format!("{{category: sequence, type: S{}, retry: {retry}}}", level + 1)
        } else {
            "{category: job, type: shell-command}".to_owned()
        };
        writeln!(text, "  S{level}: {{request: true, nodes: {{n: {node}}}}}").unwrap();
    }
    let specs = Arc::new(capstan_formats::spec::load([("specs.yaml", text)]).unwrap());
    let built = build(&specs, "S0", &JsonMap::new(), |calls| calls.drain(..).collect()).unwrap();
    let jobs = u32::try_from(built.chain.len()).unwrap();
    assert_eq!(jobs, 4 * depth + 1);
    assert_eq!(Outline::of(&built.chain).steps.len(), depth as usize, "each node is a step");
    let mut world = World::new(vec![built.chain]);
    for end in [TryEnd::Failed, TryEnd::Complete] {
        let mut finish = world.reportable().swap_remove(0);
        finish.report.end = end;
        world.apply(Command::FinishTry(Box::new(finish))).0.unwrap();
    }
    let detail =
        archive::finished_request(&MemoryRows(&world.replica.rows), world.requests[0]).unwrap().unwrap();
    assert_eq!((detail.summary.state, detail.summary.finished_jobs), (RequestState::Complete, jobs));
}
