//! A certificate of the operator, in place of the one that the cluster signs.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_client::{cluster::CertificateStatus, spin_cycle::UtcTime};
use capstan_model::time::Timestamp;
use capstan_raft_store::ports::Clock;
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::ServerSessionMemoryCache,
};
use tokio::{task::spawn_blocking, time::interval};

use super::{Configs, SESSIONS_MAX, ServerCertificate, prepare};
use crate::{
    config::{Config, unreadable::cannot_read},
    os::clock::SystemClock,
};

const READ_EVERY: Duration = Duration::from_secs(60);

/// The files of `http.certificate` and `http.key`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct OwnCertificate {
    certificate: Arc<Path>,
    key: Arc<Path>,
    health: Arc<Mutex<CertificateHealth>>,
}

#[derive(Debug, Default)]
struct CertificateHealth {
    /// The end of the certificate in use.
    expires_at: Option<Timestamp>,
    /// The reason why the newest files are not in use.
    problem: Option<String>,
}

/// The content of both files.
#[derive(Debug, PartialEq, Eq)]
struct Pair {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

/// Why a TLS certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("{0}")]
    Unusable(String),
    #[error("a certificate in {0} expired at {1}: replace it")]
    FileExpired(PathBuf, UtcTime),
    #[error("a certificate in {0} expired at {1}")]
    Expired(String, UtcTime),
}

impl OwnCertificate {
    /// The certificate for callers that the configuration names.
    pub fn of(config: &Config) -> Option<Self> {
        let http = &config.settings.http;
        Some(Self::new(http.certificate.clone()?, http.key.clone()?))
    }

    fn new(certificate: PathBuf, key: PathBuf) -> Self {
        Self { certificate: certificate.into(), key: key.into(), health: Arc::default() }
    }

    /// Reads the files every minute, and uses them when they have changed. Returns when `configs` has no
    /// receiver any more.
    pub async fn follow(self, configs: Configs) {
        let sessions = ServerSessionMemoryCache::new(SESSIONS_MAX);
        let mut last_read = None;
        let mut tick = interval(READ_EVERY);
        while !configs.is_closed() {
            tick.tick().await;
            self.renew(&mut last_read, &sessions, &configs).await;
        }
    }

    /// Reads the files once, for `capstan server --check`.
    ///
    /// # Errors
    /// The node cannot use them, or clients would refuse them because they have expired.
    pub fn check(&self) -> Result<(), CertificateError> {
        let prepared = self.prepare(&self.read()?, &ServerSessionMemoryCache::new(1))?;
        let Some(end) = prepared.expires_at.filter(|end| *end < SystemClock.wall()) else { return Ok(()) };
        Err(CertificateError::FileExpired(self.certificate.to_path_buf(), UtcTime::from_unix_nanos(end.0)))
    }

    /// The problem for an operator, if the newest files are not in use.
    pub fn alarm(&self) -> Option<String> {
        self.health().problem.clone()
    }

    /// The certificate in use, and when it expires; `None` without one.
    pub fn status(&self) -> Option<CertificateStatus> {
        let expires_at = UtcTime::from_unix_nanos(self.health().expires_at?.0);
        Some(CertificateStatus { file: self.certificate.display().to_string(), expires_at })
    }

    fn health(&self) -> MutexGuard<'_, CertificateHealth> {
        self.health.lock().expect("no holder of this lock panics")
    }

    /// Uses the files if their content differs from `last_read`. Keeps the former pair if they cannot be
    /// used.
    async fn renew(
        &self,
        last_read: &mut Option<Result<Pair, CertificateError>>,
        sessions: &Arc<ServerSessionMemoryCache>,
        configs: &Configs,
    ) {
        let files = self.clone();
        let newest = spawn_blocking(move || files.read()).await;
        let newest = newest.unwrap_or_else(|error| Err(CertificateError::Unusable(error.to_string())));
        if last_read.as_ref() == Some(&newest) {
            return;
        }

        let prepared = newest.as_ref().map_err(Clone::clone).and_then(|pair| self.prepare(pair, sessions));
        let problem = match prepared {
            Ok(prepared) => {
                self.health().expires_at = prepared.expires_at;
                prepared.publish(configs);
                tracing::info!(file = %self.certificate.display(), "clients get this certificate");
                None
            }
            Err(problem) => {
                let has_earlier_certificate = configs.borrow().is_some();
                let effect = if has_earlier_certificate {
                    "clients get the certificate before it"
                } else {
                    "HTTPS is off"
                };
                tracing::error!("{problem}: {effect}");
                Some(format!("{problem}: {effect}"))
            }
        };
        self.health().problem = problem;
        *last_read = Some(newest);
    }

    fn read(&self) -> Result<Pair, CertificateError> {
        let content = |file: &Path| {
            fs::read(file).map_err(|error| CertificateError::Unusable(cannot_read(file, &error)))
        };
        Ok(Pair { certificate: content(&self.certificate)?, key: content(&self.key)? })
    }

    fn prepare(
        &self,
        pair: &Pair,
        sessions: &Arc<ServerSessionMemoryCache>,
    ) -> Result<ServerCertificate, CertificateError> {
        let certificate = self.certificate.to_string_lossy();
        let key = self.key.to_string_lossy();
        PemPair::read((&*certificate, &pair.certificate[..]), (&*key, &pair.key[..]))?.prepare(sessions)
    }
}

/// A non-empty TLS certificate chain and its private key, parsed from PEM.
pub(crate) struct PemPair<'a> {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    /// Where each is from, for errors.
    origins: (&'a str, &'a str),
}

