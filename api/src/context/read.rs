//! The freshness of reads.

use std::time::Duration;

use capstan_model::{cluster::settings::ReadConsistency, machine::state::State};
use capstan_raft_store::handle::{ClusterHandle, Consistency, View};
use tokio::time::timeout;

use crate::http::{
    error::{ApiError, InputError},
    headers, query,
    request::RequestHead,
};

const CATCH_UP_MAX: Duration = Duration::from_millis(500);

/// The consistency that a read requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Freshness {
    /// `None` leaves it to the cluster's setting.
    consistency: Option<ReadConsistency>,
    /// The least log index. It never allows an older view than `consistency` does.
    at_least: Option<u64>,
}

impl Freshness {
    /// # Errors
    /// [`InputError::Query`] and [`InputError::Header`].
    pub(crate) fn of(head: &RequestHead<'_>) -> Result<Self, InputError> {
        let consistency = query::parsed(head.query, "consistency", "is neither linearizable nor stale")?;
        Ok(Self { consistency, at_least: headers::wanted_index(head.headers)? })
    }
}

/// Returns a linearizable view if a leader confirms one soon, and otherwise this node's local view. It is for checks
/// that should not fail on a lagging node, but must also work without a leader.
pub(crate) async fn newest_or_local(cluster: &ClusterHandle) -> View {
    match timeout(CATCH_UP_MAX, cluster.read(Consistency::Linearizable)).await {
        Ok(Ok(newest)) => newest,
        Ok(Err(_)) | Err(_) => cluster.view(),
    }
}

/// A view as fresh as the call requires.
///
/// # Errors
/// Malformed parameters, or [`ApiError::Read`] when no such view is available in time.
pub(crate) async fn view(cluster: &ClusterHandle, head: &RequestHead<'_>) -> Result<View, ApiError> {
    let wanted = Freshness::of(head)?;
    let consistency =
        wanted.consistency.unwrap_or_else(|| cluster.view().state().settings.read_consistency());
    let view = match consistency {
        ReadConsistency::Linearizable => cluster.read(Consistency::Linearizable).await?,
        ReadConsistency::Stale => cluster.view(),
    };
    match wanted.at_least {
        Some(index) if index > view.index() => Ok(cluster.read(Consistency::AtLeast(index)).await?),
        _ => Ok(view),
    }
}

/// Returns once the state of this node meets the condition, or the node stops.
pub(crate) async fn until(cluster: &ClusterHandle, is_met: impl Fn(&State) -> bool) {
    let mut applied = cluster.watch();
    while !is_met(cluster.view().state()) {
        if applied.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};

    use super::*;

    #[test]
    fn only_two_consistencies_are_known() {
        let none = HeaderMap::new();
        let of = |query| Freshness::of(&RequestHead::new(&Method::GET, "/x", query, &none));
        let cases = [
            ("", None),
            ("consistency=stale", Some(ReadConsistency::Stale)),
            ("a=b&consistency=linearizable", Some(ReadConsistency::Linearizable)),
        ];
        for (query, consistency) in cases {
            assert_eq!(of(query).unwrap(), Freshness { consistency, at_least: None }, "{query}");
        }
        for query in ["consistency=", "consistency=Stale", "consistency=eventual", "consistency"] {
            assert!(matches!(of(query), Err(InputError::Query { .. })), "{query}");
        }
    }
}
