//! Nodes with old binaries, and operators that replace them one by one, forward and back. Meanwhile the
//! cluster gets its next version, after a day or because an operator wants it.
//!
//! An old binary is the new one, limited to an earlier version. A test in `node` runs the real one.
//!
//! `invariants/nothing_before_its_version.rs` and `old_programs_stop.rs` check the log and the nodes.

use std::time::Duration;

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{InvitationId, Invite, MembersCommand},
        settings::Setting,
    },
    machine::{
        command::Command,
        versions::{FIRST, NEWEST, RAISED_AFTER_SECS, UpgradeChoice},
    },
    processes::lrp::command::{LrpCommand, OfVersion},
    sometimes,
};
use capstan_raft_store::handle::ProposeError;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{console, disk::Loss, net::Place, restart_load, world::World};

/// The time to replace a program.
const REPLACED_WITHIN: Duration = Duration::from_millis(300);
/// A healed cluster has its newest version within this time, beside an election. Nodes report once a second
/// which versions they know.
const RAISED_WITHIN: Duration = Duration::from_secs(15);
/// The pause between two polls of the version.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The programs of the nodes, and the operators that replace them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VersionsLoad {
    /// This many nodes begin with the old binary, counted from the last one.
    pub old: u64,
    /// The newest version that the old binary knows.
    #[serde(default = "first")]
    pub old_version: u32,
    pub operators: u64,
    /// The longest pause between two changes of an operator.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// The cluster raises its version by itself when all nodes have run the new binary for this long. `None`
    /// for a day, which is longer than any run.
    #[serde(with = "humantime_serde")]
    pub due_after: Option<Duration>,
    /// The machines that run the old binary until the end.
    #[serde(default)]
    pub never_upgraded: NeverUpgraded,
}

/// The machines that no operator upgrades.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NeverUpgraded {
    #[default]
    None,
    Workers,
    /// So the cluster keeps the old version.
    All,
}

fn first() -> u32 {
    FIRST
}

/// All nodes have the newest program.
impl Default for VersionsLoad {
    fn default() -> Self {
        Self {
            old: 0,
            old_version: FIRST,
            operators: 0,
            think_max: Duration::ZERO,
            due_after: None,
            never_upgraded: NeverUpgraded::None,
        }
    }
}

impl VersionsLoad {
    /// One run in fifteen has old binaries.
    pub(crate) fn draw(seed: u64, nodes: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        if rng.random_ratio(1, 15) { Self::draw_some(&mut rng, nodes) } else { Self::default() }
    }

    pub(crate) fn draw_some(rng: &mut SmallRng, nodes: u64) -> Self {
        Self {
            old: rng.random_range(1..=nodes),
            old_version: rng.random_range(FIRST..NEWEST),
            operators: 1,
            think_max: Duration::from_millis(1_000 << rng.random_range(0..3)),
            due_after: rng.random_bool(0.6).then(|| Duration::from_secs(rng.random_range(2..20))),
            never_upgraded: NeverUpgraded::None,
        }
    }

    pub fn is_on(&self) -> bool {
        self.operators > 0
    }

    /// The newest version that the first program of a node knows.
    pub(crate) fn initial_version_of(&self, node: Place, nodes: u64) -> u32 {
        let begins_old = node + self.old > nodes;
        if begins_old { self.old_version } else { self.final_server_version() }
    }

    /// The newest version that servers know at the end of the run.
    pub(crate) fn final_server_version(&self) -> u32 {
        if self.never_upgraded == NeverUpgraded::All { self.old_version } else { NEWEST }
    }

    /// The newest version that workers know.
    pub(crate) fn worker_version(&self) -> u32 {
        if self.never_upgraded == NeverUpgraded::None { NEWEST } else { self.old_version }
    }

    /// How far to backdate the first start of a new binary. The cluster raises its version a day after that start, so
    /// the raise is then due after `due_after`.
    pub(crate) fn install_time_backdating(&self) -> Duration {
        let day = Duration::from_secs(RAISED_AFTER_SECS);
        self.due_after.map_or(Duration::ZERO, |due| day.saturating_sub(due))
    }
}

