//! `/cluster/v1/auth/issuers`: the configuration of sign-in.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    auth::{
        AuthCommand,
        issuers::{Grant, Issuer},
        projects::role_warnings,
    },
    machine::command::Command,
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::{IssuerConfig, Issuers};
use http::StatusCode;
use serde_json::{Value, json};

use crate::{
    context::{Context, auth, read},
    http::{
        error::{ApiError, InputError},
        json_body,
        request::RequestHead,
        response::{self, Response, at_index},
    },
};

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let issuers: Value = view.state().auth.policy().issuers.iter().map(to_wire).collect();
    Ok(at_index(response::json(StatusCode::OK, &issuers), view.index()))
}

/// Replaces all issuers, and responds with warnings about their roles.
pub(crate) async fn set(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let issuers: Vec<Issuer> =
        json_body::read::<Issuers>(body)?.into_iter().map(from_wire).collect::<Result<_, _>>()?;
    check_secrets(api, &issuers).await?;
    let command = Command::Auth(AuthCommand::SetIssuers(issuers.clone()));
    let index = api.commit(command, auth::options(head, body)?).await?;
    let view = api.parts.cluster.view();
    let mut warnings = Vec::new();
    for issuer in &issuers {
        for (at, grant) in issuer.grants.iter().enumerate() {
            let found = role_warnings(view.state().auth.policy(), &grant.roles);
            warnings.extend(found.iter().map(|warning| format!("{}.grants[{at}]: {warning}", issuer.name)));
        }
    }
    Ok(at_index(response::json(StatusCode::OK, &warnings), index))
}

/// Refuses an issuer whose client secret is not stored. The error does not repeat the secret's name, which
/// may be the client secret itself.
async fn check_secrets(api: &Context, issuers: &[Issuer]) -> Result<(), ApiError> {
    for issuer in issuers {
        let Some(secret) = &issuer.client_secret else { continue };
        let name = &issuer.name;
        let view = api.parts.cluster.read(Consistency::Linearizable).await?;
        if view.state().secrets.get(secret.as_str()).is_none() {
            let reason =
                format!("{name}.client_secret: there is no secret with this name: see capstan secret put");
            return Err(InputError::Body { reason }.into());
        }
    }
    Ok(())
}

/// Validates the configuration of the issuer `name`, and fills in its defaults.
fn from_wire((name, config): (String, IssuerConfig)) -> Result<Issuer, InputError> {
    let lifetime = humantime::parse_duration(config.expires.as_deref().unwrap_or("8h")).map_err(|_| {
        InputError::Body { reason: format!("{name}.expires: it must be a duration such as 30m") }
    })?;
    let grants = config
        .grants
        .into_iter()
        .map(|grant| Grant { claims: grant.claims, roles: grant.roles.into_iter().map(Arc::from).collect() });
    let client_secret =
        config.client_secret.map(|secret| secret.parse()).transpose().map_err(|_| InputError::Body {
            reason: format!("{name}.client_secret: it must be the name of a secret: see capstan secret put"),
        })?;
    Ok(Issuer {
        client_secret,
        name_claim: config.name_claim,
        name: name.into(),
        url: config.issuer,
        audience: config.audience,
        ca: config.ca,
        lifetime_secs: lifetime.as_secs(),
        browser: config.browser.unwrap_or(true),
        scopes: config.scopes.unwrap_or_else(|| vec!["openid".to_owned(), "email".to_owned()]),
        grants: grants.collect(),
    })
}

fn to_wire(issuer: &Issuer) -> (String, Value) {
    let Issuer { name, url, audience, ca, lifetime_secs, browser, scopes, grants, client_secret, name_claim } =
        issuer;
    let expires = humantime::format_duration(Duration::from_secs(*lifetime_secs)).to_string();
    let mut config = json!({
        "issuer": url, "audience": audience, "ca": ca, "expires": expires, "browser": browser, "scopes": scopes,
        "grants": grants,
    });
    // The clients of 0.4.0 refuse unknown fields.
    for (field, value) in [("client_secret", json!(client_secret)), ("name_claim", json!(name_claim))] {
        if !value.is_null() {
            config[field] = value;
        }
    }
    (name.to_string(), config)
}
