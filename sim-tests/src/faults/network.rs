//! Messages that are lost, late, repeated or held back.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};

use super::{Fault, Kind, Strike, Target};
use crate::net::{CLIENTS, Place, Rule, Stranger};

/// A fault of the network. Probabilities are those of each message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum NetworkFault {
    /// A node is partitioned from the other nodes, but not from clients.
    Isolate(Target),
    /// A node receives messages from the other nodes, but they receive none from it.
    Mute(Target),
    /// The other nodes receive messages from a node, but it receives none from them.
    Deafen(Target),
    /// No message from the first node reaches the second.
    OneWay(Target, Target),
    /// Two groups of nodes cannot reach each other. The set bits name one group; the lowest bit is node 1.
    Partition(u64),
    /// The leader and a minority are partitioned from the rest. The number decides which nodes are with the
    /// leader.
    LeaderInMinority(u64),
    /// Two halves cannot reach each other, but this node reaches both.
    Bridge(Target),
    /// Messages are lost with this probability.
    Loss(f64),
    /// Responses to clients and to forwarded batches are lost with this probability.
    AnswerLoss(f64),
    /// Messages arrive twice with this probability.
    Duplicate(f64),
    /// Calls that succeeded arrive again with this probability, up to a minute later.
    Replay(f64),
    /// Messages take up to this many milliseconds longer.
    Delay(u64),
    /// Messages between this node and the other nodes take up to this many milliseconds longer. Clients are
    /// not affected.
    Lag(Target, u64),
    /// Pieces of a snapshot arrive with one flipped bit, with this probability.
    Damage(f64),
    /// Messages take 0.1 to 5 s longer with this probability.
    Spikes(f64),
    /// Later messages overtake with this probability, at least those of other channels.
    Reorder(f64),
    /// Messages from the first node to the second wait, and arrive together at the end.
    Clog(Target, Target),
    /// Connections of some nodes are held back one by one, and released in another order. Both follow from
    /// the number.
    Swizzle(u64),
    /// Calls break their connection with this probability.
    Breaks(f64),
    /// Messages of openraft are cut short with this probability.
    Truncate(f64),
    /// A node accepts no call before the end. Its own calls get responses.
    HalfOpen(Target),
    /// The way between two places carries at most this many bytes a second.
    Bandwidth(u64),
    /// The second node responds at the address of the first.
    WrongPeer(Target, Target),
    /// A node of another cluster responds at this node's address.
    OtherCluster(Target),
    /// Clients and a node cannot reach each other.
    ClientsApart(Target),
    /// A firewall drops calls to the peer port of a node. Its own calls get responses, and clients reach it.
    PortClosed(Target),
    /// Messages between a node and the other nodes are lost if they have more bytes than this.
    Mtu(Target, usize),
    /// A round trip between any two nodes takes this many milliseconds longer.
    RoundTrip(u64),
    /// Each connection between a node and the other nodes carries at most this many bytes a second.
    SlowLink(Target, u64),
}

