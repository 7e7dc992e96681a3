//! Hands out the memory of cells to steps (`docs/design/adr/0054-steps-take-spare-memory.md`).
//!
//! A try takes its memory while it runs, out of the *spare* memory that instances and tasks leave. No job passes an earlier
//! one that only running tries keep from a machine. So a large step cannot starve, and no machine waits while it is empty.

use super::ownership;
use crate::{
    ids::Incarnation,
    machine::{state::State, versions},
    requests::{
        LiveRequests, build::chain::JobPlace, event::WorkflowEvent, indexes::SlotOrder, request::LiveRequest,
        run::draft::RequestDraft,
    },
    time::Timestamp,
};

impl LiveRequest {
    /// The memory that each try of a job takes.
    pub(crate) fn memory_mb(&self, job: JobPlace) -> u32 {
        self.policy.part(job).map_or(0, |part| part.needs.memory_mb())
    }
}

impl LiveRequests {
    /// Whether the job at position `turn` may take `memory_mb` on a host now. The memory must be free, and no earlier
    /// job may be waiting for running tries to free more of it.
    pub(crate) fn has_memory(
        &self,
        machines: &State,
        host: Incarnation,
        turn: SlotOrder,
        memory_mb: u32,
    ) -> bool {
        if memory_mb == 0 {
            return true;
        }

        let Some(cell) = machines.lrps.cell_on(host.node) else { return false };
        let spare_mb =
            u64::from(cell.capacity.memory_mb).saturating_sub(machines.used(cell.incarnation).memory_mb);
        let mut taken_mb = self.indexes.memory_taken.get(&host.node);
        mutant!("step-memory-not-counted", taken_mb = None);
        let free_mb = spare_mb.saturating_sub(taken_mb.copied().unwrap_or(0));

        let first_waiters = self
            .first_by_memory(machines, host)
            .map(|(_, turn)| turn)
            .chain(self.first_waiters(machines, host.node));
        let earlier_waiters = first_waiters.filter(|other| *other < turn);
        let mut earlier_needs =
            earlier_waiters.filter_map(|other| self.memory_needed_to_start(machines, host, other));
        // An earlier job goes first if it will fit once running tries have freed their memory.
        let fits_later = |awaited_mb: u32| (free_mb + 1..=spare_mb).contains(&u64::from(awaited_mb));
        u64::from(memory_mb) <= free_mb && !earlier_needs.any(fits_later)
    }

    /// The free memory with which a waiting job could start on a host; `None` if it cannot run there.
    fn memory_needed_to_start(
        &self,
        machines: &State,
        host: Incarnation,
        (_, request, job): SlotOrder,
    ) -> Option<u32> {
        let (live, job) = self.find(request, job)?;
        match live.awaited_host(job) {
            Some(needs) => machines.can_host(host.node, needs).then(|| needs.peak_mb()),
            None => (live.runs_on(job) == Some(host)).then(|| live.memory_mb(job)),
        }
    }

    /// Groups the jobs that wait on a host by the memory that they need. Returns each size in MiB, with the first job
    /// of that size that may run there.
    fn first_by_memory(&self, machines: &State, host: Incarnation) -> impl Iterator<Item = (u32, SlotOrder)> {
        let may_run = move |(_, request, _): &SlotOrder| {
            self.get(request).is_some_and(|live| ownership::may_run(machines, live, host))
        };
        let queues = self.indexes.ready_by_memory.range((host, 0)..=(host, u32::MAX));
        queues.filter_map(move |((_, memory_mb), turns)| {
            Some((*memory_mb, turns.iter().copied().find(may_run)?))
        })
    }

    /// Returns the first job that waits on `host` and can get the memory that it needs there.
    pub(crate) fn next_with_memory(&self, machines: &State, host: Incarnation) -> Option<SlotOrder> {
        if self.indexes.ready_by_memory.is_empty() {
            return None;
        }
        let fits = |(memory_mb, turn)| self.has_memory(machines, host, turn, memory_mb).then_some(turn);
        self.first_by_memory(machines, host).filter_map(fits).min()
    }
}

/// Starts the jobs that wait on their hosts, if a command has freed their memory or removed an earlier waiter.
pub(crate) fn hand_out_memory(state: &State, at: Timestamp) -> Vec<WorkflowEvent> {
    mutant!("freed-memory-not-handed-out", return Vec::new());
    let indexes = &state.requests.indexes;
    let may_wait = !indexes.ready_by_memory.is_empty() || indexes.locks.has_next();
    if !may_wait || !state.allows(versions::V5) {
        return Vec::new();
    }
    let mut draft = RequestDraft::new(state, at);
    for (host, _) in indexes.ready_by_memory.keys() {
        let takes_unplaced_job = false;
        draft.hand_out_slots(*host, takes_unplaced_job);
    }
    draft.into_events()
}
