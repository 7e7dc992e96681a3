//! Faults at the moments when a node could confirm an outdated read. Such a moment lasts for milliseconds, so each
//! fault sends its own writes and reads, and does not wait for one response before the next.

use std::time::Duration;

use bytes::Bytes;
use capstan_raft_store::peer::Channel;
use futures::future::{join, join_all};
use http::Request;
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};
use tokio::time::sleep;

use super::{Fault, Kind, Strike, Target, disk, network::cut_between};
use crate::{
    calls::index_of,
    disk::DiskSpeed,
    net::{Place, Rule},
    probes,
};

const NAME: &str = "a read sees every write that was acknowledged before it began";
const VARIABLE: &str = "/cluster/v1/variables/probe";
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of writes during a fault, and the pause between their starts.
const WRITES: u32 = 16;
const WRITE_INTERVAL: Duration = Duration::from_millis(130);
/// Within this time an entry reaches the followers, but not their slow disks.
const REPLICATED_WITHIN: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum ReadFault {
    /// The leader acknowledges a write, but no follower learns of its commit. Syncs take up to this many
    /// milliseconds, so the next leader gets reads before its own first commit.
    ReadsBeforeFirstCommit(u64),
    /// The leader loses its connections for Raft and heartbeats. It can still ask voters who have elected another one.
    ReadsAtDeposedLeader,
    /// The messages of the leader to a follower take up to this many milliseconds longer. So writes are acknowledged
    /// while the follower waits for a read index.
    ReadsAtLaggingFollower(u64, u64),
    /// The leader and the learners are partitioned from the other voters, who elect another leader. Clients read on the
    /// side of the old one.
    ReadsBesideLearners,
}

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| Fault::Read(ReadFault::ReadsBeforeFirstCommit(draw.rng.random_range(60..200)))),
    Kind::new(|_| Fault::Read(ReadFault::ReadsAtDeposedLeader)),
    Kind::new(|_| Fault::Read(ReadFault::ReadsBesideLearners)),
    Kind::new(|draw| {
        let follower = draw.rng.random_range(0..draw.nodes);
        let lag_ms = draw.rng.random_range(150..400);
        Fault::Read(ReadFault::ReadsAtLaggingFollower(follower, lag_ms))
    }),
];

impl ReadFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        let net = &strike.world.machines.net;
        let leader = strike.resolve(Target::Leader);
        let followers: Vec<Place> = strike.others(leader).collect();

        match self {
            Self::ReadsBeforeFirstCommit(sync_ms) => {
                strike.set_speeds(&disk::slow(sync_ms));
                let mute = async {
                    sleep(REPLICATED_WITHIN).await;
                    net.begin(strike.number, strike.mute(leader));
                };
                join(strike.write_and_read(leader, &followers), mute).await;
                strike.set_speeds(&DiskSpeed::default());
            }
            Self::ReadsAtDeposedLeader => {
                let links = followers.iter().flat_map(|follower| [(leader, *follower), (*follower, leader)]);
                let cut = |(from, to)| {
                    [Channel::Raft, Channel::Heartbeat].map(|channel| Rule::CutChannel(from, to, channel))
                };
                net.begin(strike.number, links.flat_map(cut).collect());
                strike.write_and_read_often(strike.resolve(Target::Follower(0)), &[leader]).await;
            }
            Self::ReadsAtLaggingFollower(which, lag_ms) => {
                let follower = strike.resolve(Target::Follower(which));
                net.begin(strike.number, vec![Rule::Lag(leader, follower, Duration::from_millis(lag_ms))]);
                strike.write_and_read_often(leader, &[follower]).await;
            }
            Self::ReadsBesideLearners => {
                let voters = strike.world.machines.oracle.voters();
                let is_voter = |node: &Place| voters.iter().any(|set| set.contains(node));
                let (majority, mut minority): (Vec<Place>, Vec<Place>) =
                    followers.into_iter().partition(is_voter);
                let Some(writer) = majority.first().copied() else { return };
                minority.push(leader);
                net.begin(strike.number, cut_between(&minority, &majority));
                strike.write_and_read_often(writer, &minority).await;
            }
        }
        net.end(strike.number);
    }
}

impl Strike {
    async fn write_and_read_often(&self, writer: Place, readers: &[Place]) {
        let later = async |number| {
            sleep(WRITE_INTERVAL * number).await;
            self.write_and_read(writer, readers).await;
        };
        join_all((0..WRITES).map(later)).await;
    }

    /// Writes a variable through `writer`. As soon as that is acknowledged, reads it through all `readers`, and
    /// reports a violation if one responds from an older log index.
    pub(super) async fn write_and_read(&self, writer: Place, readers: &[Place]) {
        let machines = &self.world.machines;
        let response_index = async |node, request: http::request::Builder| {
            let request = request.body(Bytes::new()).expect("its parts are legal");
            let response = machines.net.http(node, request, TIMEOUT).await.ok()?;
            let index = index_of(&response)?;
            let shows_state = response.status().is_success() || response.status() == 404;
            if shows_state { Some(index) } else { None }
        };
        let Some(written) = response_index(writer, Request::put(VARIABLE)).await else { return };

        // Name the consistency, because a plan may have changed the default of reads.
        let linearizable = format!("{VARIABLE}?consistency=linearizable");
        let check_read = async |node: &Place| {
            let Some(index) = response_index(*node, Request::get(&linearizable)).await else { return };
            probes::judged(NAME);
            if index < written {
                let default = machines.oracle.committed_state().settings.read_consistency();
                let found = format!(
                    "node {writer} has acknowledged a write of the variable probe at index {written}. Then node {node} \
                     responds to GET {linearizable} from index {index}. The default of reads is {default:?}"
                );
                machines.oracle.violated(NAME, found);
            }
        };
        join_all(readers.iter().map(check_read)).await;
    }
}
