//! The packets that wait for a tunnel. As in FQ-CoDel (RFC 8290), flows take turns, and one that was idle goes first.
//! So a bulk transfer delays only itself. It does no I/O.

use std::collections::{HashMap, VecDeque};

use super::packet::Flow;

/// Beyond this, the flow with the most bytes loses its oldest packet, and so its sender slows down.
const QUEUE_BYTES: usize = 2 << 20;
/// A flow's turn ends after this many bytes.
const TURN_BYTES: usize = 32 * 1024;

/// A bounded queue of packets, with a round robin among their flows.
#[derive(Default)]
pub(super) struct FairQueue {
    flows: HashMap<Flow, FlowQueue>,
    /// Each key of `flows` is in one of these. The new ones have not had a turn yet.
    new_flows: VecDeque<Flow>,
    old_flows: VecDeque<Flow>,
    bytes: usize,
}

#[derive(Default)]
struct FlowQueue {
    packets: VecDeque<Vec<u8>>,
    bytes: usize,
    sent_in_turn: usize,
}

impl FairQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Queues a packet. While the queue is over its limit, the largest flow loses its oldest packet.
    pub(super) fn push(&mut self, flow: Flow, packet: Vec<u8>) {
        let queue = self.flows.entry(flow).or_insert_with(|| {
            self.new_flows.push_back(flow);
            FlowQueue::default()
        });
        self.bytes += packet.len();
        queue.bytes += packet.len();
        queue.packets.push_back(packet);
        while self.bytes > QUEUE_BYTES {
            let largest = self.flows.values_mut().max_by_key(|queue| queue.bytes);
            let Some(dropped) = largest.and_then(FlowQueue::pop) else { break };
            self.bytes -= dropped.len();
        }
    }

    /// Takes the next packet. New flows go first, and a flow keeps its turn until it has sent [`TURN_BYTES`].
    pub(super) fn pop(&mut self) -> Option<Vec<u8>> {
        loop {
            let turns = if self.new_flows.is_empty() { &mut self.old_flows } else { &mut self.new_flows };
            let flow = turns.pop_front()?;
            let queue = self.flows.get_mut(&flow)?;
            let Some(packet) = queue.pop() else {
                self.flows.remove(&flow);
                continue;
            };
            self.bytes -= packet.len();
            queue.sent_in_turn += packet.len();
            if queue.sent_in_turn < TURN_BYTES && !queue.packets.is_empty() {
                turns.push_front(flow);
            } else {
                // An emptied flow waits too. Otherwise it could count as new each time, and starve the others.
                queue.sent_in_turn = 0;
                self.old_flows.push_back(flow);
            }
            return Some(packet);
        }
    }
}

impl FlowQueue {
    fn pop(&mut self) -> Option<Vec<u8>> {
        let packet = self.packets.pop_front()?;
        self.bytes -= packet.len();
        Some(packet)
    }
}

#[cfg(test)]
mod tests {
    use std::{iter, net::Ipv4Addr};

    use super::*;

    /// Each byte of a packet is the number of its flow.
    fn push(queue: &mut FairQueue, number: u8, count: usize, bytes: usize) {
        let flow = Flow { remote: Ipv4Addr::LOCALHOST, ports: [number.into(), 80], is_tcp: true };
        for _ in 0..count {
            queue.push(flow, vec![number; bytes]);
        }
    }

    fn flows(queue: &mut FairQueue, count: usize) -> Vec<u8> {
        iter::from_fn(|| queue.pop()).take(count).map(|packet| packet[0]).collect()
    }

    #[test]
    fn an_idle_flow_passes_a_bulk_transfer_and_then_gets_as_many_bytes() {
        let mut queue = FairQueue::default();
        push(&mut queue, 1, 9, TURN_BYTES);
        assert_eq!(flows(&mut queue, 2), [1, 1]);
        push(&mut queue, 2, 7, TURN_BYTES / 3 + 1);
        assert_eq!(flows(&mut queue, 11), [2, 2, 2, 1, 2, 2, 2, 1, 2, 1, 1]);
    }

    #[test]
    fn a_full_queue_drops_only_from_its_largest_flow_and_an_empty_one_keeps_nothing() {
        let mut queue = FairQueue::default();
        push(&mut queue, 1, 100, 65_000);
        push(&mut queue, 2, 100, 1_000);
        let all = flows(&mut queue, usize::MAX);
        let count = |number| all.iter().filter(|flow| **flow == number).count();
        assert_eq!([count(1), count(2)], [(QUEUE_BYTES - 100_000) / 65_000, 100]);
        assert!(queue.is_empty() && queue.flows.is_empty());
    }
}