pub(super) const KINDS: &[Kind] = &[
    Kind::silencing(|draw| Fault::Network(NetworkFault::Isolate(draw.target()))),
    Kind::silencing(|draw| Fault::Network(NetworkFault::Mute(draw.target()))),
    Kind::silencing(|draw| Fault::Network(NetworkFault::Deafen(draw.target()))),
    Kind::new(|draw| Fault::Network(NetworkFault::OneWay(draw.target(), draw.target()))),
    Kind::new(|draw| Fault::Network(NetworkFault::Partition(draw.rng.random_range(1..1 << draw.nodes)))),
    Kind::silencing(|draw| Fault::Network(NetworkFault::LeaderInMinority(draw.rng.random()))),
    Kind::new(|draw| Fault::Network(NetworkFault::Bridge(draw.target()))),
    Kind::new(|draw| Fault::Network(NetworkFault::Loss(draw.odds(0.01, 0.3)))),
    Kind::new(|draw| Fault::Network(NetworkFault::AnswerLoss(draw.odds(0.02, 1.0)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Duplicate(draw.odds(0.01, 0.5)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Replay(draw.odds(0.01, 0.5)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Delay(draw.rng.random_range(5..300)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Lag(draw.target(), draw.rng.random_range(20..400)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Damage(draw.rng.random_range(0.05..0.5)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Spikes(draw.odds(0.001, 0.1)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Reorder(draw.odds(0.02, 0.8)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Clog(draw.target(), draw.target()))),
    Kind::new(|draw| Fault::Network(NetworkFault::Swizzle(draw.rng.random()))),
    Kind::new(|draw| Fault::Network(NetworkFault::Breaks(draw.odds(0.002, 0.2)))),
    Kind::new(|draw| Fault::Network(NetworkFault::Truncate(draw.odds(0.002, 0.2)))),
    Kind::new(|draw| Fault::Network(NetworkFault::HalfOpen(draw.target()))),
    Kind::new(|draw| Fault::Network(NetworkFault::Bandwidth(draw.log_uniform(2_000.0, 1e6) as u64))),
    Kind::new(|draw| Fault::Network(NetworkFault::WrongPeer(draw.target(), draw.target()))),
    Kind::new(|draw| Fault::Network(NetworkFault::OtherCluster(draw.target()))),
    Kind::new(|draw| Fault::Network(NetworkFault::ClientsApart(draw.target()))),
    Kind::silencing(|draw| Fault::Network(NetworkFault::PortClosed(draw.target()))),
    Kind::silencing(|draw| {
        Fault::Network(NetworkFault::Mtu(draw.target(), draw.rng.random_range(250..1_500)))
    }),
    Kind::new(|draw| Fault::Network(NetworkFault::RoundTrip(draw.rng.random_range(50..=300)))),
    Kind::new(|draw| {
        Fault::Network(NetworkFault::SlowLink(draw.target(), draw.log_uniform(2_000.0, 1e6) as u64))
    }),
];

/// The shortest and the longest delay of a message in [`NetworkFault::Spikes`].
const SPIKE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The shortest and the longest delay of a message in [`NetworkFault::Reorder`].
const OVERTAKEN: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(200));

impl NetworkFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        let timing = strike.world.timing();
        let is_partial = matches!(self, Self::PortClosed(_) | Self::Mtu(..));
        // A partly reachable node may look healthy for this long, so a shorter fault would show nothing.
        let extra_time = if is_partial { timing.lease + timing.lag_max() } else { Duration::ZERO };

        let rules = match self {
            Self::Isolate(target) => strike.isolate(strike.resolve(target)),
            Self::Mute(target) => strike.mute(strike.resolve(target)),
            Self::Deafen(target) => {
                let node = strike.resolve(target);
                strike.others(node).map(|other| Rule::Cut(other, node)).collect()
            }
            Self::OneWay(from, to) => strike.one_way_rule(from, to, Rule::Cut),
            Self::Partition(side) => {
                let is_bit_set = |node: &Place| (side >> (node - 1)) & 1 == 1;
                let (one, other): (Vec<Place>, Vec<Place>) =
                    strike.world.machines.net.nodes().partition(is_bit_set);
                cut_between(&one, &other)
            }
            Self::LeaderInMinority(choice) => strike.leader_in_minority(choice),
            Self::Bridge(target) => {
                let bridge = strike.resolve(target);
                split_in_halves(&strike.others(bridge).collect::<Vec<_>>())
            }
            Self::Loss(odds) => vec![Rule::Loss(odds)],
            Self::AnswerLoss(odds) => vec![Rule::AnswerLoss(odds)],
            Self::Duplicate(odds) => vec![Rule::Duplicate(odds)],
            Self::Replay(odds) => vec![Rule::Replay(odds)],
            Self::Delay(ms) => vec![Rule::Delay(Duration::from_millis(ms))],
            Self::Lag(target, ms) => {
                let node = strike.resolve(target);
                let most = Duration::from_millis(ms);
                let both_ways = |other| [Rule::Lag(node, other, most), Rule::Lag(other, node, most)];
                strike.others(node).flat_map(both_ways).collect()
            }
            Self::Damage(odds) => vec![Rule::Damage(odds)],
            Self::Spikes(odds) => vec![Rule::Late { odds, by: SPIKE }],
            Self::Reorder(odds) => vec![Rule::Late { odds, by: OVERTAKEN }],
            Self::Clog(from, to) => strike.one_way_rule(from, to, Rule::Clog),
            Self::Swizzle(choice) => return strike.swizzle(choice).await,
            Self::Breaks(odds) => vec![Rule::Break(odds)],
            Self::Truncate(odds) => vec![Rule::Truncate(odds)],
            Self::HalfOpen(target) => vec![Rule::HalfOpen(strike.resolve(target))],
            Self::Bandwidth(bytes) => vec![Rule::Bandwidth(bytes)],
            Self::WrongPeer(dialled, responder) => {
                let dialled = strike.resolve(dialled);
                let responder = strike.resolve(responder);
                if dialled == responder {
                    return;
                }
                strike.misroute(dialled, Stranger::Node(responder))
            }
            Self::OtherCluster(target) => strike.misroute(strike.resolve(target), Stranger::OtherCluster),
            Self::ClientsApart(target) => cut_between(&[CLIENTS], &[strike.resolve(target)]),
            Self::PortClosed(target) => vec![Rule::PortClosed(strike.resolve(target))],
            Self::Mtu(target, bytes) => {
                let node = strike.resolve(target);
                let both_ways = |other| [Rule::Mtu(node, other, bytes), Rule::Mtu(other, node, bytes)];
                strike.others(node).flat_map(both_ways).collect()
            }
            Self::RoundTrip(ms) => {
                let nodes: Vec<Place> = strike.world.machines.net.nodes().collect();
                Rule::round_trips(&nodes, Duration::from_millis(ms))
            }
            Self::SlowLink(target, bytes) => {
                let node = strike.resolve(target);
                Rule::slow_link(node, strike.others(node), bytes)
            }
        };
        strike.during(rules, extra_time).await;
    }
}

/// Cuts two groups off from each other.
pub(super) fn cut_between(one: &[Place], other: &[Place]) -> Vec<Rule> {
    let pairs = one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b)));
    pairs.flat_map(|(a, b)| [Rule::Cut(a, b), Rule::Cut(b, a)]).collect()
}

/// Splits these nodes into two halves that cannot reach each other.
pub(super) fn split_in_halves(others: &[Place]) -> Vec<Rule> {
    let (one, other) = others.split_at(others.len() / 2);
    cut_between(one, other)
}

impl Strike {
    /// The other nodes receive nothing from this node.
    pub(super) fn mute(&self, node: Place) -> Vec<Rule> {
        self.others(node).map(|other| Rule::Cut(node, other)).collect()
    }

    /// This node and the others receive nothing from each other.
    pub(super) fn isolate(&self, node: Place) -> Vec<Rule> {
        self.others(node).flat_map(|other| [Rule::Cut(node, other), Rule::Cut(other, node)]).collect()
    }

    /// Returns a network rule for the traffic from one node to another. Returns no rule if both targets are the same
    /// node.
    pub(super) fn one_way_rule(&self, from: Target, to: Target, rule: fn(Place, Place) -> Rule) -> Vec<Rule> {
        let from = self.resolve(from);
        let to = self.resolve(to);
        if from == to { Vec::new() } else { vec![rule(from, to)] }
    }

    /// Returns the rules that partition the leader and as many followers as still form a minority from the rest.
    /// `choice` decides which followers.
    fn leader_in_minority(&self, choice: u64) -> Vec<Rule> {
        let leader = self.resolve(Target::Leader);
        let mut others: Vec<Place> = self.others(leader).collect();
        others.shuffle(&mut SmallRng::seed_from_u64(choice));
        // Half of an even number of nodes is not a majority either.
        let minority_followers = others.len().div_ceil(2).saturating_sub(1);
        let majority = others.split_off(minority_followers);
        others.push(leader);
        cut_between(&others, &majority)
    }

    fn misroute(&self, dialled: Place, stranger: Stranger) -> Vec<Rule> {
        self.others(dialled).map(|from| Rule::Misroute(from, dialled, stranger)).collect()
    }

    /// Holds back the messages of random nodes, one more node at a time in the first half of the fault. Releases them
    /// in another order in the second half.
    async fn swizzle(&self, choice: u64) {
        let net = &self.world.machines.net;
        let mut rng = SmallRng::seed_from_u64(choice);
        let mut chosen: Vec<Place> = net.nodes().filter(|_| rng.random_bool(0.5)).collect();
        let pause = self.lasts / (2 * chosen.len().max(1) as u32);
        let clog_rules = |nodes: &[Place]| -> Vec<Rule> {
            let mut rules = Vec::new();
            for &node in nodes {
                for other in self.others(node) {
                    rules.extend([Rule::Clog(node, other), Rule::Clog(other, node)]);
                }
            }
            rules
        };

        // Each `begin` replaces the earlier rules of this fault.
        chosen.shuffle(&mut rng);
        for count in 1..=chosen.len() {
            net.begin(self.number, clog_rules(&chosen[..count]));
            tokio::time::sleep(pause).await;
        }
        chosen.shuffle(&mut rng);
        while chosen.pop().is_some() {
            net.begin(self.number, clog_rules(&chosen));
            tokio::time::sleep(pause).await;
        }
        net.end(self.number);
    }
}
