//! The configuration and the certificates of the ingress, and the responses to ACME's challenges.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    auth::projects::ObjectKind,
    certificates::{CertificateCommand, Config, OWN_PREFIX, plan},
    ingress::routes,
    machine::{command::Command, state::State, versions::V5},
    secrets::{KeyId, SecretName},
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::{IngressConfig, member_names};
use http::{StatusCode, Uri};
use serde_json::{Map, Value};
use tokio::time::timeout;
use tokio_rustls::rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};

use super::secrets;
use crate::{
    context::{Context, VisibleObjects, auth, ports::KeyError, read},
    http::{
        error::{ApiError, InputError},
        json_body,
        quote::quoted,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::certificates::{ServedCertificates, host_certificates},
};

/// The leader generates the internal CA within a second of the first configuration.
const CA_WAIT_MAX: Duration = Duration::from_secs(3);

pub(crate) async fn config(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let config = view.state().certificates.config().cloned().map(IngressConfig::from);
    Ok(at_index(response::json(StatusCode::OK, &config), view.index()))
}

pub(crate) async fn enable(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let config = read_config(body)?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    check_ui_host(view.state(), &config.ui_host)?;
    let config = Some(config);
    // The leader needs a key to store certificates.
    if view.state().allows(V5) {
        secrets::usable_key(api, head, view.state()).await?;
    }
    let lost_keys = lost_keys(api, view.state()).await;
    commit(api, head, CertificateCommand::Configure { config, lost_keys }, body).await
}

pub(crate) async fn disable(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let lost_keys = lost_keys(api, view.state()).await;
    commit(api, head, CertificateCommand::Configure { config: None, lost_keys }, b"").await
}

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let mut list = host_certificates(view.state());
    list.retain(|certificate| visible.has(ObjectKind::HostName, &certificate.host));
    // If this server cannot decrypt the certificates, the list has only what the state stores in the clear.
    if let Ok(served) = ServedCertificates::read(api, view.state()).await {
        for certificate in &mut list {
            served.describe(certificate);
        }
    }
    // Do not reveal the name of a host that the caller may not see.
    for certificate in &mut list {
        certificate.shared_with.take_if(|other| !visible.has(ObjectKind::HostName, other));
    }
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

pub(crate) async fn retry(api: &Context, head: &RequestHead<'_>, host: &str) -> Result<Response, ApiError> {
    let host = decode_segment(host)?.to_ascii_lowercase();
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    if !plan::hosts(view.state()).contains(&host) {
        return Err(InputError::NoSuchHost { host }.into());
    }
    commit(api, head, CertificateCommand::Retry { host }, b"").await
}

/// Responds with the certificate of the internal CA. If the ingress is configured, waits briefly for the leader to
/// generate it.
pub(crate) async fn ca(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let cluster = &api.parts.cluster;
    if read::view(cluster, head).await?.state().certificates.config().is_some() {
        _ = timeout(CA_WAIT_MAX, read::until(cluster, |state| state.certificates.keys().is_some())).await;
    }
    let view = cluster.view();
    let keys = view.state().certificates.keys().ok_or(InputError::NoInternalCa)?;
    Ok(at_index(response::json(StatusCode::OK, &keys.ca), view.index()))
}

/// Responds to an ACME HTTP-01 challenge (RFC 8555, 8.3). It does not check that the token belongs to an order, because
/// the response is useless without the account key.
pub(crate) fn challenge(api: &Context, token: &str) -> Result<Response, ApiError> {
    let view = api.parts.cluster.view();
    let certificates = &view.state().certificates;
    let is_base64url = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    if !is_base64url || certificates.config().is_none() {
        return Err(InputError::NoSuchChallenge.into());
    }
    let keys = certificates.keys().ok_or(InputError::NoSuchChallenge)?;
    Ok(response::with_body(StatusCode::OK, response::TEXT, format!("{token}.{}", keys.thumbprint)))
}

/// Refuses an operator's certificate that the leader would refuse. Without the ingress it is a secret like any other.
pub(super) async fn check_user_certificate(
    api: &Context,
    state: &State,
    name: &SecretName,
    pem: &[u8],
) -> Result<(), InputError> {
    if state.certificates.config().is_none() {
        return Ok(());
    }
    let Some(host) = name.as_str().strip_prefix(OWN_PREFIX) else { return Ok(()) };
    let previous_pem = api.parts.secret_keys.decrypt(state, name).await.unwrap_or_default();
    let checked = api.parts.authorities.check_own(name, host, [pem, &previous_pem], api.parts.clock.wall());
    checked.map_err(|error| InputError::Body { reason: error.to_string() })
}

/// Refuses a host for the web UI if an LRP has a route for it, or if the cluster does not require tokens. An empty
/// host needs no tokens.
fn check_ui_host(state: &State, host: &str) -> Result<(), InputError> {
    let conflict =
        routes::all(&state.lrps).find(|(_, route)| route.as_ref().is_ok_and(|it| *it.site.host == *host));
    let reason = match conflict {
        Some((lrp, _)) => format!("ui_host: {host} leads to the LRP {}: choose another host", lrp.guid),
        None if !host.is_empty() && !state.auth.policy().required => {
            "ui_host needs a cluster that requires tokens: run capstan auth require first".to_owned()
        }
        None => return Ok(()),
    };
    Err(InputError::Body { reason })
}

/// Parses the ingress configuration, and checks its field names, its ACME directory and the CA of that directory.
fn read_config(body: &[u8]) -> Result<Config, InputError> {
    let refused = |reason: String| InputError::Body { reason };
    // The type ignores unknown fields, because clients read it too.
    let fields = json_body::read::<Map<String, Value>>(body)?;
    let known = member_names::<IngressConfig>();
    if let Some(field) = fields.keys().find(|field| !known.contains(&field.as_str())) {
        return Err(refused(format!("unknown field {}: use {}", quoted(field), known.join(", "))));
    }

    let given: IngressConfig = json_body::read(body)?;
    let url = &given.acme_directory;
    let ca = &given.acme_ca;
    if url.len() > 1_024 || !url.parse::<Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https")) {
        return Err(refused(format!("acme_directory: {} is not a URL with https://", quoted(url))));
    }

    let roots: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(ca.as_bytes()).collect();
    let (usable_count, _ignored_count) =
        RootCertStore::empty().add_parsable_certificates(roots.unwrap_or_default());
    if (usable_count == 0 && !ca.is_empty()) || ca.contains("PRIVATE KEY") {
        return Err(refused("acme_ca must have certificates in PEM, and no key".to_owned()));
    }
    Config::try_from(given).map_err(|error| refused(error.to_string()))
}

/// Returns the keys that encrypt secrets of the ingress, but that no member has. This happens after the restore of a
/// backup without keys.
async fn lost_keys(api: &Context, state: &State) -> Vec<KeyId> {
    let used: BTreeSet<KeyId> =
        state.secrets.iter().filter(|(name, _)| name.is_of_ingress()).map(|(_, secret)| secret.key).collect();
    let mut lost = Vec::new();
    for key in used {
        if matches!(api.parts.secret_keys.get(key).await, Err(KeyError::Lost(_))) {
            lost.push(key);
        }
    }
    lost
}

async fn commit(
    api: &Context,
    head: &RequestHead<'_>,
    command: CertificateCommand,
    body: &[u8],
) -> Result<Response, ApiError> {
    let index = api.commit(Command::Certificates(Box::new(command)), auth::options(head, body)?).await?;
    Ok(at_index(response::empty(StatusCode::NO_CONTENT), index))
}
