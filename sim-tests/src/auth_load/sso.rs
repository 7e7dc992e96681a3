//! Clients exchange ID tokens while others change the issuer. The new tokens join those that all clients use.

use capstan_client::cluster::TokenCreated;
use capstan_model::sometimes;
use capstan_testing::provider;
use http::{Method, StatusCode};
use rand::RngExt;
use serde_json::json;

use super::{AuthClient, IssuedToken, RACER_ID_OFFSET};
use crate::calls::{Answer, Bearer, Call, index_of};

impl AuthClient {
    /// Changes the issuers while a second client races to exchange an ID token. Then exchanges a token itself.
    pub(super) async fn use_issuer(&mut self) {
        let mut other = self.shared.client(self.id + RACER_ID_OFFSET, self.rng.random());
        tokio::join!(self.change_issuer(), other.exchange());
        self.exchange().await;
    }

    /// Replaces the cluster's issuers of ID tokens by a random configuration, which may have none.
    async fn change_issuer(&mut self) {
        let issuer = |audience: &str, group: &str, role: &str, expires: &str| {
            let grants = json!([{ "claims": { "groups": group }, "roles": [role] }]);
            json!({ "id": { "issuer": provider::URL, "audience": audience, "expires": expires, "grants": grants } })
        };
        let issuers = match self.rng.random_range(0..8) {
            0 => json!({}),
            1 => issuer("other", "dev", "operator", "1h"),
            2 => issuer("capstan", "ops", "operator", "1h"),
            3..5 => issuer("capstan", "dev", "reader", "5s"),
            _ => issuer("capstan", "dev", "variables:write", "1h"),
        };
        let call = Call::new(Method::PUT, "/cluster/v1/auth/issuers").with_body(issuers.to_string());
        let answer = self.shared.calls.write(&mut self.rng, &call, &Bearer::Everybody).await;
        if let Answer::Response(response) = answer
            // The cluster may have an older version.
            && !matches!(response.status(), StatusCode::OK | StatusCode::CONFLICT)
        {
            self.shared.calls.misunderstood("a change of the issuers", &response);
        }
    }

    /// Exchanges a valid or an invalid ID token, and checks that only a valid one gets a token.
    async fn exchange(&mut self) {
        let trusted_key = 0;
        let unknown_key = 1;
        let (key, claims, is_valid) = match self.rng.random_range(0..10) {
            0 => (unknown_key, json!({ "groups": ["dev"] }), false),
            1 => (trusted_key, json!({ "groups": ["dev"], "exp": 0 }), false),
            2 => (trusted_key, json!({ "groups": ["guests"] }), false),
            _ => (
                trusted_key,
                json!({ "groups": ["dev"], "sub": format!("user-{}", self.rng.random::<u8>()) }),
                true,
            ),
        };
        let body = json!({ "id_token": provider::id_token(key, &claims) });
        let call = Call::new(Method::POST, "/cluster/v1/auth/exchange").with_body(body.to_string());
        let Some(response) = self.call_once(&call, &Bearer::Nobody).await else { return };
        // A refusal is never a violation: another client may have changed the issuer.
        let Ok(created) = serde_json::from_slice::<TokenCreated>(response.body()) else { return };
        sometimes!("an ID token is exchanged");
        match (is_valid, created.id.parse(), index_of(&response)) {
            (true, Ok(id), Some(index)) => {
                self.shared.tokens.borrow_mut().push(IssuedToken { id, text: created.token, index });
            }
            _ => {
                let found = format!("{claims} with key {key} got {created:?}");
                self.shared.calls.oracle().violated("only a valid ID token gets a token", found);
            }
        }
    }
}
