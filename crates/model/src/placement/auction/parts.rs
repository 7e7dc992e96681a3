//! Chooses hosts for the waiting [parts](crate::requests::placement::parts) of requests, by a pure plan.
//!
//! Jobs go by priority, then by the age of their requests. Each gets the matching machine with the largest share
//! of free slots, and a worker before an equal server. A plan reads the machines once for each queue, and leaves a
//! queue at its first job without room.
//! So a full pool blocks no other, and the jobs behind that one cost nothing. Only the queue of a lock
//! has jobs for different machines: there the plan continues behind those that cannot run.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use crate::{
    cluster::nodes::NodeRecord,
    ids::{Incarnation, RequestId},
    machine::{state::State, versions},
    requests::{
        SlotOrder, WaitQueue, Waiter,
        command::{PartPlacement, WaitingTry},
        placement::{hosts::HostOf, parts::HostNeeds},
    },
};

/// The machines for one kind of needs, the least used first: the taken share of the slots, whether it is a server, the
/// machine, and its slots.
type Bids = BinaryHeap<Reverse<(u64, bool, Incarnation, u32)>>;

struct Bidders<'a> {
    state: &'a State,
    is_late: &'a dyn Fn(Incarnation) -> bool,
    by_needs: BTreeMap<&'a HostNeeds, Bids>,
    planned: BTreeMap<Incarnation, PlannedUsage>,
    /// The shared parts that this plan has placed.
    parts: BTreeSet<(RequestId, HostOf)>,
    /// The needs that a late machine with a free slot meets.
    undecided: BTreeSet<&'a HostNeeds>,
}

/// What a plan has taken of a machine.
#[derive(Clone, Copy, Default)]
struct PlannedUsage {
    slots: u32,
    memory_mb: u32,
}

/// What a plan has for a waiter.
enum WaiterPlacement {
    /// Without a host, apply starts the job by itself: behind the first job of its part, or as the next one for its lock.
    Start(Option<Incarnation>),
    NoRoom,
    /// It keeps its turn until a late machine is back or unreachable.
    Undecided,
}

/// The hosts for all jobs that can start now, in the order in which they should. A machine gets none while its
/// heartbeat `is_late`.
pub fn plan(state: &State, is_late: &dyn Fn(Incarnation) -> bool) -> Vec<PartPlacement> {
    let (by_needs, planned, parts, undecided) = Default::default();
    let mut bidders = Bidders { state, is_late, by_needs, planned, parts, undecided };
    // Each queue with its flag `overtakes`, which is set once one of its waiters has been skipped for lack of room.
    let mut queues: Vec<_> = state.requests.wait_queues().map(|queue| (queue, false)).collect();
    // The turn of each queue's first waiter, with the index of the queue. The heap merges the queues by turn.
    let queue_heads = queues
        .iter_mut()
        .enumerate()
        .filter_map(|(queue_index, (queue, _))| Some(Reverse((queue.waiters.peek()?.turn, queue_index))));
    let mut queue_heads: BinaryHeap<_> = queue_heads.collect();
    let mut may_overtake = state.allows(versions::V5);
    mutant!("lock-waits-for-first", may_overtake = false);
    let mut placements = Vec::new();
    while let Some(Reverse(((_, request, job), queue_index))) = queue_heads.pop() {
        let (WaitQueue { waiters, holders }, overtakes) = &mut queues[queue_index];
        let Some(waiter) = waiters.next() else { continue };
        // Only the queue of a lock has `holders`. A `continue` drops the queue from this plan.
        let is_lock_full = holders.is_some() && *holders >= waiter.holders_max;
        if is_lock_full {
            continue;
        }
        match bidders.place_waiter(waiter, *overtakes) {
            WaiterPlacement::Start(host) => {
                if let Some(host) = host {
                    placements.push(PartPlacement { request, job, host, overtakes: *overtakes });
                }
                *holders = holders.map(|holders| holders + 1);
            }
            WaiterPlacement::NoRoom if holders.is_some() && may_overtake => *overtakes = true,
            WaiterPlacement::NoRoom | WaiterPlacement::Undecided => continue,
        }
        queue_heads.extend(waiters.peek().map(|next| Reverse((next.turn, queue_index))));
    }
    placements
}

impl<'a> Bidders<'a> {
    /// Decides whether a waiter starts, and where. It `overtakes` if an earlier waiter for its lock cannot run.
    fn place_waiter(
        &mut self,
        Waiter { turn, needs, shared, .. }: Waiter<'a>,
        overtakes: bool,
    ) -> WaiterPlacement {
        // A waiter without needs already has its machine, and only has to find room there.
        let Some(needs) = needs else {
            return match self.state.requests.free_runner(self.state, turn) {
                Some(runner) if overtakes => WaiterPlacement::Start(Some(runner)),
                Some(_) => WaiterPlacement::Start(None),
                None => WaiterPlacement::NoRoom,
            };
        };
        // Apply starts the other jobs of a shared part behind its first one, so they need no host of their own.
        if shared.is_some_and(|part| self.parts.contains(&part)) {
            return WaiterPlacement::Start(None);
        }
        match self.take_slot(turn, needs) {
            Some(host) => {
                self.parts.extend(shared);
                WaiterPlacement::Start(Some(host))
            }
            None if self.undecided.contains(&**needs) => WaiterPlacement::Undecided,
            None => WaiterPlacement::NoRoom,
        }
    }

