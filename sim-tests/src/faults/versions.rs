//! Faults around the moment at which the cluster gets its next version. Afterwards they have no effect.

use std::time::Duration;

use capstan_model::machine::versions::{self, UpgradeChoice};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};

use super::{Fault, Kind, Strike, Target};
use crate::{disk::Loss, versions_load};

/// A killed node is down for this long.
const DOWN: Duration = Duration::from_millis(250);
/// Within this time a leader raises the version, once all nodes know it and an operator wants it.
const RAISED_WITHIN_MS: u64 = 2_500;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum VersionsFault {
    /// An operator wants the next version now. This many milliseconds later a node goes back to the old
    /// program.
    BackAtRaise(Target, u64),
    /// An operator wants the next version now. This many milliseconds later the leader is killed.
    LeaderKilledAtRaise(u64),
    /// A node with the old binary is unreachable, and an operator wants the next version now.
    SilentAtRaise(Target),
}

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| {
        let target = draw.target();
        let after_ms = draw.rng.random_range(0..RAISED_WITHIN_MS);
        Fault::Versions(VersionsFault::BackAtRaise(target, after_ms))
    }),
    Kind::new(|draw| {
        let after_ms = draw.rng.random_range(0..RAISED_WITHIN_MS);
        Fault::Versions(VersionsFault::LeaderKilledAtRaise(after_ms))
    }),
    Kind::new(|draw| Fault::Versions(VersionsFault::SilentAtRaise(draw.target()))),
];

impl VersionsFault {
    /// Asks for the next cluster version, and strikes around that moment. Does nothing if the cluster has the newest
    /// version.
    pub(super) async fn carry_out(self, strike: Strike) {
        let world = &strike.world;
        if world.machines.oracle.committed_state().version() >= versions::NEWEST {
            return;
        }
        match self {
            Self::BackAtRaise(target, after_ms) => {
                versions_load::choice(world, strike.resolve(Target::Leader), UpgradeChoice::Now).await;
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
                let older = world.old_version();
                versions_load::install(world, strike.resolve(target), older, Loss::Process);
            }
            Self::LeaderKilledAtRaise(after_ms) => {
                versions_load::choice(world, strike.resolve(Target::Leader), UpgradeChoice::Now).await;
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
                let leader = strike.resolve(Target::Leader);
                world.machines.strike(leader, Loss::Process);
                world.boot_later(leader, DOWN);
            }
            Self::SilentAtRaise(target) => {
                let node = strike.resolve(target);
                versions_load::install(world, node, world.old_version(), Loss::Process);
                tokio::time::sleep(2 * DOWN).await;
                let net = &world.machines.net;
                net.begin(strike.number, strike.isolate(node));
                versions_load::choice(world, strike.resolve(Target::Leader), UpgradeChoice::Now).await;
                tokio::time::sleep(strike.lasts + Duration::from_millis(RAISED_WITHIN_MS)).await;
                net.end(strike.number);
            }
        }
    }
}
