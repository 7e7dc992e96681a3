//! `/cluster/v1/auth/sso`: the authorization code flow with PKCE (RFC 7636), for the CLI and the web UI.
//!
//! No server stores anything about a flow. Its `state` and `nonce` are hashes of the verifier, which the client keeps.

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use capstan_model::{auth::issuers::Issuer, machine::sha256};
use capstan_types::cluster::{SsoFlow, SsoStart};
use futures::future::join_all;
use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::Instant;

use super::{current_issuers, rejected};
use crate::{
    context::{Context, auth::secret::GeneratedToken, providers},
    http::{
        error::{ApiError, InputError},
        json_body, query,
        quote::{excerpt, quoted},
        response::{self, Response},
    },
};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Lists the names of the issuers that offer sign-in with a browser. An unreachable issuer stays in the list, so that
/// its users get the reason.
pub(crate) async fn list(api: &Context) -> Result<Response, ApiError> {
    let mut issuers = api.parts.cluster.view().state().auth.policy().issuers.clone();
    issuers.retain(|issuer| issuer.browser);
    let fetches: Vec<_> = issuers.iter().map(|issuer| api.provider(issuer)).collect();
    let providers = join_all(fetches).await;
    let offered = issuers.iter().zip(providers).filter(|(_, provider)| {
        provider.as_ref().ok().is_none_or(|provider| provider.authorization_endpoint.is_some())
    });
    let names: Vec<&str> = offered.map(|(issuer, _)| &*issuer.name).collect();
    Ok(response::json(StatusCode::OK, &names))
}

/// Starts an OAuth authorization code flow. Responds with the provider's URL and the PKCE verifier, which only the
/// client keeps.
pub(crate) async fn start(api: &Context, body: &[u8]) -> Result<Response, ApiError> {
    let start: SsoStart = json_body::read(body)?;
    let issuer = issuer_of(api, &start).await?;
    let endpoint = api.provider(&issuer).await?.authorization_endpoint.clone();
    let endpoint = endpoint.ok_or_else(|| no_such_issuer(&start))?;
    let mut flow = SsoFlow::default();
    flow.verifier = GeneratedToken::generate(&*api.parts.entropy).secret;
    flow.state = hash_verifier("state", &flow);
    let parameters = form(&[
        ("response_type", "code"),
        ("client_id", issuer.audience.as_str()),
        ("redirect_uri", start.redirect_uri.as_str()),
        ("scope", issuer.scopes.join(" ").as_str()),
        ("state", flow.state.as_str()),
        ("nonce", hash_verifier("nonce", &flow).as_str()),
        ("code_challenge", hash_verifier("", &flow).as_str()),
        ("code_challenge_method", "S256"),
    ]);
    flow.url = format!("{endpoint}{}{parameters}", if endpoint.contains('?') { '&' } else { '?' });
    flow.start = start;
    Ok(response::json(StatusCode::OK, &flow))
}

