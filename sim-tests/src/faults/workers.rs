//! Faults of workers and of their gateways.
//!
//! Workers also get the faults of servers that need no disk: see [`random_machine_fault`].

use std::time::Duration;

use capstan_model::{ids::NodeId, placement::assignment::Assignment, sometimes};
use capstan_node::net::worker::connection::WorkerLink;
use capstan_raft_store::{peer::Channel, timing::WorkerTiming};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};
use tokio::time::timeout;

use super::{
    Blow, ClockFault, Draw, Fault, GuidedFault, Kind, NetworkFault, OperatorFault, ProcessFault, Strike,
    Target, failpoint, network::cut_between, staged,
};
use crate::{disk::Loss, net::Place, restart_load::Mishap};

/// A worker that is partitioned for this much longer than the limit has been declared lost.
const LOST_WITHIN: Duration = Duration::from_secs(3);
/// A fault waits for reports this much longer than it lasts.
const EXTRA_WAIT: Duration = Duration::from_secs(6);
/// The connections of all workers break this often while a server lags.
const RECONNECTIONS: usize = 4;
/// Gateways serve with a lag of up to five seconds.
const RECONNECTS_EVERY: Duration = Duration::from_secs(1);

/// Each number chooses a worker, modulo the number of workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum WorkerFault {
    /// The gateway of a worker is killed. The worker then reaches no server for one and a half times the heartbeat
    /// timeout after which its instances would move if it had failed itself.
    GatewayLost(u64),
    /// A follower receives no entries, and all workers reconnect a few times. Then it is the only server that any worker reaches.
    GatewayLags(u64),
    /// The worker with the process that will run for longest, and its gateway, are partitioned until
    /// the worker is declared lost.
    ApartWithGateway,
    /// That worker alone is partitioned until it is declared lost.
    RunnerApart,
    /// The connection of a worker breaks whenever the end of some of its work is committed, so it gets no response.
    BreaksAfterCommit(u64),
    /// A second process starts on a copy of a worker's data directory.
    Copied(u64),
    /// No worker reaches any server for this many milliseconds.
    AllWorkersApart(u64),
    /// A worker raises its alarm for this many milliseconds, as it does for a full disk.
    Alarm(u64, u64),
}

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| Fault::Worker(WorkerFault::GatewayLost(random_worker(draw)))),
    Kind::new(|draw| Fault::Worker(WorkerFault::GatewayLags(random_worker(draw)))),
    Kind::new(|_| Fault::Worker(WorkerFault::ApartWithGateway)),
    Kind::new(|_| Fault::Worker(WorkerFault::RunnerApart)),
    Kind::new(|draw| Fault::Worker(WorkerFault::BreaksAfterCommit(random_worker(draw)))),
    Kind::new(|draw| Fault::Worker(WorkerFault::Copied(random_worker(draw)))),
    Kind::new(|draw| Fault::Worker(WorkerFault::AllWorkersApart(draw.log_uniform(1e3, 2e4) as u64))),
    Kind::new(|draw| {
        Fault::Worker(WorkerFault::Alarm(random_worker(draw), draw.log_uniform(5e3, 2e4) as u64))
    }),
];

/// The failpoints that a worker passes.
const HOST_FAILPOINTS: &[&str] = &[
    "try: claimed, not started",
    "try: started",
    "try: ended, not reported",
    "try: reported, not forgotten",
    "instance: given, not started",
    "instance: ended, not reported",
];

fn random_worker(draw: &mut Draw) -> u64 {
    draw.rng.random_range(0..8)
}

/// Generates a process, clock, network or operator fault for a random worker, or a crash at a failpoint.
pub(super) fn random_machine_fault(draw: &mut Draw) -> Fault {
    let target = Target::Worker(random_worker(draw));
    let ms = draw.log_uniform(1e3, 2e4) as u64;
    let spares = draw.rng.random_range(0..3);
    match draw.rng.random_range(0..19) {
        0 => Fault::Process(ProcessFault::Kill(target)),
        1 => Fault::Process(ProcessFault::PowerLoss(target)),
        2 => Fault::Process(ProcessFault::CrashLoop(target, 3, ms / 8)),
        3 => Fault::Process(ProcessFault::LongPause(target, ms)),
        4 => Fault::Process(ProcessFault::Slow(target, 40)),
        5 => Fault::Process(ProcessFault::Scarcity(target, 500)),
        6 if draw.rng.random_bool(0.3) => Fault::Process(ProcessFault::MachinePause(target, ms)),
        6 => Fault::Clock(ClockFault::Drift(target, draw.rng.random_range(910..=1_090))),
        7 => Fault::Clock(ClockFault::WallOff(target, draw.rng.random_range(-3_600_000..3_600_000))),
        8 => Fault::Network(NetworkFault::Isolate(target)),
        9 => Fault::Network(NetworkFault::Mute(target)),
        10 => Fault::Network(NetworkFault::Deafen(target)),
        11 => Fault::Network(NetworkFault::Lag(target, ms / 20)),
        12 => Fault::Network(NetworkFault::Mtu(target, 250)),
        13 => Fault::Operator(OperatorFault::LongDrain(target, ms)),
        14 => Fault::Operator(OperatorFault::Leave(target)),
        15 => Fault::Operator(OperatorFault::Restart(target, ms / 4, Mishap::None)),
        16 => Fault::Operator(OperatorFault::Restart(target, ms / 4, Mishap::draw(&mut draw.rng))),
        17 => {
            let place = staged::one_of(draw, HOST_FAILPOINTS);
            let blow = staged::blow(draw);
            Fault::Guided(GuidedFault::StrikeAt { place, whom: Some(target), spares, blow })
        }
        _ => {
            let place = staged::one_of(draw, failpoint::OF_WORKERS);
            Fault::Guided(GuidedFault::StrikeAt { place, whom: None, spares, blow: Blow::Kill })
        }
    }
}

