//! The effects of faults on messages.

use std::{collections::BTreeMap, time::Duration};

use capstan_raft_store::peer::Channel;
use rand::{RngExt, rngs::SmallRng};

use super::latency::Latency;

/// A node, or 0 for the clients.
pub type Place = u64;

/// A stuck message may still arrive within this time.
const LATE_MAX: Duration = Duration::from_secs(60);

/// One effect of a fault. Probabilities are those of each message.
#[derive(Debug, Clone, PartialEq)]
pub enum Rule {
    /// No message from the first place reaches the second.
    Cut(Place, Place),
    /// The same on one kind of connection.
    CutChannel(Place, Place, Channel),
    /// Messages from the first place to the second wait, and arrive together when this ends.
    Clog(Place, Place),
    /// The node accepts connections, but takes no calls before this ends. Its own calls get responses.
    HalfOpen(Place),
    /// Calls of other nodes to this one are lost. Its own calls get responses.
    PortClosed(Place),
    /// Messages from the first place to the second are lost if they have more bytes than this.
    Mtu(Place, Place, usize),
    /// A message is lost.
    Loss(f64),
    /// The response to a client or to a forwarded batch is lost, though the call had its effect.
    AnswerLoss(f64),
    /// A message arrives twice.
    Duplicate(f64),
    /// A successful call that may be repeated arrives again, up to a minute later.
    Replay(f64),
    /// Each message takes up to this much longer.
    Delay(Duration),
    /// Each message from the first place to the second takes up to this much longer.
    Lag(Place, Place, Duration),
    /// A message is late. On a connection that keeps order, later messages wait for it.
    Late {
        odds: f64,
        /// The shortest and the longest delay.
        by: (Duration, Duration),
    },
    /// The connection breaks before the call arrives, or before its response does.
    Break(f64),
    /// A message of openraft is cut short inside a complete frame.
    Truncate(f64),
    /// A piece of a snapshot has one flipped bit.
    Damage(f64),
    /// All connections between two places together carry at most this many bytes a second, in one queue.
    Bandwidth(u64),
    /// Each connection from the first place to the second carries at most this many bytes a second.
    Rate(Place, Place, u64),
    /// Each message from the first place to the second takes exactly this much longer.
    Distance(Place, Place, Duration),
    /// Another node responds to the first place at the address of the second.
    Misroute(Place, Place, Stranger),
}

/// The node that responds at the address of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stranger {
    /// Another node of the cluster, or the caller itself.
    Node(Place),
    /// A node with the same id in another cluster.
    OtherCluster,
}

/// The way of a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Way {
    pub(super) from: Place,
    pub(super) to: Place,
    pub(super) leg: Leg,
    /// `None` for clients.
    pub(super) channel: Option<Channel>,
    pub(super) bytes: usize,
    /// The message may arrive at most this often.
    pub(super) copies_max: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Leg {
    Call,
    Answer,
}

/// All current rules, by the number of their fault.
#[derive(Debug)]
pub(super) struct Rules {
    latency: Latency,
    active: BTreeMap<u64, Vec<Rule>>,
}

/// The decision about a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fate {
    pub(super) copies: u32,
    pub(super) takes: Duration,
    /// Whether it waits for the end of a rule.
    pub(super) is_held: bool,
    /// The smallest bandwidth on its way, in bytes a second.
    pub(super) bandwidth: Option<u64>,
    /// The rate of its own connection, in bytes a second.
    pub(super) rate: Option<u64>,
}

impl Rules {
    pub(super) fn new(latency: Latency) -> Self {
        Self { latency, active: BTreeMap::new() }
    }

    /// Replaces the rules of a fault. Returns whether it had any.
    pub(super) fn begin(&mut self, fault: u64, rules: Vec<Rule>) -> bool {
        self.active.insert(fault, rules).is_some()
    }

    pub(super) fn end(&mut self, fault: u64) {
        self.active.remove(&fault);
    }

