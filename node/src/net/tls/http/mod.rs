//! HTTPS: the certificate that this node shows to clients.
//!
//! Each node has the key of the cluster's authority in its State, and signs its certificate itself. So a node
//! renews it without waiting for others, also after weeks without power. [`OwnCertificate`] reads one that
//! the operator provides instead.

pub(super) mod expiry;
pub(super) mod files;
mod names;

use std::{error::Error, sync::Arc, time::Duration};

use capstan_api::metrics::Metric;
use capstan_model::{
    cluster::members::{Authority, KeyHash},
    time::Timestamp,
};
use capstan_raft_store::{handle::ClusterHandle, ports::Clock};
use rcgen::KeyPair;
use rustls::{
    ServerConfig,
    crypto::ring::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer},
    server::ServerSessionMemoryCache,
};
use tokio::{sync::watch, time::interval};

pub use self::files::{CertificateError, OwnCertificate};
use super::{NodeKey, authority};
use crate::os::clock::SystemClock;

const EXPIRES: Metric = Metric::gauge(
    "capstan_certificate_expires_seconds",
    &[],
    "Unix time at which the certificate for callers, or another one in its chain, expires",
);
pub(crate) const METRICS: &[Metric] = &[EXPIRES];

/// Passes the newest certificate to the HTTP server.
pub type Configs = watch::Sender<Option<Arc<ServerConfig>>>;

/// The interval at which a node looks for a new authority or address.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const RENEWED_AFTER: Duration = Duration::from_secs(24 * 3_600);
/// Clients that return within hours save a handshake.
const SESSIONS_MAX: usize = 10_240;

/// The circumstances under which a certificate was signed.
#[derive(Debug)]
struct SigningInputs {
    authority: KeyHash,
    names: Vec<String>,
    /// By the wall clock, which may jump. A certificate from the future is signed again.
    at: Timestamp,
}

impl SigningInputs {
    /// Whether a certificate that was signed with these inputs can stay in use under the `newer` ones.
    fn covers(&self, newer: &Self) -> bool {
        let is_recent = self.at <= newer.at && newer.at.since(self.at) < RENEWED_AFTER;
        is_recent && self.authority == newer.authority && self.names == newer.names
    }
}

/// Signs a certificate for this node's `key` once the cluster has an authority. Signs another when the
/// authority or an address has changed, and daily. `names` are further host names of this node. Returns when
/// `configs` has no receiver any more.
pub async fn follow(cluster: ClusterHandle, key: Arc<NodeKey>, names: Vec<String>, configs: Configs) {
    let key = authority::key_pair(key.pkcs8()).expect("the key of a node is of the right kind");
    let sessions = ServerSessionMemoryCache::new(SESSIONS_MAX);
    let mut last_attempt: Option<SigningInputs> = None;
    let mut tick = interval(CHECK_EVERY);
    while !configs.is_closed() {
        tick.tick().await;
        let view = cluster.view();
        let Some(authority) = view.state().members.authority() else { continue };
        let names = names::of_node(view.state(), cluster.node_id(), &names);
        let inputs = SigningInputs { authority: authority.hash, names, at: SystemClock.wall() };
        if last_attempt.as_ref().is_some_and(|attempt| attempt.covers(&inputs)) {
            continue;
        }
        match signed_config(authority, &key, &inputs, &sessions) {
            Ok(prepared) => {
                tracing::debug!(names = inputs.names.join(", "), "signed a certificate for clients");
                prepared.publish(&configs);
            }
            Err(error) => tracing::error!(%error, "cannot sign a certificate for clients"),
        }
        // A failure counts too, so it is not retried and logged at every tick.
        last_attempt = Some(inputs);
    }
}

/// A certificate with its key, ready for clients.
pub(super) struct ServerCertificate {
    config: Arc<ServerConfig>,
    expires_at: Option<Timestamp>,
}

impl ServerCertificate {
    /// Serves this certificate to the clients that connect from now on, and updates the expiry metric.
    fn publish(self, configs: &Configs) {
        if let Some(expires_at) = self.expires_at {
            EXPIRES.as_gauge(&[]).set(expires_at.as_secs() as f64);
        }
        configs.send_replace(Some(self.config));
    }
}

fn signed_config(
    authority: &Authority,
    key: &KeyPair,
    inputs: &SigningInputs,
    sessions: &Arc<ServerSessionMemoryCache>,
) -> Result<ServerCertificate, Box<dyn Error + Send + Sync>> {
    let chain = authority::sign(authority, key, inputs.names.clone(), inputs.at)?;
    Ok(prepare(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into(), sessions)?)
}

