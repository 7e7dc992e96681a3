//! Makes a new cluster of the disk of one node, as if all others were lost.

use std::{future::poll_fn, sync::Arc};

use capstan_model::{
    cluster::members::KeyHash,
    ids::{ClusterId, NodeId},
    machine::command::NewCluster,
    sometimes,
    time::Timestamp,
};
use capstan_raft_store::{
    ports::{Clock, Entropy},
    recover::{RecoverError, RecoveredCluster, RecoveryPlan, plan, recover},
    runtime,
};
use rand::{RngExt, rngs::SmallRng};
use tokio::task::LocalSet;

use super::{
    OldCluster,
    new_life::{Bootstrap, run_new_cluster},
};
use crate::{
    disk::{DiskCopy, Loss, SimDisk},
    history::{Call, Operation, Outcome, registers::Registers},
    ledger::Broken,
    net::Endpoint,
    oracle::Observation,
    world::{EPOCH_NS, SimEntropy},
};

/// A recovery changes its disk about this often.
const CHANGES: u64 = 80;
const FAILURES_MAX: u32 = 3;
/// The owner of the tasks of the program that recovers a node.
const PROGRAM: u64 = 1;

/// The disk of a node after a power cut.
pub(super) struct Survivor {
    pub(super) endpoint: Endpoint,
    pub(super) disk: DiskCopy,
}

/// Recovers a node on a new machine, and runs the new cluster.
pub(super) async fn recover_one(old: &OldCluster<'_>, survivor: Survivor, rng: &mut SmallRng) {
    let oracle = &old.world.machines.oracle;
    let machine = old.world.new_machine();
    let key = survivor.endpoint.key;
    machine.disk.restore(survivor.disk);
    machine.set_up(|setup| setup.endpoint = survivor.endpoint);

    let planned = run_in_own_task_set(plan(&machine.disk.handle())).await;
    machine.disk.crash(Loss::Process);
    let plan = match planned {
        Ok(plan) => plan,
        // It had no cluster yet, was alone, or was removed.
        Err(RecoverError::NoCluster | RecoverError::NotNeeded { .. } | RecoverError::Removed { .. }) => {
            return;
        }
        Err(error) => return oracle.violated(RECOVERS, format!("{error:?}")),
    };
    if let Err((invariant, found)) = check_plan(old, &plan) {
        return oracle.violated(invariant, found);
    }

    let now = machine.clock.wall();
    let recovery = Recovery { disk: Arc::clone(&machine.disk), key, now, seed: rng.random() };
    let cluster = match recovery.retry_until_done(&plan, rng).await {
        Ok(cluster) => cluster,
        Err(error) => return oracle.violated(RECOVERS, format!("{plan:?}: {error:?}")),
    };

    // If the log had uncommitted entries, the oracle cannot follow the new cluster, so it is not run.
    let Some(address) = committed_address(old, &plan) else { return };
    let new = NewCluster { cluster, node: plan.node, key, address, is_held: false, repository: None };
    let NodeId(node) = plan.node;
    let bootstrap = Bootstrap { new, now, last: plan.last.index };
    run_new_cluster(old, bootstrap, machine, rng, |oracle| {
        // This oracle does not know the earlier content of the disk.
        oracle.observe(&Observation::Damaged { node });
    })
    .await;
}

const RECOVERS: &str = "a node that is left alone can be recovered";

/// Compares a plan with the log and with the writes that clients saw succeed.
fn check_plan(old: &OldCluster<'_>, plan: &RecoveryPlan) -> Result<(), Broken> {
    let oracle = &old.world.machines.oracle;
    let log_end = oracle.committed_state().index();
    if plan.cluster != old.id || plan.committed > plan.last.index.min(log_end) {
        return Err(("a plan to recover a node is true", format!("the log ends at {log_end}: {plan:?}")));
    }

    // The rest compares times, which needs correct clocks.
    if oracle.was_clock_off() {
        return Ok(());
    }
    // A leader that is partitioned keeps responding for this long.
    let until = plan.complete_until.before(old.world.timing().ack_age_max);
    let lost = oracle.with_registers(|registers| {
        let mut acknowledged = old.history.iter().filter(|operation| has_returned_before(operation, until));
        let lost_put = acknowledged.find(|put| index_of(put, registers) > Some(plan.last.index));
        lost_put.map(|put| format!("{put:?}"))
    });
    match lost {
        Some(lost) => Err(("a plan to recover a node names all losses", format!("{plan:?}: {lost}"))),
        None => Ok(()),
    }
}