/// Acts as an operator, for as long as the run lasts: upgrades a random node, downgrades it while the version is not
/// raised, sets its upgrade choice, or proposes a command of a newer version.
pub(crate) async fn operate(world: World, load: VersionsLoad, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        tokio::time::sleep(rng.random_range(Duration::ZERO..=load.think_max)).await;
        let node = world.machines.net.any(&mut rng);
        let is_old = has_old_program(&world, node);
        let is_raised = world.machines.oracle.committed_state().version() >= NEWEST;
        let loss = if rng.random_bool(0.8) { Loss::Process } else { Loss::Power };
        match rng.random_range(0..12) {
            0..3 if is_old => restart_load::upgrade(&world, node, NEWEST, REPLACED_WITHIN).await,
            3..6 if is_old => install(&world, node, NEWEST, loss),
            0 if !is_raised => {
                sometimes!("a node goes back to the old program");
                if rng.random_bool(0.5) {
                    install(&world, node, load.old_version, loss);
                } else {
                    restart_load::upgrade(&world, node, load.old_version, REPLACED_WITHIN).await;
                }
            }
            6..9 => {
                let choices = [UpgradeChoice::Wait, UpgradeChoice::Hold, UpgradeChoice::Now];
                choice(&world, node, choices[rng.random_range(0..choices.len())]).await;
            }
            _ => try_new_command(&world, node, &mut rng).await,
        }
    }
}

fn has_old_program(world: &World, node: Place) -> bool {
    world.machines.machine(node).setup().endpoint.newest < NEWEST
}

/// Stops a node, and starts it again with another binary.
pub(crate) fn install(world: &World, node: Place, newest: u32, loss: Loss) {
    world.machines.strike(node, loss);
    world.machines.machine(node).set_up(|setup| setup.endpoint.newest = newest);
    world.boot_later(node, REPLACED_WITHIN);
}

/// Tells a node when to raise the cluster version, as its operator would. Does nothing on an old binary, which lacks
/// that call.
pub(crate) async fn choice(world: &World, node: Place, choice: UpgradeChoice) {
    if !has_old_program(world, node) {
        // If its disk has failed, the node stops by itself.
        console::at(world, node, move |handle| async move { handle.set_choice(choice) }).await;
    }
}

/// Proposes a command that an earlier version does not allow. The node must hold it back until the cluster
/// has the next version, and no longer.
async fn try_new_command(world: &World, node: Place, rng: &mut SmallRng) {
    if has_old_program(world, node) {
        return;
    }
    let Some(handle) = world.machines.handle(node) else { return };
    let version_before = handle.view().state().version();
    let command = match rng.random_range(0..4) {
        0 => Command::SetSetting(Setting::parse("voters", "3").expect("a legal value")),
        1 => Command::Lrp(LrpCommand::Promote(OfVersion {
            guid: "nothing".parse().expect("a legal guid"),
            if_version: None,
            by: "".into(),
            draw: rng.random(),
        })),
        _ => Command::Members(MembersCommand::Invite(Invite {
            id: InvitationId(rng.random()),
            hash: SecretHash(rng.random()),
            lifetime_secs: 60,
            uses: 1,
            learner: false,
            replaces: None,
        })),
    };
    if let Some(Err(ProposeError::NotYet { since, .. })) = console::propose(world, node, command).await {
        sometimes!("a node holds a command back, because the version does not allow it");
        if version_before >= since {
            let found =
                format!("node {node} held a command of version {since} back at version {version_before}");
            world.machines.oracle.violated("a version allows its commands", found);
        }
    }
}

/// Gives all nodes the newest program, and waits until the cluster has the newest version. `elections` is the
/// time for the election of a leader.
pub(crate) async fn settle(world: &World, elections: Duration) {
    for node in world.serving().into_iter().filter(|node| has_old_program(world, *node)) {
        install(world, node, NEWEST, Loss::Process);
    }
    let start = Instant::now();
    let version = || world.machines.oracle.committed_state().version();
    while version() < NEWEST {
        let serving = world.serving();
        // The cluster waits for nodes that may never start again.
        if serving.len() < world.machines.net.nodes().len() {
            return;
        }
        if start.elapsed() > RAISED_WITHIN + elections {
            let upgrades: Vec<_> = serving
                .iter()
                .filter_map(|node| Some((node, world.machines.handle(*node)?.upgrade())))
                .collect();
            let found = format!("it is {}, and nodes expect {upgrades:?}", version());
            return world.machines.oracle.violated("a version that all nodes know is raised", found);
        }
        choice(world, serving[0], UpgradeChoice::Now).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
