//! All messages on their way, by the time of their arrival.

use std::collections::BTreeMap;

use capstan_raft_store::peer::Channel;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::{Duration, Instant};

use super::{
    Arrived, Parcel,
    latency::Latency,
    rules::{Leg, Place, Rule, Rules, Way},
};

/// A held connection takes this many bytes before it blocks its sender: the buffers of the sockets at both
/// ends.
const CLOG_BYTES_MAX: usize = 1 << 20;
/// Messages may wait this long for a narrow connection. After that the queue of the sender is full.
const BACKLOG_MAX: Duration = Duration::from_secs(10);

/// A node notices a dead connection after this time, as `node` configures the kernel.
pub(super) const NOTICED_WITHIN: Duration = Duration::from_secs(3);

/// A lost part of a stream is sent again after this time.
const RESENT_AFTER: Duration = Duration::from_millis(300);

/// The second copy of a message comes at most this much later.
const COPY_LATE_MAX: Duration = Duration::from_secs(3);

pub(super) struct Post {
    pub(super) rules: Rules,
    pub(super) rng: SmallRng,
    /// By arrival. Entries without a way are not affected by faults.
    parcels: BTreeMap<(Instant, u64), (Option<Way>, Parcel)>,
    /// The arrival of the newest message on each connection that keeps order.
    in_order: BTreeMap<(Place, Place, Channel, Leg), Instant>,
    /// Messages that wait for the end of a rule, oldest first.
    held: Vec<(Way, Parcel)>,
    /// The time at which a narrow way is free again.
    free_at: BTreeMap<(Place, Place), Instant>,
    /// The same for a connection with its own rate.
    connection_free_at: BTreeMap<(Place, Place, Option<Channel>), Instant>,
    next: u64,
}

impl Post {
    pub(super) fn new(latency: Latency, seed: u64) -> Self {
        Self {
            rules: Rules::new(latency),
            rng: SmallRng::seed_from_u64(seed),
            parcels: BTreeMap::new(),
            in_order: BTreeMap::new(),
            held: Vec::new(),
            free_at: BTreeMap::new(),
            connection_free_at: BTreeMap::new(),
            next: 0,
        }
    }

    /// Sets the rules of a fault. If they replace earlier rules, it delivers the messages that were held or delayed.
    pub(super) fn begin(&mut self, fault: u64, rules: Vec<Rule>) {
        let had_rules = self.rules.begin(fault, rules);
        if had_rules {
            self.release();
        }
    }

    pub(super) fn end(&mut self, fault: u64) {
        self.rules.end(fault);
        self.release();
    }

    pub(super) fn end_all(&mut self) {
        self.rules.end_all();
        self.release();
    }

    /// Sends a message. If a message between nodes is lost, the caller learns that later.
    pub(super) fn send(&mut self, way: Way, parcel: Parcel) {
        let fate = self.rules.decide(&way, &mut self.rng);
        let is_full = fate.is_held && self.held_bytes(&way) + way.bytes > CLOG_BYTES_MAX;
        if fate.copies == 0 || is_full {
            return self.lose(&parcel);
        }
        if fate.is_held {
            return self.held.push((way, parcel));
        }

        let mut arrives_at = Instant::now() + fate.takes;
        if let Some(bandwidth) = fate.bandwidth {
            let free_at = self.free_at.entry((way.from, way.to)).or_insert(arrives_at);
            arrives_at = transmit(free_at, arrives_at, way.bytes, bandwidth);
        }
        if let Some(rate) = fate.rate {
            let free_at =
                self.connection_free_at.entry((way.from, way.to, way.channel)).or_insert(arrives_at);
            arrives_at = transmit(free_at, arrives_at, way.bytes, rate);
        }

        let copies = fate.copies.min(way.copies_max);
        for copy in 1..=copies {
            if copy > 1 && may_come_late(&parcel) {
                arrives_at += self.rng.random_range(Duration::ZERO..COPY_LATE_MAX);
            }
            if copy == copies {
                return self.put(&way, arrives_at, parcel);
            }
            self.put(&way, arrives_at, parcel.clone());
        }
    }

