//! Chooses hosts for the waiting [parts](crate::workflow::parts) of requests, by a pure plan.
//!
//! Jobs go by priority, then by the age of their requests. Each gets the matching machine with the largest share
//! of free slots. A plan reads the machines once for each queue, and leaves a queue at its first job without
//! room. So a full pool blocks no other, and the jobs behind that one cost nothing.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use crate::{
    ids::{Incarnation, RequestId},
    nodes::NodeRecord,
    state::State,
    workflow::{
        WaitQueue, Waiter,
        command::{PartPlacement, WaitingTry},
        parts::Needs,
    },
};

/// The machines for one kind of needs, the least used first: the taken share of the slots, the machine, and its
/// slots.
type Bids = BinaryHeap<Reverse<(u64, Incarnation, u32)>>;

struct Bidders<'a> {
    state: &'a State,
    is_late: &'a dyn Fn(Incarnation) -> bool,
    by_needs: BTreeMap<&'a Needs, Bids>,
    /// The slots that this plan has taken.
    planned: BTreeMap<Incarnation, u32>,
}

/// The hosts for all jobs that can start now, in the order in which they should. A machine gets none while its
/// heartbeat `is_late`.
pub fn plan(state: &State, is_late: &dyn Fn(Incarnation) -> bool) -> Vec<PartPlacement> {
    let mut bidders = Bidders { state, is_late, by_needs: BTreeMap::new(), planned: BTreeMap::new() };
    let mut queues: Vec<_> = state.requests.wait_queues().map(Iterator::peekable).collect();
    let firsts =
        queues.iter_mut().enumerate().filter_map(|(at, queue)| Some(Reverse((queue.peek()?.turn, at))));
    let mut firsts: BinaryHeap<_> = firsts.collect();
    let (mut placements, mut placed) = (Vec::new(), BTreeSet::new());
    while let Some(Reverse(((_, request, job), at))) = firsts.pop() {
        let Some(Waiter { needs, shared, .. }) = queues[at].next() else { continue };
        // Apply lets the other jobs of a part follow the first.
        if shared.is_none_or(|part| placed.insert(part)) {
            let Some(host) = bidders.take_slot(needs) else { continue };
            placements.push(PartPlacement { request, job, host });
        }
        firsts.extend(queues[at].peek().map(|next| Reverse((next.turn, at))));
    }
    placements
}

impl<'a> Bidders<'a> {
    fn take_slot(&mut self, needs: &'a Needs) -> Option<Incarnation> {
        let (state, is_late, planned) = (self.state, self.is_late, &mut self.planned);
        let bid = |planned: &BTreeMap<Incarnation, u32>, host: Incarnation, slots: u32| {
            let taken = state.requests.slots_taken(host) + planned.get(&host).copied().unwrap_or(0);
            (taken < slots).then(|| Reverse(((u64::from(taken) << 32) / u64::from(slots), host, slots)))
        };
        let bids = self.by_needs.entry(needs).or_insert_with(|| {
            let hosts = candidates(state, needs).filter(|record| !is_late(record.incarnation));
            hosts.filter_map(|record| bid(planned, record.incarnation, record.slots)).collect()
        });
        loop {
            let best @ Reverse((_, host, slots)) = bids.pop()?;
            // Jobs with other needs may have taken slots since this bid.
            let is_valid = bid(planned, host, slots) == Some(best);
            *planned.entry(host).or_insert(0) += u32::from(is_valid);
            bids.extend(bid(planned, host, slots));
            if is_valid {
                return Some(host);
            }
        }
    }
}

/// Jobs fail fast on an impaired machine, so it would always have free slots. It counts only if no other matches.
fn candidates<'a>(state: &'a State, needs: &'a Needs) -> impl Iterator<Item = &'a NodeRecord> {
    let are_all_impaired = state.hosts_for(needs).all(|record| record.is_impaired);
    state.hosts_for(needs).filter(move |record| are_all_impaired || !record.is_impaired)
}

/// The waiting jobs that no available machine can host, however many slots are free.
pub fn unmatched(state: &State) -> impl Iterator<Item = WaitingTry> {
    let jobs = unmatched_queues(state).flat_map(|(first, others)| {
        std::iter::once(first).chain(others.take_while(move |other| other.needs == first.needs))
    });
    jobs.map(|Waiter { turn: (_, request, job), try_no, .. }| WaitingTry { request, job, after: try_no })
}

fn unmatched_queues(state: &State) -> impl Iterator<Item = (Waiter<'_>, WaitQueue<'_>)> {
    let queues = state.requests.wait_queues().filter_map(|mut queue| Some((queue.next()?, queue)));
    queues.filter(|(first, _)| state.hosts_for(first.needs).next().is_none())
}

impl State {
    /// For each queue of jobs that no available machine can host: the root request of its first job, and the
    /// reason.
    pub fn unmatched_parts(&self) -> impl Iterator<Item = (RequestId, String)> {
        unmatched_queues(self).filter_map(|(first, _)| {
            Some((self.requests.get(&first.turn.1)?.root(), self.why_no_host(first.needs)?))
        })
    }
}
