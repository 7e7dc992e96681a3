//! The configuration of the ingress, and one certificate for each of its hosts.
//!
//! The leader gets each certificate from its [`CertificateOrigin`], and stores it with its key as a *managed* secret, which no
//! caller and no process can name. The rows here have only public facts
//! (`docs/design/adr/0059-the-leader-orders-certificates.md`).

pub mod choice;
mod config;
mod handle;
pub mod plan;

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub(crate) use self::handle::handle;
pub use self::{
    config::{Config, InvalidConfig},
    handle::{CertificateCommand, CertificateEvent, SealedValue},
};
use crate::{
    machine::{
        invariant::{Violation, require},
        maps::set_or_remove,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    secrets::{SecretName, Secrets},
    time::Timestamp,
};

pub const CERTIFICATES_MAX: usize = 2_000;
/// A host name follows, or `_.` and a domain for all hosts directly below it.
pub const OWN_PREFIX: &str = "ingress/own/";

/// Where a certificate comes from. A host gets a new one whenever this changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateOrigin {
    Acme { directory: String },
    Internal,
    Own { secret: SecretName, revision: u64, changed_at: Timestamp },
}

/// The public halves of the keys in [`keys_secret`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicKeys {
    /// The certificate of the internal CA, in PEM.
    pub ca: String,
    /// Of the ACME account key (RFC 7638).
    pub thumbprint: String,
}

/// The configuration and the public keys of the ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// `None` while the ingress is disabled.
    pub config: Option<Config>,
    pub keys: Option<PublicKeys>,
}

/// The certificate of a host, and the attempts to get one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    /// The certificate in [`host_secret`].
    pub issued: Option<IssuedCertificate>,
    pub attempts: Option<Attempts>,
}

/// The origin, expiry and renewal time of a host's TLS certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    pub source: CertificateOrigin,
    /// As the certificate says.
    pub expires_at: Timestamp,
    /// In log time; `None` for an own certificate.
    pub renew_at: Option<Timestamp>,
}

/// The attempts to get a TLS certificate from one source since the last success.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempts {
    pub source: CertificateOrigin,
    pub count: u32,
    /// Whether the last one has no result.
    pub is_open: bool,
    pub next_at: Timestamp,
    pub error: Option<String>,
}

/// The ingress configuration and the TLS certificates of its hosts, in the replicated state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Certificates {
    setup: Option<Arc<Setup>>,
    by_host: OrdMap<String, Arc<HostRecord>>,
}

/// Has the keys of the ACME account and of the internal CA.
pub fn keys_secret() -> SecretName {
    SecretName::managed("keys")
}

/// Has the chain of a host and then its key, in PEM.
pub fn host_secret(host: &str) -> SecretName {
    SecretName::managed(&format!("hosts/{host}"))
}

impl CertificateOrigin {
    pub fn is_acme(&self) -> bool {
        matches!(self, Self::Acme { .. })
    }

    pub fn is_user_supplied(&self) -> bool {
        matches!(self, Self::Own { .. })
    }
}

impl Certificates {
    /// `None` while the ingress is disabled.
    pub fn config(&self) -> Option<&Config> {
        self.setup.as_ref()?.config.as_ref()
    }

    pub fn keys(&self) -> Option<&PublicKeys> {
        self.setup.as_ref()?.keys.as_ref()
    }

    pub fn issued(&self, host: &str) -> Option<&IssuedCertificate> {
        self.by_host.get(host)?.issued.as_ref()
    }

    pub fn attempts(&self, host: &str, source: &CertificateOrigin) -> Option<&Attempts> {
        self.by_host.get(host)?.attempts.as_ref().filter(|attempts| attempts.source == *source)
    }

    pub fn has_room_for(&self, host: &str) -> bool {
        self.by_host.len() < CERTIFICATES_MAX || self.by_host.contains_key(host)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &HostRecord)> {
        self.by_host.iter().map(|(host, record)| (host.as_str(), &**record))
    }

    pub(crate) fn evolve(&mut self, event: &CertificateEvent, secrets: &mut Secrets, sink: &mut RowSink) {
        match event {
            CertificateEvent::Setup(setup) => {
                let old = self.setup.replace(setup.clone());
                sink.replace(&Key::new(Table::Ingress), old.as_ref(), Some(setup));
            }
            CertificateEvent::Host { host, new_value } => {
                let old = set_or_remove(&mut self.by_host, host.clone(), new_value.clone());
                sink.replace(&row_key(host), old.as_ref(), new_value.as_ref());
            }
            CertificateEvent::Secret(event) => secrets.evolve(event, sink),
        }
    }

    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        if table == Table::Ingress {
            self.setup = Some(rows::decode(key, value)?);
        } else {
            self.by_host.insert(parts.text()?, rows::decode(key, value)?);
        }
        parts.end()
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        sink.replace(&Key::new(Table::Ingress), None, self.setup.as_ref());
        for (host, record) in self.iter() {
            sink.replace(&row_key(host), None, Some(record));
        }
    }

    /// Compares the rows with the secrets of the ingress.
    pub(crate) fn check(&self, secrets: &Secrets) -> Result<(), Violation> {
        let issued = self.iter().filter(|(_, record)| record.issued.is_some());
        let wanted = issued.map(|(host, _)| host_secret(host)).chain(self.keys().map(|_| keys_secret()));
        let stored = || secrets.iter().map(|(name, _)| name.clone()).filter(SecretName::is_of_ingress);
        require(wanted.eq(stored()), "each certificate has its secret", || {
            format!("{:?}", Vec::from_iter(stored()))
        })
    }
}

fn row_key(host: &str) -> Key {
    Key::new(Table::Certificate).text(host)
}