    /// Handles a lost message. A node that waits for the response gets an error after a while. A part of a
    /// stream is sent again.
    pub(super) fn lose(&mut self, parcel: &Parcel) {
        if let Parcel::Call(Arrived { call, .. }) | Parcel::Reply { call, .. } = parcel {
            self.send_late(NOTICED_WITHIN, Parcel::Lost { call: *call });
        }
        if let Parcel::Streamed { call, part } = parcel {
            self.send_late(RESENT_AFTER, Parcel::Again { call: *call, part: part.clone() });
        }
        if let Parcel::Segment(segment) = parcel
            && segment.is_repeated()
        {
            self.send_late(RESENT_AFTER, Parcel::SegmentAgain(segment.clone()));
        }
    }

    /// Drops a call that still waits for a connection with a rate, as a node does once nobody waits for its reply.
    pub(super) fn withdraw(&mut self, call: u64) {
        if self.connection_free_at.is_empty() {
            return;
        }
        let is_call = |parcel: &Parcel| matches!(parcel, Parcel::Call(arrived) if arrived.call == call);
        let queued_call = self.parcels.iter().find(|(_, (_, parcel))| is_call(parcel));
        let Some((&key, &(Some(way), _))) = queued_call else { return };
        let connection_of = |way: Way| (way.from, way.to, way.channel);
        let Some(free_at) = self.connection_free_at.get_mut(&connection_of(way)) else { return };
        self.parcels.remove(&key);

        // The connection is free again once its last remaining message has arrived.
        let mut newest_first = self.parcels.iter().rev();
        let last_on_connection =
            newest_first.find(|(_, (other, _))| other.map(connection_of) == Some(connection_of(way)));
        *free_at = last_on_connection.map_or_else(Instant::now, |((at, _), _)| *at);
        if let Some(channel) = way.channel {
            self.in_order.insert((way.from, way.to, channel, way.leg), *free_at);
        }
    }

    /// Delivers something after a while. No rule affects it.
    pub(super) fn send_late(&mut self, after: Duration, parcel: Parcel) {
        self.insert(Instant::now() + after, None, parcel);
    }

    /// Whether so many messages wait for a narrow connection that the sender's queue is full.
    pub(super) fn is_backed_up(&self, from: Place, to: Place) -> bool {
        self.free_at.get(&(from, to)).is_some_and(|free_at| *free_at > Instant::now() + BACKLOG_MAX)
    }

    /// The time at which the last message on a connection with a rate arrives.
    pub(super) fn connection_free_at(&self, way: &Way) -> Option<Instant> {
        self.connection_free_at.get(&(way.from, way.to, way.channel)).copied()
    }

    /// The time of the next arrival.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.parcels.first_key_value().map(|((at, _), _)| *at)
    }

    /// The next message that has arrived.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Parcel> {
        if self.next_at()? > now {
            return None;
        }
        let (_, (_, parcel)) = self.parcels.pop_first()?;
        Some(parcel)
    }

    /// Delivers now all messages that no rule holds any more, in the order in which they were sent. The same
    /// goes for messages that a rule had delayed.
    fn release(&mut self) {
        let now = Instant::now();
        self.free_at.clear();
        self.connection_free_at.clear();
        self.in_order.clear();

        // Faults do not affect parcels without a way, so these keep their time of arrival.
        let (in_transit, unaffected): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.parcels).into_iter().partition(|(_, (way, _))| way.is_some());
        self.parcels.extend(unaffected);
        let in_transit = in_transit.into_iter().filter_map(|(_, (way, parcel))| Some((way?, parcel)));
        // Delayed messages were sent before the held ones.
        let waiting: Vec<_> = in_transit.chain(std::mem::take(&mut self.held)).collect();

        for (way, parcel) in waiting {
            if self.rules.is_holding(&way) {
                self.held.push((way, parcel));
            } else {
                let at = now + self.rules.latency(&mut self.rng);
                self.put(&way, at, parcel);
            }
        }
    }

    fn held_bytes(&self, way: &Way) -> usize {
        let same_link = self.held.iter().filter(|(held, _)| (held.from, held.to) == (way.from, way.to));
        same_link.map(|(held, _)| held.bytes).sum()
    }

    /// Schedules the arrival of a message. On a connection that keeps order, it does not overtake an earlier one.
    fn put(&mut self, way: &Way, at: Instant, parcel: Parcel) {
        let at = match way.channel {
            Some(channel @ (Channel::Raft | Channel::Snapshot)) => {
                let newest = self.in_order.entry((way.from, way.to, channel, way.leg)).or_insert(at);
                *newest = at.max(*newest);
                *newest
            }
            Some(Channel::Forward | Channel::Heartbeat | Channel::Blob) | None => at,
        };
        self.insert(at, Some(*way), parcel);
    }

    fn insert(&mut self, at: Instant, way: Option<Way>, parcel: Parcel) {
        self.next += 1;
        self.parcels.insert((at, self.next), (way, parcel));
    }

    /// A random time up to `most`.
    pub(super) fn moment(&mut self, most: Duration) -> Duration {
        self.rng.random_range(Duration::ZERO..=most)
    }
}

