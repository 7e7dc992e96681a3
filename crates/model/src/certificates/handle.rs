//! The commands about certificates, and the decisions on them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Attempts, CertificateOrigin, Config, HostRecord, IssuedCertificate, PublicKeys, Setup, host_secret,
    keys_secret,
    plan::{self, back_off},
};
use crate::{
    machine::{encoding::added, rejection::Rejection, state::State, versions},
    secrets::{Key, KeyId, Secret, SecretName, SecretsEvent, check_sealed},
    time::Timestamp,
};

/// Only apply replaces a managed secret, so it needs no other revision.
const REVISION: u64 = 1;

/// A command about certificates. Users propose the first two, and the leader the others. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateCommand {
    /// `None` disables the ingress. Drops what was encrypted with `lost_keys`, so that the leader replaces it.
    Configure { config: Option<Config>, lost_keys: Vec<KeyId> },
    /// Ends the back-off of a host.
    Retry { host: String },
    /// Changes nothing if there are keys.
    SetKeys { public: PublicKeys, private: SealedValue },
    /// Precedes each attempt. Refused unless one is due.
    Begin { host: String, source: CertificateOrigin },
    Fail {
        host: String,
        source: CertificateOrigin,
        error: String,
        /// The wait that the CA asks for. Since version 6.
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        retry_after: Duration,
    },
    /// `lifetime` counts from now, so that a wrong log time causes no early renewals.
    Store {
        host: String,
        source: CertificateOrigin,
        expires_at: Timestamp,
        lifetime: Duration,
        pem: SealedValue,
    },
    /// See [`plan::unused`].
    Forget { hosts: Vec<String> },
    /// Moves the renewal of the certificate with this expiry, as the CA suggests. Since version 6.
    Reschedule { host: String, expires_at: Timestamp, wait: Duration },
}

/// The value of a managed secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedValue {
    key: KeyId,
    sealed: Bytes,
}

/// A change of the ingress configuration, or of a host's TLS certificate.
#[derive(Debug, Clone, PartialEq)]
pub enum CertificateEvent {
    Setup(Arc<Setup>),
    Host {
        host: String,
        new_value: Option<Arc<HostRecord>>,
    },
    /// Of a managed secret, so it is not public.
    Secret(SecretsEvent),
}

impl SealedValue {
    pub fn new(key: &Key, name: &SecretName, value: &[u8], random: u128) -> Self {
        let nonce = *random.to_be_bytes().first_chunk().expect("a nonce has 12 bytes");
        Self { key: key.id(), sealed: key.seal(name, REVISION, value, nonce) }
    }

    fn put(&self, state: &State, at: Timestamp, name: SecretName) -> Result<CertificateEvent, Rejection> {
        check_sealed(&state.secrets, &name, self.key, &self.sealed)?;
        let secret =
            Secret { revision: REVISION, key: self.key, sealed: self.sealed.clone(), changed_at: at };
        Ok(CertificateEvent::Secret(SecretsEvent::Put { name, secret: Arc::new(secret) }))
    }
}