impl WorkerFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        let machines = &strike.world.machines;
        let workers = machines.workers();
        let timing = strike.world.timing().workers();
        if workers.is_empty() {
            return;
        }
        let servers: Vec<Place> = machines.net.nodes().collect();
        let worker = |which| strike.resolve(Target::Worker(which));
        match self {
            Self::GatewayLost(which) => {
                let Some(gateway) = machines.net.gateway_of(worker(which)) else { return };
                strike.stop_node(gateway, Loss::Process);
                strike
                    .with_rules_for(cut_between(&[worker(which)], &servers), timing.silent_after() * 3 / 2)
                    .await;
            }
            Self::GatewayLags(which) => {
                strike.steer_workers_to_laggard(strike.resolve(Target::Follower(which)), &workers).await;
            }
            Self::ApartWithGateway => strike.partition_busy_worker(timing, true).await,
            Self::RunnerApart => strike.partition_busy_worker(timing, false).await,
            Self::BreaksAfterCommit(which) => {
                // `break_after_commits` loops for ever, so the timeout always ends it.
                let _ = timeout(strike.lasts + EXTRA_WAIT, strike.break_after_commits(worker(which))).await;
            }
            Self::Copied(which) => {
                // A copy that is not refused has taken the place of the worker. Its operator then ends it.
                let patience = timing.connection_idle_max() * 4;
                let _ = timeout(patience, strike.world.run_copy(worker(which))).await;
            }
            Self::Alarm(which, ms) => {
                let _alarm = machines.link(worker(which)).map(RaisedAlarm::of);
                tokio::time::sleep(Duration::from_millis(ms)).await;
            }
            Self::AllWorkersApart(ms) => {
                strike.with_rules_for(cut_between(&workers, &servers), Duration::from_millis(ms)).await;
            }
        }
    }
}

/// Ends with its fault, also if the healing cuts that short.
struct RaisedAlarm(WorkerLink);

impl RaisedAlarm {
    fn of(link: WorkerLink) -> Self {
        link.set_alarm(true);
        Self(link)
    }
}

impl Drop for RaisedAlarm {
    fn drop(&mut self) {
        self.0.set_alarm(false);
    }
}

impl Strike {
    /// Withholds log entries from the server `laggard` while the workers are forced to reconnect several times. Then
    /// cuts the workers off from all other servers.
    async fn steer_workers_to_laggard(&self, laggard: Place, workers: &[Place]) {
        let lagging = self.cut_channel_to(laggard, Channel::Raft);
        let net = &self.world.machines.net;
        // A worker gets the newest index from one server, and may choose the laggard next.
        for _ in 0..RECONNECTIONS {
            self.with_rules_for(lagging.clone(), RECONNECTS_EVERY).await;
            for worker in workers {
                net.break_pipes(*worker);
            }
        }
        let others: Vec<Place> = self.others(laggard).collect();
        self.with_rules_for([lagging, cut_between(workers, &others)].concat(), self.lasts).await;
    }

    /// Partitions a busy worker until it is declared lost. With `has_gateway`, its gateway is on its side.
    async fn partition_busy_worker(&self, timing: WorkerTiming, has_gateway: bool) {
        let machines = &self.world.machines;
        let until_lost = timing.lost_after + LOST_WITHIN;
        let Some(worker) = self.longest_process_node_among(until_lost, |node| machines.is_worker(node)).await
        else {
            return;
        };
        let side: Vec<Place> = match machines.net.gateway_of(worker) {
            Some(gateway) if has_gateway => vec![gateway, worker],
            _ => vec![worker],
        };
        let others: Vec<Place> = machines.all().into_iter().filter(|node| !side.contains(node)).collect();
        self.during(cut_between(&side, &others), until_lost).await;
    }

    /// Breaks the connections of a worker after each commit that leaves it fewer tries, tasks or instances.
    async fn break_after_commits(&self, worker: Place) {
        let machines = &self.world.machines;
        let work_counts = || {
            let state = machines.oracle.committed_state();
            let assignment =
                state.record(NodeId(worker)).map(|record| Assignment::of(&state, record.incarnation));
            assignment.map_or([0; 3], |assignment| {
                [assignment.tries.len(), assignment.tasks.len(), assignment.instances.len()]
            })
        };
        let mut before = work_counts();
        loop {
            machines.oracle.next_commit().await;
            let after = work_counts();
            if after.iter().zip(before).any(|(after, before)| *after < before) {
                sometimes!("a connection breaks between a commit and its response");
                machines.net.break_pipes(worker);
            }
            before = after;
        }
    }
}
