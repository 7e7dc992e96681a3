//! Numbers of records, kept up to date so that metrics need not scan every record.

use super::actual::{InstancePhase, Presence};

/// The numbers of instances, by state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Of all LRPs together.
    pub desired_instances: u64,
    /// Ordinary records without a cell.
    pub unclaimed: u64,
    /// Ordinary records whose instance is not healthy yet.
    pub claimed: u64,
    /// Ordinary records whose instance is healthy.
    pub running: u64,
    /// Ordinary records whose instance crashed too often to be started again at once.
    pub crashed: u64,
    /// Instances on drained cells that run until another one does.
    pub evacuating: u64,
}

impl Counts {
    /// Returns the counter for records with this presence and phase.
    pub(super) fn counter_mut(&mut self, presence: Presence, phase: &InstancePhase) -> &mut u64 {
        match (presence, phase) {
            (Presence::Evacuating, _) => &mut self.evacuating,
            (Presence::Ordinary, InstancePhase::Unclaimed { .. }) => &mut self.unclaimed,
            (Presence::Ordinary, InstancePhase::Claimed { .. }) => &mut self.claimed,
            (Presence::Ordinary, InstancePhase::Running { .. }) => &mut self.running,
            (Presence::Ordinary, InstancePhase::Crashed) => &mut self.crashed,
        }
    }
}