    pub(super) fn end_all(&mut self) {
        self.active.clear();
    }

    pub(super) fn is_cut(&self, from: Place, to: Place) -> bool {
        self.all().any(|rule| *rule == Rule::Cut(from, to))
    }

    /// Whether no rule affects the messages between two places, in either direction.
    pub(super) fn is_unaffected_between(&self, one: Place, other: Place) -> bool {
        !self.all().any(|rule| rule.affects(one, other))
    }

    /// Whether a rule holds this message.
    pub(super) fn is_holding(&self, way: &Way) -> bool {
        self.all().any(|rule| rule.is_holding(way))
    }

    /// The node that responds when `from` dials `to`, if it is not `to`.
    pub(super) fn stranger(&self, from: Place, to: Place) -> Option<Stranger> {
        self.all().find_map(|rule| match rule {
            Rule::Misroute(a, b, stranger) if (*a, *b) == (from, to) => Some(*stranger),
            _ => None,
        })
    }

    /// The latency of a message without faults.
    pub(super) fn latency(&self, rng: &mut SmallRng) -> Duration {
        self.latency.draw(rng)
    }

    /// Decides on a message. The number of random draws does not depend on the decision, so one more rule
    /// changes little else.
    pub(super) fn decide(&self, way: &Way, rng: &mut SmallRng) -> Fate {
        let mut fate =
            Fate { copies: 1, takes: self.latency(rng), is_held: false, bandwidth: None, rate: None };
        let mut is_lost = false;
        let link = (way.from, way.to);
        for rule in self.all() {
            match rule {
                Rule::Cut(from, to) => is_lost |= (*from, *to) == link,
                Rule::CutChannel(from, to, channel) => {
                    is_lost |= (*from, *to) == link && way.channel == Some(*channel);
                }
                Rule::Clog(..) | Rule::HalfOpen(_) => fate.is_held |= rule.is_holding(way),
                Rule::PortClosed(node) => {
                    is_lost |= way.to == *node && way.leg == Leg::Call && way.channel.is_some();
                }
                Rule::Mtu(from, to, bytes) => is_lost |= (*from, *to) == link && way.bytes > *bytes,
                Rule::Loss(odds) => is_lost |= rng.random_bool(*odds),
                Rule::AnswerLoss(odds) => is_lost |= rng.random_bool(*odds) && way.is_outcome(),
                Rule::Duplicate(odds) => fate.copies += u32::from(rng.random_bool(*odds)),
                Rule::Delay(most) => fate.takes += rng.random_range(Duration::ZERO..=*most),
                Rule::Lag(from, to, most) => {
                    let longer = rng.random_range(Duration::ZERO..=*most);
                    fate.takes += if (*from, *to) == link { longer } else { Duration::ZERO };
                }
                Rule::Late { odds, by } => {
                    let is_late = rng.random_bool(*odds);
                    let late = rng.random_range(by.0..=by.1);
                    fate.takes += if is_late { late } else { Duration::ZERO };
                }
                Rule::Bandwidth(bytes) => {
                    fate.bandwidth = Some(fate.bandwidth.map_or(*bytes, |least| least.min(*bytes)));
                }
                Rule::Rate(from, to, bytes) if (*from, *to) == link => fate.rate = Some(*bytes),
                Rule::Distance(from, to, delay) if (*from, *to) == link => fate.takes += *delay,
                // These are about another link, or other methods apply them.
                Rule::Rate(..)
                | Rule::Distance(..)
                | Rule::Replay(_)
                | Rule::Break(_)
                | Rule::Truncate(_)
                | Rule::Damage(_)
                | Rule::Misroute(..) => {}
            }
        }
        if is_lost {
            fate.copies = 0;
        }
        fate
    }

