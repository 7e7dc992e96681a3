//! The HTTPS of the ACME client. It also does what instant-acme lacks: it reads `Retry-After` of a refusal, and adds a
//! contact to the registration of an existing key.

use std::{
    error::Error,
    sync::Arc,
    time::{Duration, SystemTime},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use capstan_container::http_client;
use capstan_model::certificates::Config;
use futures::future::BoxFuture;
use instant_acme::{BodyWrapper, BytesResponse, Error as AcmeError, HttpClient};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use ureq::{
    Agent,
    http::{HeaderMap, Method, Request, Response, StatusCode, Uri, header::RETRY_AFTER},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// instant-acme panics on a huge wait, which would stop the node.
const WAIT_LONGEST: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The response of a CA that is busy, or limits its rate. The order stays valid.
#[derive(Debug, thiserror::Error)]
#[error("it responds with status {status}: {detail}")]
pub(super) struct TryLater {
    status: StatusCode,
    detail: String,
    pub(super) retry_after: Option<Duration>,
}

/// The HTTPS client through which the ACME client reaches a certificate authority.
#[derive(Clone)]
pub(super) struct Transport {
    agent: Agent,
    /// The contact, and the key of the account in PKCS#8.
    registration: Option<Arc<(String, Vec<u8>)>>,
}

impl Transport {
    /// Creates the HTTPS client for the configured CA. `registration` has the contact to add when an account is
    /// registered, and the account's key in PKCS#8.
    pub(super) fn new(config: &Config, registration: Option<(String, Vec<u8>)>) -> Self {
        let agent =
            http_client::trusting(&config.acme_ca).timeout_global(Some(CALL_TIMEOUT)).https_only(true);
        Self { agent: Agent::new_with_config(agent.build()), registration: registration.map(Arc::new) }
    }

    /// Reads a JSON document that needs no account. Blocks.
    pub(super) fn get(&self, url: &str) -> Option<Response<Value>> {
        let (parts, body) = self.call(Request::get(url).body(Vec::new()).ok()?).ok()?.into_parts();
        Some(Response::from_parts(parts, serde_json::from_slice(&body).ok()?))
    }

    /// Sends an HTTP request to the CA, and makes the response safe for instant-acme. Status 429 and 5xx become
    /// [`TryLater`]. Blocks.
    fn call(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, Box<dyn Error + Send + Sync>> {
        let response = match *request.method() {
            Method::POST => self.agent.run(request.map(|body| self.with_contact(&body).unwrap_or(body))),
            _ => self.agent.run(request.map(drop)),
        };
        let (mut parts, mut body) = response?.into_parts();
        let body = body.read_to_vec()?;

        let status = parts.status;
        let retry_after = retry_after(&parts.headers);
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
            let detail = problem["detail"].as_str().unwrap_or("no reason given").to_owned();
            return Err(TryLater { status, detail, retry_after }.into());
        }

        // Pass on only the bounded wait, because instant-acme panics on a huge one.
        parts.headers.remove(RETRY_AFTER);
        if let Some(wait) = retry_after {
            parts.headers.insert(RETRY_AFTER, wait.as_secs().max(1).into());
        }

        let is_pem = body.trim_ascii_start().starts_with(b"-----");
        if !body.is_empty() && !is_pem {
            let fields: serde_json::Map<String, Value> = serde_json::from_slice(&body)
                .map_err(|_| format!("it responds with status {status}, and not with ACME"))?;
            // instant-acme panics on a malformed URL for nonces.
            if let Some(url) = fields.get("newNonce").and_then(Value::as_str) {
                url.parse::<Uri>()?;
            }
        }
        Ok(Response::from_parts(parts, body))
    }

    /// Signs a registration again, with the contact, which some CAs demand. `None` for any other JWS.
    fn with_contact(&self, body: &[u8]) -> Option<Vec<u8>> {
        let (contact, key) = self.registration.as_deref()?;
        let random = SystemRandom::new();
        let jws: Value = serde_json::from_slice(body).ok()?;
        let payload = BASE64_URL_SAFE_NO_PAD.decode(jws["payload"].as_str()?).ok()?;
        let mut payload: serde_json::Map<String, Value> = serde_json::from_slice(&payload).ok()?;
        let is_registration = payload.contains_key("termsOfServiceAgreed");
        if !is_registration {
            return None;
        }

        payload.insert("contact".to_owned(), json!([contact]));
        let protected = jws["protected"].as_str()?;
        let payload = BASE64_URL_SAFE_NO_PAD.encode(json!(payload).to_string());
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key, &random).ok()?;
        let signature = key.sign(&random, format!("{protected}.{payload}").as_bytes()).ok()?;
        let signature = BASE64_URL_SAFE_NO_PAD.encode(signature);
        Some(json!({ "protected": protected, "payload": payload, "signature": signature }).to_string().into())
    }
}

/// The wait in the header `Retry-After`, which has seconds or a date.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let wait = match value.parse::<u64>() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok()?,
    };
    Some(wait.min(WAIT_LONGEST))
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, AcmeError>> {
        let transport = self.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            // Only the body of a response can be read without the trait `Body`.
            let body = BytesResponse::from(Response::new(body)).body.into_bytes().await;
            let request = Request::from_parts(parts, body.map_err(AcmeError::Other)?.to_vec());
            let called = spawn_blocking(move || transport.call(request)).await;
            let response =
                called.map_err(|error| AcmeError::Other(error.into()))?.map_err(AcmeError::Other)?;
            let (parts, body) = response.into_parts();
            Ok(BytesResponse { parts, body: Box::new(Bytes::from(body)) })
        })
    }
}
