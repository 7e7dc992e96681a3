//! The cluster's id and version. The modules below have its machines and its settings.

pub mod labels;
pub mod members;
pub mod new_cluster;
pub mod nodes;
pub mod settings;
pub mod workers;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    auth::{AuthEvent, AuthPolicy},
    cluster::{
        members::Raise,
        settings::{Setting, VOTERS_MAX},
    },
    ids::ClusterId,
    machine::{
        event::Event,
        rejection::Rejection,
        reply::CommandOutput,
        rows::{Key, RowSink, Table},
        state::State,
        versions,
    },
    time::Timestamp,
};

/// A cluster that leaves the first version within this time was bootstrapped by a newer binary.
const NEW_FOR: Duration = Duration::from_secs(600);

/// Written by the first command of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Drawn by the voter that founded it.
    pub id: ClusterId,
    /// The formats and rules that its nodes may use. See [`crate::machine::versions`].
    pub version: u32,
    /// Log time of the founding. A restored cluster counts as founded at its release.
    pub founded_at: Timestamp,
}

/// Decides on `FoundCluster`. The same id again is a repeat and changes nothing.
///
/// Every cluster begins at the first version, whatever program founds it: the same log must always lead to
/// the same State.
pub(crate) fn found(
    state: &State,
    at: Timestamp,
    id: ClusterId,
) -> Result<(CommandOutput, Vec<Event>), Rejection> {
    match state.cluster {
        None => {
            let version = if mutant!("founded-as-newest") { versions::NEWEST } else { versions::FIRST };
            let cluster = Cluster { id, version, founded_at: at };
            Ok((CommandOutput::Done, vec![Event::ClusterFounded(cluster)]))
        }
        Some(cluster) if cluster.id == id => Ok((CommandOutput::Done, vec![])),
        Some(_) => Err(Rejection::AlreadyFounded),
    }
}

/// Decides on `Raise`. A version that the cluster has reached already changes nothing.
pub(crate) fn raise(state: &State, at: Timestamp, raise: &Raise) -> Vec<Event> {
    if state.cluster.is_none() || state.allows(raise.to) {
        return vec![];
    }
    let mut events = vec![Event::VersionRaised { to: raise.to }];
    if !state.allows(versions::MEMBERS) && raise.to >= versions::MEMBERS {
        events.extend(members::begin(state, at, raise));
        if state.settings.plain_http() != raise.plain_http {
            events.push(Event::SettingChanged(Setting::PlainHttp(raise.plain_http)));
        }
        // Until now all nodes voted. They keep their votes, up to `VOTERS_MAX`. The limit is odd, so that a
        // seventh node can vote beside six.
        let voters = raise.keys.len();
        if voters > state.settings.voters_max() {
            let odd = (voters as u32 | 1).min(VOTERS_MAX);
            events.push(Event::SettingChanged(Setting::Voters(odd)));
        }
    }
    if raise.to >= versions::V4 && is_new(state, at) {
        let policy = AuthPolicy { confine_monitoring: true, ..state.auth.policy().clone() };
        events.push(Event::Auth(AuthEvent::PolicyChanged(policy)));
    }
    events
}

/// Whether no program can rely on the defaults of earlier versions. A restored cluster has older tokens.
fn is_new(state: &State, at: Timestamp) -> bool {
    state.cluster.is_some_and(|cluster| {
        cluster.version == versions::FIRST
            && at.since(cluster.founded_at) < NEW_FOR
            && state.auth.tokens().all(|token| token.created_at >= cluster.founded_at)
    })
}

pub(crate) fn evolve_raised(current: &mut Option<Cluster>, to: u32, sink: &mut RowSink) {
    let founded = current.expect("only a founded cluster has a version");
    evolve(current, Cluster { version: to, ..founded }, sink);
}

pub(crate) fn evolve(current: &mut Option<Cluster>, founded: Cluster, sink: &mut RowSink) {
    sink.replace(&Key::new(Table::Cluster), current.as_ref(), Some(&founded));
    *current = Some(founded);
}
