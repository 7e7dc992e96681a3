//! The facts about this node on all pages: its leader, its lag, and the problems of the cluster.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{cluster::settings::PlainHttp, ids::NodeId, machine::state::State};
use capstan_raft_store::runtime;
use capstan_types::{
    cluster::is_loopback,
    doctor::{self, Finding},
    spin_cycle::UtcTime,
};
use capstan_ui::{
    document::{PageContext, navigation},
    pages::cluster::behind,
};
use tokio::time::Instant;

use super::{PageInput, Ui, pages::Screen};
use crate::{context::Context, http::times::utc, ops::nodes};

/// The time between two polls of all nodes, while a browser has a page open.
const FINDINGS_EVERY: Duration = Duration::from_secs(10);

/// The cluster health that every page of the web UI shows, and that changes while it is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClusterCondition {
    /// `None` while this node has a leader.
    leaderless_since: Option<UtcTime>,
    /// The committed entries that this node has not applied; 0 while they are few.
    behind: u64,
    /// The problems that the doctor finds in the cluster.
    findings: usize,
}

/// The web UI's record of when this node lost its leader, and of the findings of the doctor (the health checks).
pub(crate) struct Watch(Mutex<WatchState>);

struct WatchState {
    leaderless_since: Option<UtcTime>,
    /// The findings of the last poll of all nodes.
    last: Vec<Finding>,
    /// The number of problems that each of the last two polls found.
    lasting: usize,
    poll_at: Instant,
}

impl Watch {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(WatchState {
            leaderless_since: None,
            last: Vec::new(),
            lasting: 0,
            poll_at: Instant::now(),
        }))
    }

    /// Returns the cluster's health for a page. Also records when this node lost its leader, and clears that once it
    /// has one.
    pub(super) fn condition(&self, api: &Context) -> ClusterCondition {
        let cluster = &api.parts.cluster;
        let status = cluster.status();
        let behind = behind(status.committed, status.applied);
        let mut watched = self.lock();
        if cluster.is_acknowledged() {
            watched.leaderless_since = None;
        } else if watched.leaderless_since.is_none() {
            watched.leaderless_since = Some(lease_end(api));
        }
        ClusterCondition { leaderless_since: watched.leaderless_since, behind, findings: watched.lasting }
    }

    /// If a poll is due, spawns a task that asks all servers for their status, and stores the doctor's findings.
    pub(super) fn poll(&self, ui: &Arc<Ui>) {
        let mut watched = self.lock();
        if watched.poll_at > Instant::now() {
            return;
        }
        watched.poll_at = Instant::now() + FINDINGS_EVERY;
        let ui = Arc::clone(ui);
        drop(runtime::spawn(async move {
            let views = nodes::views(&ui.api).await;
            let statuses: Vec<_> = views.iter().filter_map(|view| view.status.as_ref()).collect();
            let findings = doctor::fold(doctor::findings(&statuses, utc(ui.api.parts.clock.wall())));
            let mut watched = ui.watch.lock();
            watched.lasting = doctor::lasting(&watched.last, findings.clone()).len();
            if watched.lasting < findings.len() {
                // A new problem counts only after a second poll. Poll early, because the cluster page already shows it.
                watched.poll_at = Instant::now() + doctor::LASTS_MIN;
            }
            watched.last = findings;
        }));
    }

    fn lock(&self) -> MutexGuard<'_, WatchState> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

/// Collects what the layout shows around every page: the user, this node and links to the others, the cluster's health,
/// and the navigation entries that the user may not open.
pub(super) fn around(input: &PageInput, condition: ClusterCondition, version: String) -> PageContext {
    let state = input.view.state();
    let ClusterCondition { leaderless_since, behind, findings } = condition;
    let caller = &input.caller.name;
    let is_denied = |address: &&str| {
        Screen::at(address.trim_start_matches("/ui/")).is_ok_and(|screen| screen.check_access(input).is_err())
    };
    let other_nodes = others(input, state).into_iter().map(|(id, url)| (state.names().node(NodeId(id)), url));
    PageContext {
        version,
        user: (!caller.is_empty()).then(|| caller.to_string()),
        node: state.names().node(input.api.parts.cluster.node_id()),
        others: other_nodes.collect(),
        leaderless_since,
        state_at: utc(state.log_time()),
        behind,
        // Readers who may not see all objects must not learn the status of nodes.
        findings: if input.objects.is_all() { findings } else { 0 },
        denied: navigation().filter(is_denied).collect(),
        now: input.now,
    }
}

/// The ids of the other nodes, each with a URL that a browser can open.
pub(super) fn others(input: &PageInput, state: &State) -> Vec<(u64, String)> {
    let this_node = input.api.parts.cluster.node_id();
    let others = state.nodes.iter().filter(|(id, _)| **id != this_node && !state.is_gone(**id));
    let address = |address: &str| {
        let is_plain = is_loopback(address) || state.settings.plain_http() == PlainHttp::Anywhere;
        format!("{}://{address}", if is_plain { "http" } else { "https" })
    };
    others.map(|(id, record)| (id.0, address(&record.http_address))).collect()
}

/// When the lease of the last leader ended, by the wall clock. For a node that never had a leader, it is the
/// present time.
fn lease_end(api: &Context) -> UtcTime {
    let clock = &api.parts.clock;
    let end = *api.parts.cluster.lease().borrow();
    let ago = end.map_or(Duration::ZERO, |end| clock.monotonic().saturating_sub(end));
    utc(clock.wall().before(ago))
}