/// Whether a client saw the operation end before this time. One without a response never ends.
fn has_returned_before(operation: &Operation, until: Timestamp) -> bool {
    Timestamp(operation.returned_us.saturating_mul(1_000).saturating_add(EPOCH_NS)) < until
}

/// The index of a successful write of a value.
fn index_of(operation: &Operation, registers: &Registers) -> Option<u64> {
    let (Call::Put { value, .. }, Outcome::Put { .. }) = (&operation.call, &operation.outcome) else {
        return None;
    };
    registers.executions(value).iter().find(|execution| execution.done.is_some()).map(|done| done.index)
}

/// Returns the last known peer address of the node to recover. Returns `None` if the node's log ends with an
/// uncommitted entry, because the oracle then does not know the state of the recovered cluster.
fn committed_address(old: &OldCluster<'_>, plan: &RecoveryPlan) -> Option<Arc<str>> {
    let oracle = &old.world.machines.oracle;
    let is_committed = oracle.with_log(|log| {
        let last = usize::try_from(plan.last.index).expect("the log is in memory");
        log.get(last - 1).is_some_and(|committed| committed.term == plan.last.term)
    });
    if !is_committed {
        return None;
    }
    let state = oracle.state_at(plan.last.index)?;
    state.nodes.get(&plan.node).map(|record| Arc::clone(&record.peer_address))
}

/// The recovery of a node on one disk.
struct Recovery {
    disk: Arc<SimDisk>,
    key: KeyHash,
    now: Timestamp,
    /// The seed of the random numbers of each attempt.
    seed: u64,
}

impl Recovery {
    /// Recovers until it is done. The disk fails now and then, and the machine loses its power each time.
    async fn retry_until_done(
        &self,
        plan: &RecoveryPlan,
        rng: &mut SmallRng,
    ) -> Result<ClusterId, RecoverError> {
        let mut failures_left = rng.random_range(0..=FAILURES_MAX);
        let mut has_failed = false;
        loop {
            let fails_after = if failures_left > 0 { Some(rng.random_range(0..CHANGES)) } else { None };
            self.disk.fail_after(fails_after);
            let entropy = SimEntropy::new(self.seed);
            let handle = self.disk.handle();
            let recovered = run_in_own_task_set(recover(&handle, plan, self.key, self.now, &entropy)).await;
            self.disk.heal();
            self.disk.crash(Loss::Power);
            match recovered {
                Ok(RecoveredCluster { cluster, .. }) => return Ok(cluster),
                Err(RecoverError::Changed) if has_failed => {
                    sometimes!("a new cluster was complete when its disk failed");
                    // Each attempt uses the same seed, and takes its first random number as the cluster id.
                    return Ok(ClusterId(SimEntropy::new(self.seed).u128()));
                }
                Err(RecoverError::Disk { .. } | RecoverError::Open(_)) if failures_left > 0 => {
                    sometimes!("a recovery is cut short, and begins anew");
                    failures_left -= 1;
                    has_failed = true;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Runs work with tasks of its own, which end with it.
async fn run_in_own_task_set<T>(work: impl Future<Output = T>) -> T {
    let tasks = LocalSet::new();
    let mut running = Box::pin(tasks.run_until(work));
    let result = poll_fn(|context| {
        let _entered = runtime::enter(PROGRAM);
        running.as_mut().poll(context)
    })
    .await;
    // Destructors run as the same owner as the tasks did.
    let _entered = runtime::enter(PROGRAM);
    drop(running);
    drop(tasks);
    result
}
