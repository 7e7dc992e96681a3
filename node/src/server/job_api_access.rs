//! Keeps the addresses and the token of `lrp/…` jobs current.
//!
//! While callers must authenticate and the configuration has no token for jobs, the node makes one.
//! It waits for the cluster version that has members. Before that, a node can go back to its old binary, and
//! leaves no such token behind. A file keeps the token, so that jobs have one as soon as the node has
//! started again.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use capstan_api::GeneratedToken;
use capstan_model::{
    auth::{
        CreateToken,
        token::{Token, caller_of},
    },
    machine::state::State,
    time::Timestamp,
};
use capstan_raft_store::{handle::ClusterHandle, ports::Entropy};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep},
};

use super::own_token;
use crate::work::jobs::lrp::ApiClientConfig;

/// The file with the token.
const TOKEN: &str = "jobs-token";
/// The operations of `lrp/…` jobs. Only `lrp/compose` sets secrets: those of its project.
const ROLES: [&str; 3] = ["read", "lrps:write", "secrets:write"];
/// A token that is left behind, for instance on a lost disk, ends by itself.
const LIFETIME: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The node replaces a token this long before its end, so that jobs that have it can finish.
const RENEWED_BEFORE: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Jobs wait for up to this long when the cluster begins to require tokens.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after the cluster has refused a token.
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// Keeps current the addresses and the token with which jobs call the cluster's API.
pub(super) struct JobApiAccess {
    data: PathBuf,
    cluster: ClusterHandle,
    entropy: Arc<dyn Entropy>,
    /// The addresses and credentials of the configuration.
    configured: ApiClientConfig,
    token: Option<GeneratedToken>,
    newest: watch::Sender<ApiClientConfig>,
}

impl JobApiAccess {
    /// Loads the token that an earlier run of the node has stored, and publishes the API configuration for jobs to
    /// `newest`. The initial value of `newest` must have the configured addresses and credentials.
    pub(super) fn new(
        data: &Path,
        cluster: ClusterHandle,
        entropy: Arc<dyn Entropy>,
        newest: watch::Sender<ApiClientConfig>,
    ) -> Self {
        let configured = newest.borrow().clone();
        let token = own_token::read(&data.join(TOKEN));
        let api_config = Self { data: data.to_owned(), cluster, entropy, configured, token, newest };
        api_config.publish();
        api_config
    }

    /// Follows the state for as long as the node runs.
    pub(super) async fn follow(mut self) {
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            polls.tick().await;
            if self.needs_token() {
                self.make_token().await;
            }
            self.publish();
        }
    }

    /// Whether to create a token: jobs need one of this node, and the current one is missing, revoked or due for
    /// renewal.
    fn needs_token(&self) -> bool {
        let view = self.cluster.view();
        let state = view.state();
        let is_usable = |generated: &GeneratedToken| {
            state.auth.token(generated.id).is_some_and(|token| is_still_good(token, state.log_time()))
        };
        // A node with the name and password of `/v1` gets a further credential only if its jobs need one.
        let is_wanted = self.configured.username.is_none()
            || self.token.is_some()
            || self.configured.was_awaited.load(Ordering::Relaxed);
        is_wanted && self.configured.needs_own_token(state) && !self.token.as_ref().is_some_and(is_usable)
    }

    /// Creates a token for jobs in the cluster, and saves it for the next start. If the cluster rejects it, tells the
    /// jobs, and pauses before the caller tries again.
    async fn make_token(&mut self) {
        let generated = GeneratedToken::generate(&*self.entropy);
        let name = caller_of(self.cluster.node_id());
        let created = own_token::create(&self.cluster, |_: &State| CreateToken {
            id: generated.id,
            caller: Arc::clone(&name),
            roles: ROLES.map(Arc::<str>::from).to_vec(),
            hash: generated.hash(),
            created_by: Arc::clone(&name),
            lifetime_secs: Some(LIFETIME.as_secs()),
        });
        if let Err(rejection) = created.await {
            tracing::warn!(%rejection, "cannot make a token for lrp/... jobs: set jobs.token");
            // Jobs fail with the reason, instead of waiting for ever.
            self.newest.send_modify(|api_config| api_config.makes_token = false);
            return sleep(TRY_AGAIN).await;
        }

        tracing::info!(token = %generated.id, "made a token for lrp/... jobs");
        if let Err(error) = own_token::write(self.data.join(TOKEN), &generated).await {
            tracing::warn!(%error, file = TOKEN, "cannot keep this token: the next start makes another");
        }
        self.token = Some(generated);
    }

    /// Gives the newest addresses and credentials to jobs that start from now on.
    fn publish(&self) {
        let view = self.cluster.view();
        let mut api_config = self.configured.within(view.state(), self.cluster.node_id());
        if api_config.needs_own_token(view.state()) {
            api_config.token = self.token.as_ref().map(GeneratedToken::text);
        }
        self.newest.send_replace(api_config);
    }
}

/// Whether a token need not be replaced yet. One that version 0.3.0 has made lacks a role, so it is replaced.
fn is_still_good(token: &Token, now: Timestamp) -> bool {
    token.roles.len() == ROLES.len() && token.expires_at.is_none_or(|end| end.since(now) > RENEWED_BEFORE)
}

#[cfg(test)]
mod tests {
    use capstan_model::auth::token::{SecretHash, TokenId};

    use super::*;

    #[test]
    fn a_token_is_replaced_a_week_before_its_end() {
        let now = Timestamp::ZERO.after(LIFETIME);
        let token = |left: Duration| Token {
            id: TokenId([1; 8]),
            caller: "node 1".into(),
            roles: ROLES.map(Arc::<str>::from).to_vec().into(),
            hash: SecretHash([1; 32]),
            created_at: Timestamp::ZERO,
            created_by: "node 1".into(),
            expires_at: Some(now.after(left)),
            issuer: None,
        };
        let day = Duration::from_secs(24 * 3_600);
        let cases = [(LIFETIME, true), (8 * day, true), (6 * day, false), (Duration::ZERO, false)];
        for (left, expected) in cases {
            assert_eq!(is_still_good(&token(left), now), expected, "{left:?}");
        }
        assert!(!is_still_good(
            &Token { roles: ["lrps:write".into(), "read".into()].into(), ..token(LIFETIME) },
            now
        ));
    }
}
