//! The planned work that may explain an alert: a release, a restore or a drain. Each phrase follows the word "during".

use capstan_types::cluster::{BackupJobKind, BackupSubject};

use crate::{ids::NodeId, machine::state::State, processes::lrp::desired::DesiredRecord};

/// Names the planned work that affects an LRP, if any. `node` is the machine that the LRP runs on, or waits for.
pub fn of_lrp(state: &State, lrp: &DesiredRecord, node: Option<NodeId>) -> Option<String> {
    let stack = &*lrp.definition.domain;
    let covers_lrp_data = |subject: &BackupSubject| match subject {
        BackupSubject::Stack(name) => name == stack,
        BackupSubject::Volume(name) => name.parse().is_ok_and(|name| lrp.definition.sandbox.mounts(&name)),
        _ => false,
    };
    let release = || Some(format!("release {} of {stack}", state.compose.get(stack)?.run()?.number));
    let update = || {
        state.lrps.rollout(lrp.guid.as_str()).filter(|rollout| rollout.is_active() && rollout.good.is_some())
    };
    restore(state, covers_lrp_data)
        .or_else(release)
        .or_else(|| of_node(state, node?))
        .or_else(|| update().map(|_| format!("an update of {}", lrp.guid)))
}

pub fn of_node(state: &State, node: NodeId) -> Option<String> {
    let is_drained = state.record(node)?.draining && state.is_known(node) && !state.is_leaving(node);
    is_drained.then(|| format!("a drain of node {}", state.name(node)))
}

/// Names the planned work that may explain a problem of the cluster that concerns these nodes.
pub fn of_cluster(state: &State, nodes: &[NodeId]) -> Option<String> {
    nodes.iter().find_map(|node| of_node(state, *node)).or_else(|| restore(state, |_| true))
}

/// Describes an unfinished restore whose subject passes `is_wanted`, if there is one.
fn restore(state: &State, is_wanted: impl Fn(&BackupSubject) -> bool) -> Option<String> {
    let mut restores = state.backups.open_jobs().filter(|job| job.kind == BackupJobKind::Restore);
    let job = restores.find(|job| is_wanted(&job.subject))?;
    Some(format!("a restore of {}", job.subject.described()))
}

/// Appends the planned work that may explain an alert to its message, as in `TEXT, during a drain of node db-1`.
pub fn mention(text: &str, occasion: Option<String>) -> String {
    match occasion {
        None => text.to_owned(),
        Some(occasion) if text.is_empty() => format!("during {occasion}"),
        Some(occasion) => format!("{text}, during {occasion}"),
    }
}