    /// Takes a slot of the least used machine that meets the needs; `None` if none has room.
    fn take_slot(&mut self, turn: SlotOrder, needs: &'a HostNeeds) -> Option<Incarnation> {
        let state = self.state;
        let is_late = self.is_late;
        let planned = &mut self.planned;
        // The heap entry of a machine, or `None` if it has no room. The share is a fixed-point fraction.
        let bid = |planned: &BTreeMap<Incarnation, PlannedUsage>, host: Incarnation, slots: u32| {
            let planned = planned.get(&host).copied().unwrap_or_default();
            let taken = state.requests.slots_taken(host) + planned.slots;
            let has_memory = needs.peak_mb() == 0
                || state.requests.has_memory(
                    state,
                    host,
                    turn,
                    planned.memory_mb.saturating_add(needs.peak_mb()),
                );
            if taken >= slots || !has_memory {
                return None;
            }
            let taken_share = (u64::from(taken) << 32) / u64::from(slots);
            let is_server = !state.is_worker(host.node);
            Some(Reverse((taken_share, is_server, host, slots)))
        };

        let bids = self.by_needs.entry(needs).or_insert_with(|| {
            let bids = candidates(state, needs)
                .filter_map(|record| bid(planned, record.incarnation, record.usable_slots()));
            let (late, on_time): (Vec<_>, Vec<_>) = bids.partition(|Reverse((_, _, host, _))| is_late(*host));
            if !late.is_empty() {
                self.undecided.insert(needs);
            }
            on_time.into()
        });

        loop {
            let best @ Reverse((_, _, host, slots)) = bids.pop()?;
            // Jobs with other needs may have taken slots since this bid.
            let is_up_to_date = bid(planned, host, slots) == Some(best);
            if is_up_to_date {
                let taken = planned.entry(host).or_default();
                taken.slots += 1;
                taken.memory_mb += needs.memory_mb();
            }
            bids.extend(bid(planned, host, slots));
            if is_up_to_date {
                return Some(host);
            }
        }
    }
}

/// The machines that meet the needs. An impaired one counts only if no other does: jobs fail fast there, so it would
/// always have free slots.
fn candidates<'a>(state: &'a State, needs: &'a HostNeeds) -> impl Iterator<Item = &'a NodeRecord> {
    let are_all_impaired = state.hosts_for(needs).all(|record| record.is_impaired);
    state.hosts_for(needs).filter(move |record| are_all_impaired || !record.is_impaired)
}

/// The waiting jobs that no available machine can host, however many slots are free.
pub fn unmatched(state: &State) -> impl Iterator<Item = WaitingTry> {
    let jobs = state.requests.wait_queues().flat_map(|queue| unmatched_in(state, queue));
    jobs.map(|Waiter { turn: (_, request, job), try_no, .. }| WaitingTry { request, job, after: try_no })
}

/// The waiters of a queue that no available machine can host. All waiters of a queue without a lock have equal needs, so
/// there the search ends at the first one with a host.
fn unmatched_in<'a>(
    state: &'a State,
    WaitQueue { waiters, holders }: WaitQueue<'a>,
) -> impl Iterator<Item = Waiter<'a>> {
    let mut lacks_host_by_needs = BTreeMap::new();
    let mut lacks_host = move |needs: &'a HostNeeds| {
        *lacks_host_by_needs.entry(needs).or_insert_with(|| state.hosts_for(needs).next().is_none())
    };
    let unmatched_or_none =
        waiters.map(move |waiter| waiter.needs.is_some_and(|needs| lacks_host(needs)).then_some(waiter));
    let is_lock_queue = holders.is_some();
    unmatched_or_none.take_while(move |unmatched| is_lock_queue || unmatched.is_some()).flatten()
}

impl State {
    /// Finds the wait queues with jobs that no available machine can host. For each queue, returns the root request
    /// of the first such job, and the reason.
    pub fn unmatched_parts(&self) -> impl Iterator<Item = (RequestId, String)> {
        self.requests.wait_queues().filter_map(|queue| {
            let first = unmatched_in(self, queue).next()?;
            let (_, request, _) = first.turn;
            let root = self.requests.get(&request)?.root();
            let reason = self.why_no_host(first.needs?)?;
            Some((root, reason))
        })
    }
}