/// Redeems the code of a callback at the provider, and returns the ID token and the access token.
pub(super) async fn redeem(
    api: &Context,
    issuer: &Issuer,
    flow: &SsoFlow,
    callback: &str,
) -> Result<(String, Option<String>), ApiError> {
    let parameter = |name: &'static str| query::first(callback, name).map(String::from);
    // `iss` shows if one provider has sent the browser on to another (RFC 9207).
    if parameter("state") != Some(hash_verifier("state", flow))
        || parameter("iss").is_some_and(|url| url != issuer.url)
    {
        return Err(rejected("the state or issuer of the callback is that of another sign-in: start again"));
    }
    let code = parameter("code").ok_or_else(|| refused("code", parameter))?;
    let provider = api.provider(issuer).await?;
    let endpoint = provider.token_endpoint.as_ref().ok_or_else(|| no_such_issuer(&flow.start))?;
    if !api.rates.redemptions.try_acquire("", Instant::now()) {
        return Err(InputError::TooManySignIns.into());
    }

    let mut form = form(&[
        ("grant_type", "authorization_code"),
        ("client_id", issuer.audience.as_str()),
        ("redirect_uri", flow.start.redirect_uri.as_str()),
        ("code", code.as_str()),
        ("code_verifier", flow.verifier.as_str()),
    ]);
    let mut authorization_header = None;
    match client_secret(api, issuer).await? {
        Some(secret) if provider.needs_posted_secret => {
            form = format!("{form}&client_secret={}", escaped(&secret));
        }
        Some(secret) => {
            let credentials = format!("{}:{}", escaped(&issuer.audience), escaped(&secret));
            authorization_header = Some(format!("Basic {}", BASE64_STANDARD.encode(credentials)));
        }
        None => {}
    }

    // The code may be used up, so the client must not send it again.
    let failed = |reason: String| {
        rejected(format!("the issuer {} has failed: {endpoint}: {reason}; sign in again", issuer.name))
    };
    let called = api.parts.providers.call(endpoint, &issuer.ca, authorization_header, Some(form)).await;
    let (status, body) = called.map_err(|error| failed(error.to_string()))?;
    if status >= 500 {
        return Err(failed(format!("status {status}")));
    }
    // The body of a 4xx response has the provider's reason, which `refused` reports.
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let field = |name: &'static str| body[name].as_str().map(str::to_owned);
    let id_token = field("id_token").ok_or_else(|| refused("ID token", field))?;
    Ok((id_token, field("access_token")))
}

async fn client_secret(api: &Context, issuer: &Issuer) -> Result<Option<String>, ApiError> {
    let Some(name) = &issuer.client_secret else { return Ok(None) };
    let secret = api.parts.secret_keys.reveal(api.parts.cluster.view().state(), name).await;
    let secret = secret
        .map_err(|error| rejected(format!("the client secret of the issuer {}: {error}", issuer.name)))?;
    Ok(Some(String::from_utf8_lossy(&secret).trim().to_owned()))
}

/// Fetches the user's claims from the provider's UserInfo endpoint. Returns `None` if it has no such endpoint.
pub(super) async fn user_info(
    api: &Context,
    issuer: &Issuer,
    access_token: &str,
) -> Result<Option<Value>, providers::ProviderError> {
    let provider = api.provider(issuer).await?;
    let Some(endpoint) = &provider.userinfo_endpoint else { return Ok(None) };
    providers::get(&*api.parts.providers, issuer, endpoint, Some(format!("Bearer {access_token}")))
        .await
        .map(Some)
}

/// Builds the error for a response of the identity provider that lacks the value named `missing`. The message quotes
/// the provider's `error` and `error_description`, which `field` looks up in that response.
fn refused(missing: &str, field: impl Fn(&'static str) -> Option<String>) -> ApiError {
    let reasons = ["error", "error_description"].into_iter().filter_map(field);
    let reasons: Vec<_> = reasons.map(|reason| format!(": {}", quoted(&excerpt(&reason)))).collect();
    rejected(format!("the provider sent no {missing}{}", reasons.concat()))
}

pub(super) async fn issuer_of(api: &Context, start: &SsoStart) -> Result<Issuer, ApiError> {
    let mut issuers = current_issuers(api).await?.into_iter();
    issuers
        .find(|issuer| issuer.browser && *issuer.name == *start.issuer)
        .ok_or_else(|| no_such_issuer(start))
}

fn no_such_issuer(start: &SsoStart) -> ApiError {
    InputError::NoSuchIssuer { name: excerpt(&start.issuer) }.into()
}

/// Hashes the verifier of a flow behind the prefix `purpose`. With an empty purpose, the result is PKCE's
/// code challenge.
pub(super) fn hash_verifier(purpose: &str, flow: &SsoFlow) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(sha256::of(format!("{purpose}{}", flow.verifier)))
}

fn form(fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{name}={}", escaped(value)));
    fields.collect::<Vec<_>>().join("&")
}

fn escaped(value: &str) -> String {
    utf8_percent_encode(value, ESCAPED).to_string()
}
