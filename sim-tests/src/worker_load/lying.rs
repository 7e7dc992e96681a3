//! A worker that does its own work, but also reports the end of the work of others, and sends nonsense.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    machine::state::State,
    placement::assignment::{Assignment, HostReport},
    processes::task::TaskResult,
    requests::command::{TryEnd, TryId, TryReport},
    sometimes,
    time::Timestamp,
};
use capstan_node::net::{
    link::{Link, ReportOutcome},
    worker::connection::Dialer,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IteratorRandom};
use tokio::{io::AsyncWriteExt, time::sleep};

use crate::{net::Place, oracle::Observation, world::World};

/// The longest pause between two lies.
const LIES_EVERY_MAX: Duration = Duration::from_secs(2);

/// Makes the worker at this position in the list of workers send nonsense, or false reports about the work of others,
/// for as long as the faults last. An accepted report is a violation.
pub(super) async fn lie(world: World, position: usize, seed: u64) {
    let machines = &world.machines;
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        sleep(rng.random_range(Duration::ZERO..LIES_EVERY_MAX)).await;
        let Some(liar) = machines.workers().get(position).copied() else { continue };
        let Some(link) = machines.link(liar) else { continue };
        if rng.random_bool(0.2) {
            send_nonsense(&world, liar, &mut rng).await;
            continue;
        }
        let Some(lie) = lies(&machines.oracle.committed_state(), liar).into_iter().choose(&mut rng) else {
            continue;
        };

        let oracle = Arc::clone(&machines.oracle);
        if let HostReport::TaskEnded { guid, .. } = &lie {
            oracle.observe(&Observation::LiedAbout { worker: liar, task: guid.as_str() });
        }
        let report_lie = async move {
            match link.report(lie.clone()).await {
                Ok(ReportOutcome::Accepted) => {
                    oracle.violated(
                        "a worker changes only its own work",
                        format!("node {liar} reported {lie:?}"),
                    );
                }
                reported => sometimes!("the lie of a worker is refused", reported.is_ok()),
            }
        };
        // The report runs as a task of the lying node.
        machines.net.give(liar, Box::new(move || Box::pin(report_lie)));
    }
}

/// Reports that would end the work of other machines.
fn lies(state: &State, liar: Place) -> Vec<HostReport> {
    let mut lies = Vec::new();
    for record in state.records().filter(|record| record.incarnation.node.0 != liar) {
        let assignment = Assignment::of(state, record.incarnation);
        lies.extend(assignment.instances.iter().map(|(guid, instance)| HostReport::Crashed {
            key: instance.key.clone(),
            instance_guid: *guid,
            reason: "a lie".into(),
            cause: None,
        }));
        lies.extend(assignment.tasks.values().map(|task| HostReport::TaskEnded {
            guid: task.guid.clone(),
            created_at: task.created_at,
            outcome: TaskResult { failed: false, failure_reason: "".into(), result: "a lie".into() },
        }));
        lies.extend(state.running_under(record.incarnation).map(|running| completed(running.id)));
    }
    lies
}

/// Returns a false report which says that a try has succeeded.
fn completed(TryId { request, job, try_no, epoch, .. }: TryId) -> HostReport {
    let report = TryReport {
        end: TryEnd::Complete,
        exit: 0,
        error: "a lie".into(),
        stdout: Default::default(),
        stderr: Default::default(),
        started_at: Timestamp::ZERO,
        finished_at: Timestamp::ZERO,
        job_data: Default::default(),
        skipped: false,
        artifact: None,
    };
    HostReport::TryEnded { request, job, try_no, epoch, report: Box::new(report) }
}

/// Opens a second connection with the key of the worker, and sends random bytes.
async fn send_nonsense(world: &World, liar: Place, rng: &mut SmallRng) {
    let machines = &world.machines;
    let address = machines.machine(machines.net.any(rng)).setup().endpoint.address;
    // The random shift makes small values more frequent.
    let bytes: Vec<u8> =
        (0..rng.random_range(1..200)).map(|_| rng.random::<u8>() >> rng.random_range(0..8)).collect();
    if let Ok((mut stream, _)) = machines.dialer(liar).dial(&address).await {
        let sent = stream.write_all(&bytes).await;
        sometimes!("a worker sends nonsense", sent.is_ok());
    }
}
