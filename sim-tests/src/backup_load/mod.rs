//! Clients that save backups, and new clusters at the end of the run.
//!
//! `saving.rs` saves backups and compares them with the log, and `damage.rs` damages copies of them. Once the
//! run has been judged, all nodes lose their power for good. Then `restoring.rs` makes a new cluster of a
//! backup, and `recovering.rs` one of the disk of a single node. `new_life.rs` runs both until they have come
//! to rest.

mod damage;
mod new_life;
mod recovering;
mod restoring;
mod saving;

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use capstan_model::{ids::ClusterId, machine::versions};
use capstan_raft_store::{peer::Introduction, witness};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::{recovering::Survivor, saving::Saver};
use crate::{calls::Calls, history::Operation, world::World};

/// A healed cluster makes a backup within this time.
const SAVED_WITHIN: Duration = Duration::from_secs(30);
/// The pause between two attempts.
const TRY_EVERY: Duration = Duration::from_millis(200);

/// The load of the clients that save backups.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupLoad {
    /// The number of clients. With any, a backup is restored at the end.
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// Whether a single node is recovered at the end.
    pub is_one_recovered: bool,
}

impl BackupLoad {
    /// One run in fifteen has backups.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        if rng.random_ratio(1, 15) { Self::draw_some(&mut rng) } else { Self::default() }
    }

    pub(crate) fn draw_some(rng: &mut SmallRng) -> Self {
        Self {
            clients: rng.random_range(1..=2),
            think_max: Duration::from_millis(1_000 << rng.random_range(0..3)),
            is_one_recovered: rng.random_bool(0.5),
        }
    }

    pub fn is_on(&self) -> bool {
        self.clients > 0
    }
}

/// All that would be left after the loss of a cluster.
#[derive(Default)]
struct SavedData {
    /// Some backups, with the entries that followed them.
    backups: Vec<Rc<saving::Backup>>,
    /// The disk of one node.
    survivor: Option<Survivor>,
}

/// The state that the clients share.
#[derive(Clone)]
pub(crate) struct Backups {
    world: World,
    calls: Calls,
    saved: Rc<RefCell<SavedData>>,
}

/// A cluster whose nodes are off.
struct OldCluster<'a> {
    world: &'a World,
    id: ClusterId,
    /// The hello of each of its nodes.
    introductions: Vec<Introduction>,
    /// The calls about variables.
    history: &'a [Operation],
    /// The time for the election of a leader.
    elections: Duration,
    /// The time in which a new cluster must complete its work.
    settled_within: Duration,
}

impl Backups {
    pub(crate) fn new(world: World) -> Self {
        let machines = &world.machines;
        let calls = Calls::new(Arc::clone(&machines.net), Arc::clone(&machines.oracle), "backup");
        Self { calls, saved: Rc::default(), world }
    }

    pub(crate) fn count(&self) -> u64 {
        self.calls.count()
    }

    /// The clients of a run. Their choices follow from the seed.
    pub(crate) fn clients(&self, load: &BackupLoad, seed: u64) -> Vec<Saver> {
        let mut rng = SmallRng::seed_from_u64(seed);
        (0..load.clients).map(|_| self.client(load.think_max, rng.random())).collect()
    }

    fn client(&self, think_max: Duration, seed: u64) -> Saver {
        Saver::new(self.clone(), SmallRng::seed_from_u64(seed), think_max)
    }

    /// Makes new clusters of the backups and the disk that the clients have saved. The old cluster is healed,
    /// and ends here. `elections` is the time for the election of a leader, and `settled_within` that for the work that
    /// a new cluster inherits.
    pub(crate) async fn begin_anew(
        &self,
        load: &BackupLoad,
        seed: u64,
        history: &[Operation],
        elections: Duration,
        settled_within: Duration,
    ) {
        let machines = &self.world.machines;
        let mut rng = SmallRng::seed_from_u64(seed);
        if machines.oracle.committed_state().version() < versions::MEMBERS {
            // A new cluster could not get other nodes yet.
            return;
        }
        if !self.save_last(&mut rng).await {
            let found = format!("not within {SAVED_WITHIN:?}");
            return machines.oracle.violated("a healed cluster makes a backup", found);
        }

        let Some(cluster) = machines.oracle.committed_state().cluster else { return };
        let old = OldCluster {
            world: &self.world,
            id: cluster.id,
            introductions: machines.net.introductions(),
            history,
            elections,
            settled_within,
        };
        self.world.switch_off();
        witness::set_witness(None);

        let SavedData { backups, survivor } = self.saved.take();
        restoring::restore_one(&old, &backups, &mut rng).await;
        if load.is_one_recovered
            && let Some(survivor) = survivor
        {
            recovering::recover_one(&old, survivor, &mut rng).await;
        }
    }

    /// Saves a backup through the healed cluster. Returns whether it arrived in time.
    async fn save_last(&self, rng: &mut SmallRng) -> bool {
        let mut client = self.client(Duration::ZERO, rng.random());
        let start = Instant::now();
        while !client.save().await {
            if start.elapsed() > SAVED_WITHIN {
                return false;
            }
            tokio::time::sleep(TRY_EVERY).await;
        }
        true
    }
}