    /// The delay after which a successful call arrives again, if it does.
    pub(super) fn replays(&self, rng: &mut SmallRng) -> Option<Duration> {
        self.any_rule_hits(rng, |rule| if let Rule::Replay(p) = rule { Some(*p) } else { None })
            .then(|| late(rng))
    }

    /// Whether the connection of a call breaks.
    pub(super) fn breaks(&self, rng: &mut SmallRng) -> bool {
        self.any_rule_hits(rng, |rule| if let Rule::Break(p) = rule { Some(*p) } else { None })
    }

    /// Whether a message arrives cut short.
    pub(super) fn truncates(&self, rng: &mut SmallRng) -> bool {
        self.any_rule_hits(rng, |rule| if let Rule::Truncate(p) = rule { Some(*p) } else { None })
    }

    /// Whether a piece of a snapshot is damaged.
    pub(super) fn damages(&self, rng: &mut SmallRng) -> bool {
        self.any_rule_hits(rng, |rule| if let Rule::Damage(p) = rule { Some(*p) } else { None })
    }

    /// Draws once for each rule for which `odds` returns a probability, and returns whether any draw has hit.
    fn any_rule_hits(&self, rng: &mut SmallRng, odds: impl Fn(&Rule) -> Option<f64>) -> bool {
        let mut has_hit = false;
        for probability in self.all().filter_map(odds) {
            has_hit |= rng.random_bool(probability);
        }
        has_hit
    }

    fn all(&self) -> impl Iterator<Item = &Rule> {
        self.active.values().flatten()
    }
}

impl Rule {
    /// Returns the rules that add `longer` to the round trip between any two of `nodes`, half in each direction.
    pub fn round_trips(nodes: &[Place], longer: Duration) -> Vec<Self> {
        let pairs = nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
        let links = pairs.filter(|(from, to)| from != to);
        links.map(|(from, to)| Self::Distance(from, to, longer / 2)).collect()
    }

    /// Limits the connections between a node and the others to so many bytes a second.
    pub fn slow_link(node: Place, others: impl Iterator<Item = Place>, bytes: u64) -> Vec<Self> {
        others.flat_map(|other| [Self::Rate(node, other, bytes), Self::Rate(other, node, bytes)]).collect()
    }

    /// Whether this rule applies to messages between two places, in either direction.
    fn affects(&self, one: Place, other: Place) -> bool {
        match *self {
            Self::Cut(from, to)
            | Self::CutChannel(from, to, _)
            | Self::Clog(from, to)
            | Self::Mtu(from, to, _)
            | Self::Lag(from, to, _)
            | Self::Rate(from, to, _)
            | Self::Distance(from, to, _)
            | Self::Misroute(from, to, _) => (from, to) == (one, other) || (to, from) == (one, other),
            Self::HalfOpen(node) | Self::PortClosed(node) => node == one || node == other,
            Self::Loss(_)
            | Self::AnswerLoss(_)
            | Self::Duplicate(_)
            | Self::Replay(_)
            | Self::Delay(_)
            | Self::Late { .. }
            | Self::Break(_)
            | Self::Truncate(_)
            | Self::Damage(_)
            | Self::Bandwidth(_) => true,
        }
    }

    fn is_holding(&self, way: &Way) -> bool {
        match self {
            Self::Clog(from, to) => (*from, *to) == (way.from, way.to),
            Self::HalfOpen(node) => way.leg == Leg::Call && way.to == *node,
            _ => false,
        }
    }
}

impl Way {
    /// Whether it is the response to a command.
    fn is_outcome(&self) -> bool {
        self.leg == Leg::Answer && matches!(self.channel, None | Some(Channel::Forward))
    }
}

/// The delay of a stuck message. Every order of magnitude up to a minute is equally likely.
pub(super) fn late(rng: &mut SmallRng) -> Duration {
    let decades = rng.random_range(0.0..(LATE_MAX.as_secs_f64() * 1_000.0).log10());
    Duration::from_secs_f64(10_f64.powf(decades) / 1_000.0)
}
