//! Runs a new cluster until everything in it has come to rest.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    cluster::new_cluster::RAISED_BY,
    history::EventId,
    machine::command::{Act, Entry, NewCluster},
    sometimes,
    time::Timestamp,
};
use capstan_raft_store::witness::{self, Position};
use http::{Method, Request, StatusCode};
use rand::{RngExt, rngs::SmallRng};
use tokio::{task::JoinSet, time::Instant};

use super::OldCluster;
use crate::{
    calls::{Answer, Bearer, Call, Calls},
    faults::keep_undrained,
    ledger::Broken,
    lrps,
    members_load::{self, LEARNER_ODDS, MembersLoad},
    net::Opened,
    oracle::{Oracle, Violation},
    pipelines::Pipelines,
    requests::control,
    run::settle,
    trigger_load,
    world::{Machine, World},
};

/// A new cluster serves writes within this time, beside an election.
const SERVES_WITHIN: Duration = Duration::from_secs(15);
/// A stream has its head within this time.
const PATIENCE: Duration = Duration::from_secs(6);
/// The pause between two attempts.
const TRY_EVERY: Duration = Duration::from_millis(200);
/// Machines join a new cluster until there are this many.
const MACHINES: u64 = 3;

/// The first entry of a new cluster.
pub(super) struct Bootstrap {
    pub(super) new: NewCluster,
    /// The wall clock.
    pub(super) now: Timestamp,
    /// The last entry of the old cluster in it.
    pub(super) last: u64,
}

impl Bootstrap {
    /// The term of the last entry of the old cluster.
    pub(super) fn term(&self, old: &OldCluster<'_>) -> u64 {
        let last = usize::try_from(self.last).expect("the log is in memory");
        old.world.machines.oracle.with_log(|log| log[last - 1].term)
    }
}

/// A new cluster. It ends when this is dropped.
struct RunningCluster {
    world: World,
    calls: Calls,
    elections: Duration,
}

impl Drop for RunningCluster {
    fn drop(&mut self) {
        self.world.switch_off();
    }
}

/// Starts the only node of a new cluster, and lets it work. Violations there are violations of the run.
/// `prepare` gets the new oracle before the node starts.
pub(super) async fn run_new_cluster(
    old: &OldCluster<'_>,
    bootstrap: Bootstrap,
    machine: Arc<Machine>,
    rng: &mut SmallRng,
    prepare: impl FnOnce(&Oracle),
) {
    let oracle = &old.world.machines.oracle;
    let first_entry_at = Position { term: bootstrap.term(old), index: bootstrap.last + RAISED_BY };
    let node = bootstrap.new.node.0;
    let is_held = bootstrap.new.is_held;
    let entry = Entry::V2 { time: bootstrap.now, act: Act::NewCluster(Box::new(bootstrap.new)) };
    let world = match old.world.for_new_cluster(rng.random(), bootstrap.last, first_entry_at, &entry) {
        Ok(world) => world,
        Err((invariant, found)) => return oracle.violated(invariant, found),
    };

    let new_oracle = Arc::clone(&world.machines.oracle);
    prepare(&new_oracle);
    let calls = Calls::new(Arc::clone(&world.machines.net), Arc::clone(&new_oracle), "new");
    let witnessed = Arc::clone(&new_oracle);
    witness::set_witness(Some(Box::new(move |node, step| witnessed.stepped(node, step))));
    let running = RunningCluster { world, calls, elections: old.elections };

    // The operator has kept the keys of the secrets.
    let old_machines = &old.world.machines;
    for key in old_machines.net.nodes().flat_map(|node| old_machines.machine(node).keys().clone()) {
        let mut keys = machine.keys();
        keys.retain(|known| known.id() != key.id());
        keys.push(key);
    }

    running.world.add(node, machine);
    if let Err((invariant, found)) = running.run(old, is_held, rng).await {
        new_oracle.violated(invariant, found);
    }
    drop(running);
    witness::set_witness(None);
    for Violation { invariant, found, .. } in new_oracle.violations() {
        oracle.violated(&invariant, format!("in a new cluster with old content: {found}"));
    }
}

impl RunningCluster {
    /// Checks that the new cluster serves writes, is separate from the old one, and completes the old work.
    async fn run(&self, old: &OldCluster<'_>, is_held: bool, rng: &mut SmallRng) -> Result<(), Broken> {
        // A scenario may have lowered this limit just before the backup.
        if self.world.machines.oracle.committed_state().settings.variables_max() == 1 {
            self.write_until_success(
                &Call::new(Method::PUT, "/cluster/v1/settings/variables_max").with_body("1000".to_owned()),
                rng,
            )
            .await?;
        }
        let put = Call::new(Method::PUT, "/cluster/v1/variables/new-cluster").with_body("x".to_owned());
        self.write_until_success(&put, rng).await?;
        self.check_separate_from(old)?;

        // In half of the runs, machines join while the cluster works.
        let mut operators = JoinSet::new();
        let is_growing = rng.random_bool(0.5);
        if is_growing {
            let load = MembersLoad {
                operators: 1,
                think_max: Duration::from_secs(1),
                machines_max: MACHINES,
                mishap_odds: 0.0,
                learner_odds: LEARNER_ODDS,
                is_calm: true,
            };
            for operator in members_load::operators(&self.world, &load, rng.random()) {
                operators.spawn_local(operator.run());
            }
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(2_000..8_000))).await;
        if is_held {
            self.await_schedules(rng).await?;
            self.write_until_success(&Call::new(Method::POST, "/cluster/v1/release"), rng).await?;
            sometimes!("a restored cluster is released");
        }
        drop(operators);
        if is_growing {
            members_load::settle(&self.world, self.elections).await;
        }

