//! The facts in a node's status from which `capstan cluster doctor` finds problems.

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::{
    auth::projects::misspelt_project,
    blobs::BLOBS_MAX,
    cluster::{members::SERVERS_MAX, nodes::Nodes, settings::Settings},
    ids::NodeId,
    ingress::{routes, tcp},
    machine::state::State,
    processes::lrp::{guid::ProcessGuid, isolation::Limit},
    requests::request::{LiveRequest, RequestState},
    time::Timestamp,
};
use capstan_types::{
    Image,
    cluster::{BlobStoreStatus, Diagnosis, StateBudget, Waiting},
};

use crate::{
    context::Context,
    ops::{
        backups,
        certificates::{host_certificates, is_certificate_failing},
        ingress,
        lrps::shapes::placement_error,
        network, problems, volumes, waits,
    },
};

/// A request that has waited for less time may just be moving to another node.
const WAITS_MIN: Duration = Duration::from_secs(60);
/// With fewer voters, the loss of one stops the cluster. If the setting `voters` is lower, it has one voter.
const VOTERS_MIN: usize = 3;
/// The most requests, instances, LRPs, volumes or schedules that are counted.
const COUNTED_MAX: usize = 1_000;
/// The most failing certificates that are listed. Each is a finding of its own.
const CERTIFICATES_NAMED: usize = 10;

/// Collects the facts from which the doctor finds problems: those of the replicated state, and those of this node.
pub(crate) fn of(api: &Context, state: &State) -> Diagnosis {
    let cluster = &api.parts.cluster;
    let readiness = cluster.readiness();
    let fsync_ms = cluster.fsync_time().map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    // Each instance counts for one problem only, so stranded ones do not count as unplaced too.
    let unplaced = state.lrps.unplaced().take(COUNTED_MAX);
    let unplaced = unplaced.filter(|record| volumes::why_stranded(state, record.actual).is_none());
    let has_images = LazyCell::new(|| state.lrps.cells().any(|(_, cell)| cell.rootfs.runs_images()));
    let (imageless, unplaced): (Vec<_>, Vec<_>) = unplaced
        .partition(|record| needs_image(state, &record.key.guid, record.actual.version) && !*has_images);
    let unmatched: BTreeMap<_, _> = state.unmatched_parts().take(COUNTED_MAX).collect();
    Diagnosis {
        led: readiness.has_leader,
        auth_required: state.auth.policy().required,
        held: state.is_held(),
        one_voter_is_enough: is_one_voter_enough(&state.nodes, &state.settings),
        waiting_requests: waiting_requests(state, api.parts.clock.wall()),
        unplaced_instances: counted(
            unplaced.iter().map(|record| (&record.key.guid, placement_error(&record.actual.phase))),
        ),
        imageless_instances: counted(
            imageless.iter().map(|record| (&record.key.guid, "no node runs images")),
        ),
        stranded_lrps: counted(volumes::stranded_lrps(state).into_iter()),
        lost_volumes: counted(
            volumes::lost_volumes(state)
                .map(|(name, volume)| (name, format!("it was on {}", state.names().cell(volume.node)))),
        ),
        repository: backups::health(api, state, |_| true),
        left_volumes: counted(volumes::left_volumes(state)),
        missed_schedules: counted(state.triggers.missing().map(|(name, missed)| (name, &missed.reason))),
        failing_certificates: host_certificates(state)
            .into_iter()
            .filter(|certificate| is_certificate_failing(certificate, api.parts.clock.wall()))
            .take(CERTIFICATES_NAMED)
            .collect(),
        unmatched_requests: counted(unmatched.into_iter()),
        wrong_routes: wrong_routes(state),
        network: network::health(state),
        proxy_problem: ingress::proxy_problem(state),
        dead_proxies: ingress::dead_proxies(state),
        unheard_proxies: ingress::machines_with_stale_proxies(api, state),
        proxies_are_relayed: ingress::are_proxies_relayed(state),
        outages: problems::sites_down(state, |_| true, api.parts.clock.wall()),
        blocked: problems::blocked(state),
        waits: waits::all(state, api.parts.clock.wall()),
        unenforced_memory: unenforced_memory(state),
        time_ahead_seconds: problems::log_time_ahead(api).map(|ahead| ahead.as_secs()),
        servers_max: Some(SERVERS_MAX as u64),
        blobs: (state.blobs.count() > 0).then(|| blob_store(state, &cluster.status().voters)),
        fsync_ms,
        state_budget: state_budget(state),
        unconfined_tokens: state.auth.unconfined_tokens().count() as u64,
        misspelt_tokens: misspelt_tokens(state),
        diverged: !readiness.state_agrees,
        bugs: cluster.status().bugs,
        plain_http: api.plain_callers.recent().iter().map(ToString::to_string).collect(),
        ..api.parts.health.machine()
    }
}

