//! The endpoints and keys of issuers (OpenID Connect Discovery 1.0), which each server fetches and caches.
//!
//! Callers without a token cause these fetches, so their rate is bounded.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::auth::issuers::{Issuer, is_secure_url};
use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};

use super::{Context, ports::ProviderCalls};
use crate::http::error::InputError;

/// How long keys are cached, and so how long a server still trusts a key that its issuer has withdrawn.
const KEYS_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// The pause between two fetches for an unknown key.
const REFETCH_PAUSE: Duration = Duration::from_secs(60);
/// How long the error of a failed fetch is cached.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// The endpoints and signing keys of an OpenID provider.
pub(crate) struct Provider {
    pub(crate) keys: Vec<Value>,
    /// CI services have neither endpoint.
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
    pub(crate) userinfo_endpoint: Option<String>,
    /// Whether it takes a client secret only in the form, and not by Basic authentication.
    pub(crate) needs_posted_secret: bool,
}

/// A cache of the metadata of OpenID providers, keyed by [`Issuer::trust`].
#[derive(Default)]
pub(crate) struct Providers(Mutex<BTreeMap<[u8; 32], Arc<Mutex<ProviderCacheEntry>>>>);

#[derive(Default)]
struct ProviderCacheEntry {
    fetched: Option<(Instant, Arc<Provider>)>,
    failed: Option<(Instant, String)>,
    refetched_at: Option<Instant>,
}

/// Why a provider has not delivered a JSON document.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProviderError {
    #[error(transparent)]
    Discovery(#[from] InputError),
    #[error("{url}: {error}")]
    Call { url: String, error: std::io::Error },
    #[error("{url} responds with status {status}")]
    Status { url: String, status: u16 },
    #[error("{url} does not respond with JSON")]
    NotJson { url: String },
}

impl Context {
    /// Returns the endpoints and keys of an issuer, from the cache or freshly fetched.
    ///
    /// # Errors
    /// [`InputError::IssuerUnreachable`].
    pub(crate) async fn provider(&self, issuer: &Issuer) -> Result<Arc<Provider>, InputError> {
        let lacks_key = false;
        self.load_provider(issuer, lacks_key).await
    }

    /// As [`Self::provider`], after the cached keys did not verify a token. Bypasses the cache, at most once in
    /// [`REFETCH_PAUSE`].
    pub(crate) async fn refetch_provider(&self, issuer: &Issuer) -> Result<Arc<Provider>, InputError> {
        let lacks_key = true;
        self.load_provider(issuer, lacks_key).await
    }

    /// Returns an issuer's provider from the cache, or fetches it. A recent failure is also served from the cache.
    /// With `lacks_key`, fresh keys are fetched again too, at most once in [`REFETCH_PAUSE`].
    async fn load_provider(&self, issuer: &Issuer, lacks_key: bool) -> Result<Arc<Provider>, InputError> {
        let configured_issuers: Vec<_> =
            self.parts.cluster.view().state().auth.policy().issuers.iter().map(Issuer::trust).collect();
        let entry = {
            let mut entries = self.providers.0.lock().await;
            entries.retain(|trust, _| configured_issuers.contains(trust));
            Arc::clone(entries.entry(issuer.trust()).or_default())
        };
        let mut cached = entry.lock_owned().await;

        let refetches = lacks_key && cached.refetched_at.is_none_or(|at| at.elapsed() >= REFETCH_PAUSE);
        match (&cached.fetched, &cached.failed) {
            (Some((at, provider)), _) if at.elapsed() < KEYS_AGE_MAX && !refetches => {
                return Ok(Arc::clone(provider));
            }
            (_, Some((at, reason))) if at.elapsed() < FAILURE_PAUSE => {
                return Err(unreachable(issuer, reason));
            }
            _ => {}
        }

        if refetches {
            cached.refetched_at = Some(Instant::now());
        }
        let calls = Arc::clone(&self.parts.providers);
        let owned_issuer = issuer.clone();
        // The task keeps the lock and the result, even if the caller hangs up.
        let fetching = tokio::spawn(async move {
            let fetched = fetch(&*calls, &owned_issuer).await.map(Arc::new);
            match &fetched {
                Ok(provider) => cached.fetched = Some((Instant::now(), Arc::clone(provider))),
                Err(reason) => cached.failed = Some((Instant::now(), reason.clone())),
            }
            fetched
        });
        fetching
            .await
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(|reason| unreachable(issuer, &reason))
    }
}

fn unreachable(issuer: &Issuer, reason: &str) -> InputError {
    InputError::IssuerUnreachable { name: issuer.name.to_string(), reason: reason.to_owned() }
}

/// Fetches an issuer's OpenID discovery document and its signing keys. Endpoints with an insecure URL count as absent.
async fn fetch(calls: &dyn ProviderCalls, issuer: &Issuer) -> Result<Provider, String> {
    let url = format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/'));
    let metadata = get(calls, issuer, &url, None).await.map_err(|error| error.to_string())?;
    if metadata["issuer"] != issuer.url {
        return Err(format!("{url} names the issuer {}, not {}", metadata["issuer"], issuer.url));
    }

    // A provider on another machine must not direct a server to its own plain ports.
    let is_issuer_plain = issuer.url.starts_with("http:");
    let is_allowed = |url: &&str| is_secure_url(url) && (url.starts_with("https:") || is_issuer_plain);
    let [keys_url, authorization_endpoint, token_endpoint, userinfo_endpoint] =
        ["jwks_uri", "authorization_endpoint", "token_endpoint", "userinfo_endpoint"]
            .map(|name| metadata[name].as_str().filter(is_allowed).map(str::to_owned));

    let keys_url = keys_url.ok_or_else(|| format!("{url} has no jwks_uri with HTTPS"))?;
    let key_set = get(calls, issuer, &keys_url, None).await.map_err(|error| error.to_string())?;
    let keys = key_set["keys"].as_array().cloned().ok_or_else(|| format!("{keys_url} has no keys"))?;
    let methods = metadata["token_endpoint_auth_methods_supported"].as_array();
    let needs_posted_secret = methods.is_some_and(|methods| !methods.contains(&"client_secret_basic".into()));
    Ok(Provider { keys, authorization_endpoint, token_endpoint, userinfo_endpoint, needs_posted_secret })
}

pub(crate) async fn get(
    calls: &dyn ProviderCalls,
    issuer: &Issuer,
    url: &str,
    authorization: Option<String>,
) -> Result<Value, ProviderError> {
    let called = calls.call(url, &issuer.ca, authorization, None).await;
    let url = url.to_owned();
    match called {
        Ok((200, body)) => serde_json::from_slice(&body).map_err(|_| ProviderError::NotJson { url }),
        Ok((status, _)) => Err(ProviderError::Status { url, status }),
        Err(error) => Err(ProviderError::Call { url, error }),
    }
}