        // The tasks in this set run until the function returns.
        let mut cleaning = JoinSet::new();
        // An operator of the old cluster may have drained the node, which then serves no streams.
        cleaning.spawn_local(keep_undrained(self.world.clone()));
        self.check_old_streams_are_gone(old).await?;
        cleaning.spawn_local(lrps::cleaner::clean(self.world.clone()));
        cleaning.spawn_local(control::cleaner::clean(self.world.clone()));
        trigger_load::settle(&mut Pipelines::idle(self.world.clone()).client(rng.random())).await;
        settle(&self.world, old.settled_within).await;
        sometimes!("a new cluster completes the work of the old one");
        Ok(())
    }

    /// Resumes all paused triggers, and waits for one minute, the interval of the simulated schedules.
    async fn await_schedules(&self, rng: &mut SmallRng) -> Result<(), Broken> {
        let triggers = self.world.machines.oracle.committed_state().triggers;
        for (name, _) in triggers.iter().filter(|(_, trigger)| trigger.paused.is_some()) {
            self.write_until_success(
                &Call::new(Method::POST, format!("/cluster/v1/triggers/{name}/resume")),
                rng,
            )
            .await?;
        }
        if !triggers.is_empty() {
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
        Ok(())
    }

    /// Repeats a write until it succeeds.
    async fn write_until_success(&self, call: &Call, rng: &mut SmallRng) -> Result<(), Broken> {
        let start = Instant::now();
        let within = SERVES_WITHIN + self.elections;
        loop {
            if let Answer::Response(response) = self.calls.write(rng, call, &Bearer::Everybody).await
                && response.status().is_success()
            {
                return Ok(());
            }
            if start.elapsed() > within {
                let machines = &self.world.machines;
                let nodes = machines.net.nodes().filter_map(|node| machines.handle(node));
                let states: Vec<_> = nodes.map(|handle| handle.status()).collect();
                return Err(("a new cluster serves writes", format!("not within {within:?}: {states:?}")));
            }
            tokio::time::sleep(TRY_EVERY).await;
        }
    }

    /// Checks that this cluster and the old one share no id, index, revision or connection.
    fn check_separate_from(&self, old: &OldCluster<'_>) -> Result<(), Broken> {
        let machines = &self.world.machines;
        let old_state = old.world.machines.oracle.committed_state();
        let new_state = machines.oracle.committed_state();
        if new_state.cluster.is_some_and(|cluster| cluster.id == old.id) {
            return Err(("a new cluster has an id of its own", old.id.to_string()));
        }

        // The margin is far more than the old cluster can have used after the backup.
        let is_far_ahead = |before: u64, now: u64| now > before + RAISED_BY / 2;
        let old_revision = old_state.variables.revision();
        let new_revision = new_state.variables.revision();
        if !is_far_ahead(old_state.index(), new_state.index()) || !is_far_ahead(old_revision, new_revision) {
            let revisions = [old_revision, new_revision];
            let found = format!("{} after {}, revisions {revisions:?}", new_state.index(), old_state.index());
            return Err(("a new cluster uses no index and no revision of the old one", found));
        }

        for old_node in &old.introductions {
            if let Some(node) = machines.net.would_admit(old_node) {
                let found = format!("node {node} admits {old_node:?}");
                return Err(("a new cluster refuses the nodes of the old one", found));
            }
        }
        Ok(())
    }

    /// Checks that a reader that resumes after the old cluster's last event gets 410 Gone. Retries while nodes are busy
    /// or unreachable.
    async fn check_old_streams_are_gone(&self, old: &OldCluster<'_>) -> Result<(), Broken> {
        let last = EventId { index: old.world.machines.oracle.committed_state().index(), ordinal: 0 };
        let start = Instant::now();
        let mut last_status = "no answer".to_owned();
        while start.elapsed() < SERVES_WITHIN {
            for node in self.world.serving() {
                let request = Request::get("/cluster/v1/events").header("Last-Event-ID", last.to_string());
                let request = request.body(Bytes::new()).expect("its parts are legal");
                match self.world.machines.net.open(node, request, PATIENCE).await {
                    Ok(Opened::Whole(response)) if response.status() == StatusCode::GONE => return Ok(()),
                    Ok(Opened::GoesOn(head, _)) => {
                        let found = format!("behind {last}: {}", head.status());
                        return Err(("no stream of the old cluster resumes in the new one", found));
                    }
                    // The node is busy. Its status is kept for the report after a timeout.
                    Ok(Opened::Whole(response)) => last_status = response.status().to_string(),
                    Err(_) => {}
                }
            }
            tokio::time::sleep(TRY_EVERY).await;
        }
        Err(("a new cluster answers readers of events", format!("behind {last}: {last_status}")))
    }
}