/// Counts the HTTP and TCP routes that have an error. `None` if there are none, or the ingress is disabled.
fn wrong_routes(state: &State) -> Option<Waiting> {
    state.certificates.config()?;
    let sites =
        routes::all(&state.lrps).filter_map(|(lrp, route)| Some((&lrp.guid, route.err()?.to_string())));
    let ports = tcp::all(state).filter_map(|(lrp, route)| Some((&lrp.guid, route.err()?.to_string())));
    counted(sites.chain(ports))
}

/// Counts the cells that cannot enforce memory limits, although their work has reserved memory.
fn unenforced_memory(state: &State) -> Option<Waiting> {
    counted(state.lrps.cells().filter_map(|(node, cell)| {
        let lacking = cell.isolation.unlimited.iter().find(|unlimited| unlimited.limit == Limit::Memory)?;
        let uses_memory = state.lrps.used(cell.incarnation).memory_mb > 0;
        uses_memory.then(|| (state.name(node), &lacking.reason))
    }))
}

/// Summarises the blob store, for the status and the metrics.
pub fn blob_store(state: &State, voters: &[NodeId]) -> BlobStoreStatus {
    let blobs = &state.blobs;
    let mut status = BlobStoreStatus::default();
    status.used_bytes = blobs.bytes();
    status.quota_bytes = state.settings.blob_quota_bytes();
    status.count = blobs.count() as u64;
    status.count_max = BLOBS_MAX as u64;
    status.underreplicated = blobs.underreplicated(&voters.iter().copied().collect()).count() as u64;
    status.lost = blobs.iter().filter(|(_, blob)| blob.is_lost()).count() as u64;
    status.lost_of_images =
        blobs.iter().filter(|(_, blob)| blob.is_lost() && blob.is_of_image()).count() as u64;
    status.lost_images = blobs.lost_images().take(COUNTED_MAX).map(|(id, _)| id.to_string()).collect();
    status
}

fn state_budget(state: &State) -> Option<StateBudget> {
    let budget = state.budget()?;
    let parts = state.usage().largest();
    Some(StateBudget {
        used_bytes: state.usage().total(),
        budget_bytes: budget.bytes,
        node: budget.node.0,
        parts: parts.iter().map(|(part, bytes)| (part.name().to_owned(), *bytes)).collect(),
        remedy: parts.iter().find_map(|(part, _)| part.remedy()).map(str::to_owned),
    })
}

/// Whether the operators want only one voter. `nodes` includes removed nodes.
fn is_one_voter_enough(nodes: &Nodes, settings: &Settings) -> bool {
    nodes.len() <= 1 || settings.voters_max() < VOTERS_MIN
}

/// Counts the requests that have waited for an owner for at least [`WAITS_MIN`]. `None` if there are none.
fn waiting_requests(state: &State, now: Timestamp) -> Option<Waiting> {
    let states = [RequestState::Pending, RequestState::Suspended];
    let unowned = states.into_iter().flat_map(|request_state| state.requests.in_state(request_state));
    let since = |live: &LiveRequest| live.progress.suspended_at.unwrap_or(live.progress.created_at);
    let unowned = unowned.filter(|live| live.may_begin());
    let mut waiting = unowned.take(COUNTED_MAX).filter(|live| now.since(since(live)) >= WAITS_MIN);
    let example = waiting.next()?;
    Some(Waiting {
        count: 1 + waiting.count() as u64,
        example: example.id().to_string(),
        reason: why_unowned(&state.nodes, example.owner_types()),
    })
}