/// Builds the server configuration for TLS 1.2 and 1.3 with this certificate chain. The cache `sessions` is shared
/// between configurations, so that clients can resume their sessions after the certificate is renewed.
fn prepare(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    sessions: &Arc<ServerSessionMemoryCache>,
) -> Result<ServerCertificate, rustls::Error> {
    // Clients refuse the chain as soon as one of its certificates has expired.
    let expires_at = chain.iter().filter_map(expiry::of).min();
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.session_storage = Arc::clone(sessions) as _;
    Ok(ServerCertificate { config: Arc::new(config), expires_at })
}

#[cfg(test)]
mod tests {
    use capstan_api::ports::Authorities;
    use rcgen::{CertificateParams, PKCS_ECDSA_P256_SHA256, date_time_ymd};
    use rustls::{ClientConfig, HandshakeKind, RootCertStore, pki_types::ServerName};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::net::tls::authority::RealAuthorities;

    fn inputs(authority: &Authority, names: &[&str], at: Timestamp) -> SigningInputs {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        SigningInputs { authority: authority.hash, names, at }
    }

    #[test]
    fn a_certificate_is_renewed_daily_and_after_a_change() {
        let now = SystemClock.wall();
        let authority = RealAuthorities.make(None, now);
        let signed = inputs(&authority, &["a"], now);
        let hour = Duration::from_secs(3_600);
        assert!(signed.covers(&inputs(&authority, &["a"], now.after(hour * 23))));
        assert!(!signed.covers(&inputs(&authority, &["a"], now.after(hour * 24))), "a day has passed");
        assert!(!signed.covers(&inputs(&authority, &["a"], now.before(hour))), "the clock was set back");
        assert!(!signed.covers(&inputs(&authority, &["a", "b"], now)), "there is another address");
        let next = RealAuthorities.make(Some(&authority), now);
        assert!(!signed.covers(&inputs(&next, &["a"], now)), "there is another authority");
    }

    fn client_of(authority: &Authority) -> ClientConfig {
        let mut trust = RootCertStore::empty();
        trust.add(CertificateDer::from(&authority.certificate[..])).unwrap();
        ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(trust)
            .with_no_client_auth()
    }

    #[tokio::test]
    async fn clients_may_offer_either_version_of_http_1() {
        let now = SystemClock.wall();
        let authority = RealAuthorities.make(None, now);
        let key = KeyPair::generate().unwrap();
        let sessions = ServerSessionMemoryCache::new(1);
        let server = signed_config(&authority, &key, &inputs(&authority, &["localhost"], now), &sessions);
        let server = TlsAcceptor::from(server.unwrap().config);
        for (offered, chosen) in [("http/1.0", "http/1.0"), ("h2 http/1.0 http/1.1", "http/1.1")] {
            let mut client = client_of(&authority);
            client.alpn_protocols = offered.split(' ').map(Vec::from).collect();
            let (ours, theirs) = duplex(64 * 1024);
            let name = ServerName::try_from("localhost").unwrap();
            let connected = TlsConnector::from(Arc::new(client)).connect(name, theirs);
            let (_, seen) = tokio::join!(server.accept(ours), connected);
            assert_eq!(seen.unwrap().get_ref().1.alpn_protocol(), Some(chosen.as_bytes()));
        }
    }

    #[test]
    fn a_chain_expires_with_its_earliest_certificate() {
        let key = KeyPair::generate().unwrap();
        let until = |year| -> CertificateDer<'static> {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 1, 1);
            params.self_signed(&key).unwrap().into()
        };
        let private = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let prepared =
            prepare([2040, 2030, 2050].map(until).into(), private, &ServerSessionMemoryCache::new(1));
        assert_eq!(prepared.unwrap().expires_at.unwrap(), expiry::of(&until(2030)).unwrap());
    }

    #[tokio::test]
    async fn clients_resume_their_sessions_after_a_renewal() {
        let now = SystemClock.wall();
        let authority = RealAuthorities.make(None, now);
        let client = TlsConnector::from(Arc::new(client_of(&authority)));
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let sessions = ServerSessionMemoryCache::new(SESSIONS_MAX);
        for expected in [HandshakeKind::Full, HandshakeKind::Resumed] {
            let inputs = inputs(&authority, &["localhost"], now);
            let server = signed_config(&authority, &key, &inputs, &sessions);
            let server = TlsAcceptor::from(server.unwrap().config);
            let (ours, theirs) = duplex(64 * 1024);
            let name = ServerName::try_from("localhost").unwrap();
            let (shown, seen) = tokio::join!(server.accept(ours), client.connect(name, theirs));
            let mut shown = shown.unwrap();
            let mut seen = seen.unwrap();
            // The client reads its tickets together with the first response.
            shown.write_all(b"x").await.unwrap();
            shown.flush().await.unwrap();
            assert_eq!(seen.read_u8().await.unwrap(), b'x');
            assert_eq!(seen.get_ref().1.handshake_kind(), Some(expected));
        }
    }
}
