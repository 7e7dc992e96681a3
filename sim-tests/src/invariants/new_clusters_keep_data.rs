//! A restore or a recovery replaces the servers and ends their work, but changes nothing that users have stored.

use capstan_invariants::verdicts::judged;
use capstan_model::machine::state::State;

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct NewClustersKeepData;

impl Invariant for NewClustersKeepData {
    fn name(&self) -> &'static str {
        "a new cluster begins with the data of the old one"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(Committed { before, after, .. }) = observation else { return Ok(()) };
        let begins_new_cluster = before.cluster.zip(after.cluster).is_some_and(|(old, new)| old.id != new.id);
        if !begins_new_cluster {
            return Ok(());
        }
        judged();
        let changed = user_data(before).into_iter().zip(user_data(after)).find(|(old, new)| old != new);
        changed.map_or(Ok(()), |(old, new)| Err(format!("{old} becomes {new}")))
    }
}

/// Formats the parts of the state that users have stored, so that two states can be compared part by part.
fn user_data(state: &State) -> [String; 6] {
    let lrps = state.lrps.all_desired().filter(|desired| !desired.is_system());
    let workers =
        state.workers.iter().map(|(node, worker)| (node, worker.is_revoked, state.labels.get(node)));
    [
        format!("{:?}", (&state.settings, state.auth.policy(), state.specs.current_id())),
        format!("{:?}", Vec::from_iter(state.variables.iter())),
        format!("{:?}", (&state.secrets, &state.certificates)),
        format!("{:?}", Vec::from_iter(lrps.map(|desired| (&desired.definition, &desired.changeable)))),
        format!("{:?}", Vec::from_iter(state.volumes.iter().map(|(name, volume)| (name, volume.node)))),
        format!("{:?}", Vec::from_iter(workers)),
    ]
}
