//! Finds the assignments that differ between two states.
//!
//! Persistent maps share their unchanged parts, and a comparison skips those. So the cost follows the size of the
//! change, not that of the cluster.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    ids::{NodeId, RequestId},
    machine::state::State,
    processes::lrp::{network, network_policy},
    requests::steps::url_of_request,
};

/// Returns the workers whose assignments may differ between two states. It can include unchanged workers. It ignores
/// changes of the log index, and those of network members, which [`changed_networks`] finds.
pub fn changed(before: &State, after: &State) -> BTreeSet<NodeId> {
    if has_no_workers(before, after) {
        return BTreeSet::new();
    }
    let mut nodes: BTreeSet<NodeId> = after.workers.changed_since(&before.workers).collect();
    nodes.extend(after.labels.changed_since(&before.labels));
    nodes.extend(after.lrps.cells_changed_since(&before.lrps));
    nodes.extend(after.tasks.cells_changed_since(&before.tasks));
    nodes.extend(after.volumes.nodes_changed_since(&before.volumes));
    nodes.extend(after.requests.hosts_changed_since(&before.requests).into_iter().map(|host| host.node));
    nodes.extend(network_policy::rerouted_nodes(before, after));

    // These changes affect every worker.
    let has_other_policy =
        !mutant!("policy-not-sent") && network_policy::may_differ_on_all_nodes(before, after);
    let has_other_collector = before.settings.log_collector() != after.settings.log_collector();
    if before.version() != after.version() || has_other_policy || has_other_collector {
        nodes.extend(after.records().map(|record| record.incarnation.node));
    }

    // Steps can read `request.url`, which changes with the loss, the drain or the return of a server.
    if has_other_urls(before, after) {
        let hosts = after.records().filter(|record| after.placed_under(record.incarnation).next().is_some());
        nodes.extend(hosts.map(|record| record.incarnation.node));
    }
    nodes.retain(|node| before.is_worker(*node) || after.is_worker(*node));
    nodes
}

/// At least the networks whose members differ. State has no index of the workers that join a network, so the
/// caller looks for these names in [`super::Assignment::networks`]. Without workers it compares nothing.
pub fn changed_networks(before: &State, after: &State) -> BTreeSet<Arc<str>> {
    if has_no_workers(before, after) { BTreeSet::new() } else { network::changed(&before.lrps, &after.lrps) }
}

fn has_no_workers(before: &State, after: &State) -> bool {
    before.workers.is_empty() && after.workers.is_empty()
}

/// Whether steps read another `request.url`.
fn has_other_urls(before: &State, after: &State) -> bool {
    let has_same_inputs = before.nodes.ptr_eq(&after.nodes)
        && before.members.authority().is_some() == after.members.authority().is_some();
    let any_request = RequestId([0; 12]);
    let url = |state| url_of_request(state, any_request);
    !has_same_inputs && url(before) != url(after)
}
