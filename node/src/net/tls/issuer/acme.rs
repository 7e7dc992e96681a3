//! Orders a certificate with ACME (RFC 8555) and the challenge HTTP-01, to which every server responds.

use std::{error::Error, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use capstan_model::{certificates::Config, machine::sha256};
use futures::future::BoxFuture;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeStatus, ChallengeType,
    Error as AcmeError, HttpClient, Identifier, Key, NewOrder, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject};
use serde_json::Value;
use tokio::{sync::Mutex, task::spawn_blocking};
use ureq::{
    Agent,
    http::{Method, Request, Uri, header::RETRY_AFTER},
    tls::{Certificate, RootCerts, TlsConfig},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const POLLS: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

#[derive(Default)]
pub(super) struct AcmeClient {
    /// Two registrations of one key at once could make two accounts.
    registering: Mutex<()>,
}

impl AcmeClient {
    /// Returns the chain and its new key, in PEM.
    pub(super) async fn order(&self, config: &Config, key: Vec<u8>, host: &str) -> Result<String, String> {
        let ordered = async { order(&self.account(config, key.into()).await?, host).await };
        ordered.await.map_err(|error| match error {
            AcmeError::Api(problem) => {
                format!("the CA refuses: {}", problem.detail.or(problem.r#type).unwrap_or_default())
            }
            AcmeError::Json(error) => {
                format!("{} does not respond with ACME: {error}", config.acme_directory)
            }
            error => format!("cannot order from {}: {error}", config.acme_directory),
        })
    }

    /// The CA finds the account by its key, or creates it. So nothing about it has to be stored.
    async fn account(&self, config: &Config, key: PrivatePkcs8KeyDer<'static>) -> Result<Account, AcmeError> {
        let _registering = self.registering.lock().await;
        let key = (Key::from_pkcs8_der(key.clone_key())?, key.into());
        let builder = Account::builder_with_http(Box::new(Https::trusting(&config.acme_ca)));
        let (account, _) = builder.create_from_key(key, config.acme_directory.clone()).await?;
        if !config.email.is_empty() {
            account.update_contacts(&[format!("mailto:{}", config.email).as_str()]).await?;
        }
        Ok(account)
    }
}

async fn order(account: &Account, host: &str) -> Result<String, AcmeError> {
    let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(host.to_owned())])).await?;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        // The CA may continue the order of an earlier leader.
        if authorization.status == AuthorizationStatus::Pending {
            let mut challenge =
                authorization.challenge(ChallengeType::Http01).ok_or("the challenge http-01")?;
            if matches!(challenge.status, ChallengeStatus::Pending) {
                challenge.set_ready().await?;
            }
        }
    }
    if order.poll_ready(&POLLS).await? != OrderStatus::Ready {
        // Only the challenge has the reason.
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.ok_or("the authorization")??;
        let problem = authorization.refresh().await?.challenges.iter().find_map(|tried| tried.error.clone());
        return Err(problem.map_or(AcmeError::Str("the reason why the order is invalid"), AcmeError::Api));
    }
    // `Order::finalize` would choose P-384, which makes each handshake several times slower.
    let key = super::new_key();
    let request = CertificateParams::new([host.to_owned()]).and_then(|mut params| {
        params.distinguished_name = DistinguishedName::new();
        params.serialize_request(&key)
    });
    let request = request.map_err(|error| AcmeError::Other(error.into()))?;
    order.finalize_csr(request.der()).await?;
    Ok(format!("{}\n{}", order.poll_certificate(&POLLS).await?, key.serialize_pem()))
}

/// Of a P-256 key (RFC 7638). Servers need it before there is an account.
pub(super) fn thumbprint(key: &KeyPair) -> String {
    let (x, y) = key.public_key_raw()[1..].split_at(32);
    let [x, y] = [x, y].map(|half| BASE64_URL_SAFE_NO_PAD.encode(half));
    BASE64_URL_SAFE_NO_PAD.encode(sha256::of(format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#)))
}

/// Trusts the CAs in `pem`, or those of this machine if it is empty.
pub(crate) fn trusting(pem: &str) -> TlsConfig {
    let roots = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    let roots: Vec<_> = roots.map(|root| Certificate::from_der(&root).to_owned()).collect();
    let roots = if pem.is_empty() { RootCerts::PlatformVerifier } else { RootCerts::new_with_certs(&roots) };
    TlsConfig::builder().root_certs(roots).build()
}

struct Https(Agent);

impl Https {
    fn trusting(pem: &str) -> Self {
        let config = Agent::config_builder()
            .timeout_global(Some(CALL_TIMEOUT))
            .https_only(true)
            .http_status_as_error(false)
            .tls_config(trusting(pem));
        Self(Agent::new_with_config(config.build()))
    }
}

impl HttpClient for Https {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, AcmeError>> {
        let agent = self.0.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            // Only the body of a response can be read without the trait `Body`.
            let body = BytesResponse::from(ureq::http::Response::new(body)).body.into_bytes().await;
            let request = Request::from_parts(parts, body.map_err(AcmeError::Other)?.to_vec());
            let called = spawn_blocking(move || call(&agent, request)).await;
            called.map_err(|error| AcmeError::Other(error.into()))?.map_err(AcmeError::Other)
        })
    }
}

fn call(agent: &Agent, request: Request<Vec<u8>>) -> Result<BytesResponse, Box<dyn Error + Send + Sync>> {
    let response =
        if request.method() == Method::POST { agent.run(request) } else { agent.run(request.map(drop)) };
    let (mut parts, mut body) = response?.into_parts();
    let body = body.read_to_vec()?;
    // instant-acme panics on a huge wait and on a malformed URL for nonces, which would stop the node.
    parts.headers.remove(RETRY_AFTER);
    if !body.is_empty() && !body.trim_ascii_start().starts_with(b"-----") {
        let fields: serde_json::Map<String, Value> = serde_json::from_slice(&body)
            .map_err(|_| format!("it responds with status {}, and not with ACME", parts.status))?;
        fields.get("newNonce").and_then(Value::as_str).map(str::parse::<Uri>).transpose()?;
    }
    Ok(BytesResponse { parts, body: Box::new(Bytes::from(body)) })
}