/// Why no node takes a request with jobs of these types.
fn why_unowned(nodes: &Nodes, job_types: &[Arc<str>]) -> String {
    let available = || nodes.values().filter(|record| record.is_available());
    if available().next().is_none() {
        return "no node takes work".to_owned();
    }
    let is_missing = |job_type: &&str| !available().any(|record| record.offers(job_type));
    let missing: Vec<&str> = job_types.iter().map(|job_type| &**job_type).filter(is_missing).collect();
    if missing.is_empty() {
        return "no node that takes work can run all its jobs".to_owned();
    }
    format!("no node that takes work has the job type {}", missing.join(", "))
}

fn needs_image(state: &State, guid: &ProcessGuid, version: u32) -> bool {
    let program = state.lrps.program(guid, version);
    program.is_some_and(|program| Image::from_rootfs(&program.definition.rootfs).is_some())
}

/// Lists up to 20 tokens with a role that misses the name of a project by one typo, each as `ID (ROLE)`.
fn misspelt_tokens(state: &State) -> Vec<String> {
    // Skip sessions and codes, which are the tokens that have an origin.
    let tokens = state.auth.tokens().filter(|token| state.auth.origin(token.id).is_none());
    let misspelt = tokens.filter_map(|token| {
        let role = token.roles.iter().find(|role| misspelt_project(state.auth.policy(), role).is_some())?;
        Some(format!("{} ({role})", token.id))
    });
    misspelt.take(20).collect()
}

/// Counts up to [`COUNTED_MAX`] waiting objects, each given as its name and the reason why it waits. The first one
/// serves as the example. Returns `None` if there are none.
pub(crate) fn counted(objects: impl Iterator<Item = (impl ToString, impl ToString)>) -> Option<Waiting> {
    let mut objects = objects.take(COUNTED_MAX);
    let (example, reason) = objects.next()?;
    Some(Waiting {
        count: 1 + objects.count() as u64,
        example: example.to_string(),
        reason: reason.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        cluster::nodes::NodeRecord,
        ids::{DiskId, Incarnation, NodeId},
    };

    use super::*;

    fn node(id: u64, job_types: &[&str], draining: bool) -> (NodeId, Arc<NodeRecord>) {
        let record = NodeRecord {
            incarnation: Incarnation { node: NodeId(id), boot: 1, nonce: 1 },
            disk: DiskId(id.into()),
            peer_address: Arc::from("a:1"),
            http_address: Arc::from("a:2"),
            slots: 1,
            job_types: job_types.iter().map(|job_type| Arc::from(*job_type)).collect(),
            lost: false,
            draining,
            leaving: false,
            state_bytes_max: None,
            is_impaired: false,
            lost_at: None,
            guardian: None,
        };
        (NodeId(id), Arc::new(record))
    }

    #[test]
    fn one_voter_is_enough_until_another_node_has_joined() {
        let is_enough = |ids: &[u64]| {
            let nodes = ids.iter().map(|id| node(*id, &[], false)).collect();
            is_one_voter_enough(&nodes, &Settings::default())
        };
        assert_eq!([is_enough(&[1]), is_enough(&[1, 2])], [true, false]);
    }

    #[test]
    fn a_request_without_a_node_has_a_reason() {
        let job_types: [Arc<str>; 2] = ["pack", "sleep"].map(Arc::from);
        let why = |nodes: Vec<_>| why_unowned(&nodes.into_iter().collect(), &job_types);
        let all = ["pack", "sleep"];
        assert_eq!(why(vec![node(1, &all, true)]), "no node takes work");
        assert_eq!(
            why(vec![node(1, &all, true), node(2, &["sleep"], false)]),
            "no node that takes work has the job type pack"
        );
        assert_eq!(
            why(vec![node(1, &["pack"], false), node(2, &["sleep"], false)]),
            "no node that takes work can run all its jobs"
        );
    }
}