/// Queues bytes that are ready at some time on a link, and returns the time of their arrival.
fn transmit(free_at: &mut Instant, ready_at: Instant, bytes: usize, bytes_per_second: u64) -> Instant {
    *free_at = ready_at.max(*free_at) + Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
    *free_at
}

/// Whether a second copy may come long after the first, because a sender without a response repeats this call.
fn may_come_late(parcel: &Parcel) -> bool {
    matches!(parcel, Parcel::Call(Arrived { channel: Channel::Forward, .. }) | Parcel::ClientCall { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn post() -> Post {
        Post::new(Latency::Lan, 7)
    }

    fn way(channel: Channel, bytes: usize) -> Way {
        Way { from: 1, to: 2, leg: Leg::Call, channel: Some(channel), bytes, copies_max: 1 }
    }

    fn parcel(call: u64) -> Parcel {
        Parcel::ClientBreak { call }
    }

    /// Returns the numbers of the messages that arrive within this time.
    async fn arrived(post: &mut Post, after: Duration) -> Vec<u64> {
        tokio::time::advance(after).await;
        let due = std::iter::from_fn(|| post.take_due(Instant::now()));
        due.map(
            |parcel| {
                if let Parcel::ClientBreak { call } = parcel { call } else { unreachable!("none other") }
            },
        )
        .collect()
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn what_waits_for_the_end_of_a_clog_comes_in_order() {
        let mut post = post();
        post.begin(1, vec![Rule::Clog(1, 2)]);
        for call in 0..50 {
            post.send(way(Channel::Raft, 10), parcel(call));
        }
        assert!(arrived(&mut post, SECOND).await.is_empty());
        post.end(1);
        assert_eq!(arrived(&mut post, SECOND).await, (0..50).collect::<Vec<_>>());
    }

    #[tokio::test(start_paused = true)]
    async fn a_clog_takes_so_much_and_no_more() {
        let mut post = post();
        post.begin(1, vec![Rule::Clog(1, 2)]);
        for call in 0..5 {
            post.send(way(Channel::Snapshot, CLOG_BYTES_MAX / 3), parcel(call));
        }
        post.end_all();
        assert_eq!(arrived(&mut post, SECOND).await, [0, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_narrow_way_is_slow_and_backs_up() {
        let mut post = post();
        post.begin(1, vec![Rule::Bandwidth(1_000)]);
        for call in 0..12 {
            post.send(way(Channel::Raft, 1_000), parcel(call));
        }
        assert!(post.is_backed_up(1, 2) && !post.is_backed_up(2, 1));
        assert_eq!(arrived(&mut post, SECOND * 4 + SECOND / 2).await, [0, 1, 2, 3]);
        assert!(!post.is_backed_up(1, 2));
        post.end(1);
        assert_eq!(arrived(&mut post, SECOND).await, (4..12).collect::<Vec<_>>());
    }

    #[tokio::test(start_paused = true)]
    async fn channels_overtake_each_other_and_nothing_overtakes_on_one_of_them() {
        let mut post = post();
        let by = (Duration::from_millis(1), Duration::from_millis(900));
        post.begin(1, vec![Rule::Late { odds: 0.5, by }]);
        for call in 0..100 {
            let channel = if call % 2 == 0 { Channel::Raft } else { Channel::Heartbeat };
            post.send(way(channel, 10), parcel(call));
        }
        let arrived = arrived(&mut post, SECOND).await;
        let (raft, heartbeats): (Vec<u64>, Vec<u64>) = arrived.iter().partition(|call| *call % 2 == 0);
        assert!(raft.is_sorted() && !heartbeats.is_sorted() && !arrived.is_sorted());
        assert_eq!(arrived.len(), 100);
    }
}
