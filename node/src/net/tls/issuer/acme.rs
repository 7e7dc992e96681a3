//! Orders a certificate with ACME (RFC 8555) and the challenge HTTP-01, to which every server responds. Also reads the
//! CA's renewal information (ARI, RFC 9773).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use capstan_model::{certificates::Config, machine::sha256, time::Timestamp};
use capstan_types::spin_cycle::UtcTime;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error as AcmeError,
    Identifier, Key, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject};
use tokio::sync::Mutex;

use super::{
    OrderError, RenewalWindow,
    transport::{Transport, TryLater, retry_after},
};
use crate::net::tls::http::expiry;

const POLLS: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
/// Let's Encrypt forgets an order after this time.
const ORDER_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3_600);
/// After so many further attempts, the order itself may be what fails.
const CONTINUATIONS: u32 = 3;

/// An ACME (RFC 8555) client, which orders the TLS certificates of the ingress.
#[derive(Default)]
pub(super) struct AcmeClient {
    /// Two registrations of one key at once could make two accounts.
    registering: Mutex<()>,
    /// By directory and host. CAs limit duplicates, so the next attempt continues such an order.
    interrupted: Mutex<BTreeMap<(String, String), OpenOrder>>,
}

struct OpenOrder {
    url: String,
    /// For the new certificate.
    key: KeyPair,
    begun: Instant,
    /// The attempts that have continued it.
    continued: u32,
}

impl AcmeClient {
    /// Orders a certificate for `host` with the account `key`, and returns the chain and its new key, in PEM.
    /// `replaces` is the present chain from this CA, or empty. An interrupted order is kept, and the next call
    /// continues it.
    pub(super) async fn order(
        &self,
        config: &Config,
        key: Vec<u8>,
        host: &str,
        replaces: &[u8],
    ) -> Result<String, OrderError> {
        let order_id = (config.acme_directory.clone(), host.to_owned());
        let mut open_order = self.interrupted.lock().await.remove(&order_id);
        let ordered =
            async { order(&self.account(config, key).await?, host, replaces, &mut open_order).await }.await;
        let was_interrupted = matches!(ordered, Err(AcmeError::Other(_) | AcmeError::Timeout(_)));
        if was_interrupted && let Some(open_order) = open_order {
            let mut interrupted = self.interrupted.lock().await;
            interrupted.retain(|_, other| other.begun.elapsed() < ORDER_LIFETIME);
            interrupted.insert(order_id, open_order);
        }
        ordered.map_err(|error| explain(error, &config.acme_directory))
    }

    /// Returns the ACME account of a key. The CA finds it by the key, or creates it. So nothing about it has to be
    /// stored.
    async fn account(&self, config: &Config, key: Vec<u8>) -> Result<Account, AcmeError> {
        let _registering = self.registering.lock().await;
        let contact = (!config.email.is_empty()).then(|| format!("mailto:{}", config.email));
        let transport = Transport::new(config, contact.clone().map(|contact| (contact, key.clone())));
        let key = PrivatePkcs8KeyDer::from(key);
        let key = (Key::from_pkcs8_der(key.clone_key())?, key.into());
        let builder = Account::builder_with_http(Box::new(transport));
        let (account, _) = builder.create_from_key(key, config.acme_directory.clone()).await?;
        // An existing account may have an earlier contact. Not every CA can change that.
        if let Some(contact) = contact
            && let Err(error) = account.update_contacts(&[&contact]).await
        {
            tracing::warn!(%error, "cannot update the contact of the ACME account");
        }
        Ok(account)
    }
}

