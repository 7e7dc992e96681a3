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
use capstan_raft_store::handle::Committed;
use capstan_types::cluster::{IssuerConfig, Issuers};
use http::StatusCode;
use serde_json::{Value, json};

use crate::{
    context::{Context, auth, read},
    http::{
        error::{ApiError, InputError},
        json_body,
        request::Head,
        response::{self, Response, at_index},
    },
};

pub(crate) async fn get(api: &Context, head: &Head<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let issuers: Value = view.state().auth.policy().issuers.iter().map(to_wire).collect();
    Ok(at_index(response::json(StatusCode::OK, &issuers), view.index()))
}

/// Responds with warnings about roles.
pub(crate) async fn set(api: &Context, head: &Head<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let issuers: Vec<Issuer> =
        json_body::read::<Issuers>(body)?.into_iter().map(from_wire).collect::<Result<_, _>>()?;
    let command = Command::Auth(AuthCommand::SetIssuers(issuers.clone()));
    let options = auth::options(head, body)?;
    let Committed { reply, index } = api.parts.cluster.propose(command, options).await?;
    reply?;
    let (view, mut warnings) = (api.parts.cluster.view(), Vec::new());
    for issuer in &issuers {
        for (at, grant) in issuer.grants.iter().enumerate() {
            let found = role_warnings(view.state().auth.policy(), &grant.roles);
            warnings.extend(found.iter().map(|warning| format!("{}.grants[{at}]: {warning}", issuer.name)));
        }
    }
    Ok(at_index(response::json(StatusCode::OK, &warnings), index))
}

fn from_wire((name, config): (String, IssuerConfig)) -> Result<Issuer, InputError> {
    let lifetime = humantime::parse_duration(config.expires.as_deref().unwrap_or("8h")).map_err(|_| {
        InputError::Body { reason: format!("{name}.expires: it must be a duration such as 30m") }
    })?;
    let grants = config
        .grants
        .into_iter()
        .map(|grant| Grant { claims: grant.claims, roles: grant.roles.into_iter().map(Arc::from).collect() });
    Ok(Issuer {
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
    let Issuer { name, url, audience, ca, lifetime_secs, browser, scopes, grants } = issuer;
    let expires = humantime::format_duration(Duration::from_secs(*lifetime_secs)).to_string();
    let config = json!({
        "issuer": url, "audience": audience, "ca": ca, "expires": expires, "browser": browser, "scopes": scopes,
        "grants": grants,
    });
    (name.to_string(), config)
}
