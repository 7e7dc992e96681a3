//! Makes the cluster require tokens, before the first fault.

use std::time::Duration;

use capstan_client::cluster::TokenCreated;
use http::Method;
use rand::{SeedableRng, rngs::SmallRng};
use serde_json::json;

use super::{AuthClients, POLICY, TOKENS};
use crate::calls::{Answer, Bearer, Call};

/// The pause before the next attempt.
const RETRY_WAIT: Duration = Duration::from_millis(200);

impl AuthClients {
    /// Creates a lasting token with all rights, adds it to the calls of all clients, and makes the cluster
    /// require tokens.
    pub(crate) async fn set_up(&self, seed: u64) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let body = json!({ "name": "everybody", "roles": ["admin"] }).to_string();
        let create = Call::new(Method::POST, TOKENS).with_body(body);
        let token: TokenCreated = self.retry_until_success(&mut rng, &create).await;
        self.net.set_default_credentials(&format!("Bearer {}", token.token));
        let require = Call::new(Method::PATCH, POLICY).with_body(json!({ "required": true }).to_string());
        let _: serde_json::Value = self.retry_until_success(&mut rng, &require).await;
    }

    /// Repeats a call until it succeeds, each time under another key. A token whose creation had no response
    /// does no harm.
    async fn retry_until_success<T: serde::de::DeserializeOwned>(
        &self,
        rng: &mut SmallRng,
        call: &Call,
    ) -> T {
        loop {
            if let Answer::Response(response) = self.calls.write(rng, call, &Bearer::Everybody).await
                && response.status().is_success()
                && let Ok(read) = serde_json::from_slice(response.body())
            {
                return read;
            }
            tokio::time::sleep(RETRY_WAIT).await;
        }
    }
}