/// Converts an ACME error to a message for users, with the wait that the CA has asked for, if any.
fn explain(error: AcmeError, directory: &str) -> OrderError {
    let retry_after = match &error {
        AcmeError::Other(cause) => {
            cause.downcast_ref::<TryLater>().and_then(|try_later| try_later.retry_after)
        }
        AcmeError::Timeout(Some(at)) => Some(at.saturating_duration_since(Instant::now())),
        _ => None,
    };
    let reason = match error {
        AcmeError::Api(problem) => {
            format!("the CA refuses: {}", problem.detail.or(problem.r#type).unwrap_or_default())
        }
        AcmeError::Json(error) => format!("{directory} does not respond with ACME: {error}"),
        error => format!("cannot order from {directory}: {error}"),
    };
    OrderError { reason, retry_after: retry_after.unwrap_or_default() }
}

/// Completes the `open` order if it is still usable. Otherwise begins a new order, stores it in `open`, and completes
/// that. Returns the chain and its key, in PEM.
async fn order(
    account: &Account,
    host: &str,
    replaces: &[u8],
    open: &mut Option<OpenOrder>,
) -> Result<String, AcmeError> {
    if let Some(OpenOrder { url, key, continued, .. }) =
        open.as_mut().filter(|open| open.continued < CONTINUATIONS)
    {
        *continued += 1;
        match account.order(url.clone()).await {
            Ok(mut order) => {
                if order.state().status != OrderStatus::Invalid {
                    return complete(order, host, key).await;
                }
            }
            // The CA refuses to continue the order, so begin a new one.
            Err(AcmeError::Api(_)) => {}
            Err(error) => return Err(error),
        }
    }

    let order = begin(account, host, replaces).await?;
    // `Order::finalize` would choose P-384, which makes each handshake several times slower.
    let new =
        OpenOrder { url: order.url().to_owned(), key: super::new_key(), begun: Instant::now(), continued: 0 };
    complete(order, host, &open.insert(new).key).await
}

/// Creates an order for `host`, as the replacement of the chain `replaces` if the CA accepts that, or else as a new
/// one.
async fn begin(account: &Account, host: &str, replaces: &[u8]) -> Result<Order, AcmeError> {
    let names = [Identifier::Dns(host.to_owned())];
    // Let's Encrypt exempts such a renewal from its limits. A CA may lack ARI, or know a replacement already.
    if let Some(old) = identifier(replaces) {
        match account.new_order(&NewOrder::new(&names).replaces(old)).await {
            Err(AcmeError::Other(cause)) if cause.is::<TryLater>() => return Err(AcmeError::Other(cause)),
            Err(_) => {}
            Ok(order) => return Ok(order),
        }
    }
    account.new_order(&NewOrder::new(&names)).await
}

/// Takes an order through the steps that it still lacks: the challenge, the CSR, and the download. Returns the chain
/// and `key`, in PEM.
async fn complete(mut order: Order, host: &str, key: &KeyPair) -> Result<String, AcmeError> {
    if order.state().status == OrderStatus::Pending {
        authorize(&mut order).await?;
    }
    if order.state().status == OrderStatus::Ready {
        let request = CertificateParams::new([host.to_owned()]).and_then(|mut params| {
            params.distinguished_name = DistinguishedName::new();
            params.serialize_request(key)
        });
        let request = request.map_err(|error| AcmeError::Other(error.into()))?;
        order.finalize_csr(request.der()).await?;
    }
    Ok(format!("{}\n{}", order.poll_certificate(&POLLS).await?, key.serialize_pem()))
}

/// Tells the CA to check each pending HTTP-01 challenge, and waits until the order is ready. The error has the problem
/// that the CA reports for the challenge.
async fn authorize(order: &mut Order) -> Result<(), AcmeError> {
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
    if order.poll_ready(&POLLS).await? == OrderStatus::Ready {
        return Ok(());
    }

    // The order has failed, and only its challenge tells why.
    let mut authorizations = order.authorizations();
    let first = authorizations.next().await.ok_or("the authorization")?;
    let mut authorization = first?;
    let problem =
        authorization.refresh().await?.challenges.iter().find_map(|challenge| challenge.error.clone());
    Err(problem.map_or(AcmeError::Str("the reason why the order is invalid"), AcmeError::Api))
}

/// Asks the CA when to renew a chain. `None` if it has no suggestion, or does not respond. Blocks.
pub(super) fn renewal_window(config: &Config, chain: &[u8]) -> Option<RenewalWindow> {
    let transport = Transport::new(config, None);
    let certificate = identifier(chain)?;
    let directory = transport.get(&config.acme_directory)?;
    let base = directory.body()["renewalInfo"].as_str()?.trim_end_matches('/');
    let response = transport.get(&format!("{base}/{certificate}"))?;
    let time = |name: &str| {
        let time = UtcTime::parse(response.body()["suggestedWindow"][name].as_str()?)?;
        Some(Timestamp(time.unix_nanos().max(0).try_into().ok()?))
    };
    Some(RenewalWindow {
        start: time("start")?,
        end: time("end")?,
        retry_after: retry_after(response.headers()),
    })
}

/// Returns the identifier under which the CA knows the first certificate of a PEM chain (RFC 9773, 4.1).
fn identifier(chain: &[u8]) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain).ok()?;
    let [key, serial] = expiry::identifier(&leaf)?;
    Some(CertificateIdentifier::new(key.into(), serial.into()).into_owned())
}

/// The JWK thumbprint of a P-256 key (RFC 7638). Servers need it before there is an account.
pub(super) fn thumbprint(key: &KeyPair) -> String {
    // The raw key has one byte for its format, followed by the two coordinates of 32 bytes each.
    let (x, y) = key.public_key_raw()[1..].split_at(32);
    let [x, y] = [x, y].map(|half| BASE64_URL_SAFE_NO_PAD.encode(half));
    BASE64_URL_SAFE_NO_PAD.encode(sha256::of(format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#)))
}