impl<'a> PemPair<'a> {
    /// Parses a certificate chain and an unencrypted private key. Each argument is the name of its origin, for error
    /// messages, and its PEM text.
    pub(crate) fn read(
        (chain_origin, chain_pem): (&'a str, &[u8]),
        (key_origin, key_pem): (&'a str, &[u8]),
    ) -> Result<Self, CertificateError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain_pem).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain
            .ok_or_else(|| CertificateError::Unusable(format!("{chain_origin} has no certificate in PEM")))?;

        // The headers of PKCS#8, and of OpenSSL's traditional format.
        let text = String::from_utf8_lossy(key_pem);
        if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(CertificateError::Unusable(format!(
                "the key in {key_origin} is encrypted: remove its passphrase with openssl pkey"
            )));
        }
        let private_key = PrivateKeyDer::from_pem_slice(key_pem);
        let private_key = private_key
            .map_err(|_| CertificateError::Unusable(format!("{key_origin} has no private key in PEM")))?;
        Ok(Self { chain, key: private_key, origins: (chain_origin, key_origin) })
    }

    /// Builds the TLS server configuration for this pair, and rewords the errors of rustls for an operator.
    pub(in crate::net::tls) fn prepare(
        &self,
        sessions: &Arc<ServerSessionMemoryCache>,
    ) -> Result<ServerCertificate, CertificateError> {
        let (chain_origin, key_origin) = self.origins;
        let explain = |error: rustls::Error| match error {
            rustls::Error::InconsistentKeys(_) => {
                format!("the key in {key_origin} does not belong to the first certificate in {chain_origin}")
            }
            rustls::Error::InvalidCertificate(_) => format!(
                "the first certificate in {chain_origin} is malformed, or older than X.509 version 3: issue \
                 one with a subjectAltName"
            ),
            rustls::Error::General(_) => format!(
                "the key in {key_origin} is not supported: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519"
            ),
            error => format!("cannot use {chain_origin} with {key_origin}: {error}"),
        };
        let prepared = prepare(self.chain.clone(), self.key.clone_key(), sessions);
        prepared.map_err(|error| CertificateError::Unusable(explain(error)))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CertifiedKey, KeyPair, date_time_ymd, generate_simple_self_signed};
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn a_pair_is_used_once_both_files_fit() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let own = OwnCertificate::new(path("tls.pem"), path("key.pem"));
        let (configs, newest) = watch::channel(None);
        let sessions = ServerSessionMemoryCache::new(1);
        let mut read = None;

        own.renew(&mut read, &sessions, &configs).await;
        let alarm = own.alarm().unwrap();
        assert!(alarm.contains("tls.pem: ") && alarm.ends_with("HTTPS is off"), "{alarm}");
        assert_eq!(own.status(), None);

        let write = |name: &str, text: String| fs::write(path(name), text).unwrap();
        let pair = || generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let CertifiedKey { cert: first, signing_key: first_key } = pair();
        let second = pair();
        write("tls.pem", first.pem());
        write("key.pem", first_key.serialize_pem());
        own.renew(&mut read, &sessions, &configs).await;
        let in_use = newest.borrow().clone().unwrap();
        assert_eq!(own.alarm(), None);
        assert!(own.status().unwrap().file.ends_with("tls.pem"));

        write("tls.pem", second.cert.pem());
        own.renew(&mut read, &sessions, &configs).await;
        let alarm = own.alarm().unwrap();
        assert!(
            alarm.contains("does not belong to") && alarm.contains("the certificate before it"),
            "{alarm}"
        );
        assert!(Arc::ptr_eq(&in_use, newest.borrow().as_ref().unwrap()), "the former pair stays in use");

        write("key.pem", second.signing_key.serialize_pem());
        own.renew(&mut read, &sessions, &configs).await;
        assert_eq!(own.alarm(), None);
        assert!(!Arc::ptr_eq(&in_use, newest.borrow().as_ref().unwrap()));
    }

    #[test]
    fn a_check_names_what_is_wrong_with_the_files() {
        let directory = tempfile::tempdir().unwrap();
        let chain_file = directory.path().join("tls.pem");
        let key_file = directory.path().join("key.pem");
        let key = KeyPair::generate().unwrap();
        let other = KeyPair::generate().unwrap();
        let signed = |key: &KeyPair, year| {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 1, 1);
            params.self_signed(key).unwrap().pem()
        };
        let pem =
            |kind: &str, head: &str| format!("-----BEGIN {kind}-----\n{head}AAAA\n-----END {kind}-----\n");
        let good = signed(&key, 2100);
        let private = key.serialize_pem();
        let check = |chain: &str, key: &str| {
            fs::write(&chain_file, chain).unwrap();
            fs::write(&key_file, key).unwrap();
            OwnCertificate::new(chain_file.clone(), key_file.clone()).check()
        };
        assert_eq!(check(&good, &private), Ok(()));
        for (chain, key, problem) in [
            (&good, &pem("ENCRYPTED PRIVATE KEY", ""), "is encrypted"),
            (&good, &pem("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\n"), "is encrypted"),
            (&good, &pem("PRIVATE KEY", ""), "is not supported"),
            (&good, &good, "has no private key"),
            (&private, &private, "has no certificate"),
            (&pem("CERTIFICATE", ""), &private, "is malformed"),
            (&(signed(&other, 2100) + &good), &private, "does not belong to the first certificate"),
            (&(good.clone() + &signed(&other, 2020)), &private, "expired at 2020-01-01T00:00:00Z"),
        ] {
            let error = check(chain, key).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