/// Checks a command about certificates, and returns its events. A command that is out of date changes nothing, except
/// that `Begin` is refused.
pub(crate) fn handle(
    state: &State,
    at: Timestamp,
    command: &CertificateCommand,
) -> Result<Vec<CertificateEvent>, Rejection> {
    let certificates = &state.certificates;
    let is_current_source =
        |host: &str, source: &CertificateOrigin| plan::source(state, host).as_ref() == Some(source);
    Ok(match command {
        CertificateCommand::Configure { config, lost_keys } => configure(state, config.as_ref(), lost_keys),
        CertificateCommand::Retry { host } if certificates.by_host.contains_key(host) => {
            vec![with_attempts(state, host, None)]
        }
        CertificateCommand::Retry { .. } => vec![],
        CertificateCommand::SetKeys { .. } if certificates.keys().is_some() => vec![],
        CertificateCommand::SetKeys { public, private } => {
            vec![private.put(state, at, keys_secret())?, setup_event(certificates.config(), Some(public))]
        }
        CertificateCommand::Begin { host, source } => {
            let is_due = plan::next_attempt(state, host, source).is_some_and(|due_at| due_at <= at);
            if !is_current_source(host, source) || !is_due {
                return Err(Rejection::SecretsChanged);
            }
            let before = certificates.attempts(host, source);
            let count = before.map_or(1, |before| before.count.saturating_add(1));
            // `next_at` applies if this attempt is interrupted, such as by a change of leader. The wait is short,
            // unless the previous attempt was interrupted too.
            let was_interrupted = before.is_some_and(|before| before.is_open);
            sometimes!("an interrupted order is repeated", was_interrupted);
            let wait = if was_interrupted { back_off(count) } else { back_off(1) };
            let retry_after = Duration::ZERO;
            let next_at = plan::retry_at(state, host, at, wait, retry_after);
            let error = before.and_then(|before| before.error.clone());
            let attempts = Attempts { source: source.clone(), count, is_open: true, next_at, error };
            vec![with_attempts(state, host, Some(attempts))]
        }
        CertificateCommand::Fail { host, .. }
            if crate::mutant!("failed-renewal-drops-certificate") && certificates.issued(host).is_some() =>
        {
            forget(state, host)
        }
        CertificateCommand::Fail { host, source, error, retry_after } => {
            let Some(before) = certificates.attempts(host, source) else { return Ok(vec![]) };
            let next_at = plan::retry_at(state, host, at, back_off(before.count), *retry_after);
            let error = Some(error.clone());
            let attempts = Attempts { is_open: false, next_at, error, ..before.clone() };
            vec![with_attempts(state, host, Some(attempts))]
        }
        CertificateCommand::Store { host, source, expires_at, lifetime, pem } => {
            if !is_current_source(host, source) || !certificates.by_host.contains_key(host) {
                return Ok(vec![]);
            }
            sometimes!(
                "a certificate is renewed",
                certificates.issued(host).is_some_and(|old| old.source == *source)
            );
            // Renew after two thirds of the lifetime. The user renews an own certificate.
            let renew_after = (*lifetime / 3 * 2).max(back_off(1));
            let renew_at = if source.is_user_supplied() { None } else { Some(at.after(renew_after)) };
            let issued =
                Some(IssuedCertificate { source: source.clone(), expires_at: *expires_at, renew_at });
            let new_value = Some(Arc::new(HostRecord { issued, attempts: None }));
            vec![
                pem.put(state, at, host_secret(host))?,
                CertificateEvent::Host { host: host.clone(), new_value },
            ]
        }
        CertificateCommand::Forget { hosts } => {
            // A host may have got a route again since the leader chose it.
            let routed = if state.allows(versions::V6) { plan::hosts(state) } else { BTreeSet::new() };
            hosts.iter().filter(|host| !routed.contains(*host)).flat_map(|host| forget(state, host)).collect()
        }
        CertificateCommand::Reschedule { host, expires_at, wait } => {
            let is_targeted =
                |issued: &&IssuedCertificate| issued.expires_at == *expires_at && issued.source.is_acme();
            let Some(issued) = certificates.issued(host).filter(is_targeted) else { return Ok(vec![]) };
            sometimes!("the CA moves a renewal");
            let issued = Some(IssuedCertificate { renew_at: Some(at.after(*wait)), ..issued.clone() });
            let new_value = Some(Arc::new(HostRecord { issued, ..(*certificates.by_host[host]).clone() }));
            vec![CertificateEvent::Host { host: host.clone(), new_value }]
        }
    })
}

/// Stores the configuration, and drops the keys and certificates that are lost. A change ends all back-offs.
fn configure(state: &State, config: Option<&Config>, lost_keys: &[KeyId]) -> Vec<CertificateEvent> {
    let certificates = &state.certificates;
    let is_lost =
        |name: SecretName| state.secrets.stored(&name).is_some_and(|secret| lost_keys.contains(&secret.key));
    let is_ca_lost = is_lost(keys_secret());
    let mut events = if is_ca_lost {
        vec![setup_event(config, None), delete(keys_secret())]
    } else {
        vec![setup_event(config, certificates.keys())]
    };
    for (host, record) in certificates.iter() {
        let is_signed_by_internal_ca =
            record.issued.as_ref().is_some_and(|issued| issued.source == CertificateOrigin::Internal);
        if is_lost(host_secret(host)) || (is_ca_lost && is_signed_by_internal_ca) {
            events.extend(forget(state, host));
        } else if record.attempts.is_some() && (is_ca_lost || config != certificates.config()) {
            events.push(with_attempts(state, host, None));
        }
    }
    events
}

fn setup_event(config: Option<&Config>, keys: Option<&PublicKeys>) -> CertificateEvent {
    CertificateEvent::Setup(Arc::new(Setup { config: config.cloned(), keys: keys.cloned() }))
}

fn with_attempts(state: &State, host: &str, attempts: Option<Attempts>) -> CertificateEvent {
    let record = HostRecord { issued: state.certificates.issued(host).cloned(), attempts };
    CertificateEvent::Host { host: host.to_owned(), new_value: Some(Arc::new(record)) }
}

fn forget(state: &State, host: &str) -> Vec<CertificateEvent> {
    let mut events = Vec::new();
    if state.certificates.issued(host).is_some() {
        events.push(delete(host_secret(host)));
    }
    events.push(CertificateEvent::Host { host: host.to_owned(), new_value: None });
    events
}

fn delete(name: SecretName) -> CertificateEvent {
    CertificateEvent::Secret(SecretsEvent::Deleted { name })
}
