//! The repository of a cluster, and the secret with which servers open it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_types::cluster::BackupFailure;
use serde::{Deserialize, Serialize};

use super::BackupRefusal;
use crate::{
    machine::encoding::added,
    secrets::{Key, Secret, SecretName, Secrets},
    time::Timestamp,
};

pub const INTERVAL_DEFAULT: Duration = Duration::from_secs(3_600);
pub const INTERVAL_MIN: Duration = Duration::from_secs(10);
pub const INTERVAL_MAX: Duration = Duration::from_secs(31 * 24 * 3_600);

const ADDRESS_BYTES_MAX: usize = 1_024;
const MASKED_SECRET_BYTES_MIN: usize = 8;
/// The variables of restic's backends and of Go's HTTP client. Others could make a server run another program.
const VARIABLE_PREFIXES: [&str; 12] = [
    "AWS_",
    "AZURE_",
    "B2_",
    "GOOGLE_",
    "OS_",
    "ST_",
    "RESTIC_REST_",
    "RESTIC_CACERT",
    "SSL_CERT_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
];

/// The settings of backups, and the state of their repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// The id in restic's configuration, which stays when the repository moves.
    pub id: Arc<str>,
    /// Without a password.
    pub address: Arc<str>,
    /// `None` while the cluster makes no backups.
    pub enabled_at: Option<Timestamp>,
    pub every_secs: u64,
    pub allows_pauses: bool,
    /// Whether the catalog has all backups that the repository had when this cluster began to use it.
    pub is_scanned: bool,
    pub pruned_at: Option<Timestamp>,
    /// That of the last scan or prune, with its time.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub failure: Option<(Timestamp, BackupFailure)>,
    pub(super) last_job: u64,
}

/// All that restic needs. It is the JSON in a managed secret, which no caller and no process can name.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("RepositoryAccess({})", self.public_address())]
pub struct RepositoryAccess {
    pub address: String,
    pub password: String,
    pub env: BTreeMap<String, String>,
}

/// A [`RepositoryAccess`] as State keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealedAccess {
    /// Without a password.
    pub address: Arc<str>,
    pub secret: Arc<Secret>,
}

impl Repository {
    pub fn interval(&self) -> Duration {
        Duration::from_secs(self.every_secs)
    }
}

pub fn check_interval(secs: u64) -> Result<(), BackupRefusal> {
    if (INTERVAL_MIN..=INTERVAL_MAX).contains(&Duration::from_secs(secs)) {
        return Ok(());
    }
    Err(BackupRefusal::invalid("the interval of backups must be from 10 seconds to 31 days"))
}

impl RepositoryAccess {
    pub fn secret_name() -> SecretName {
        SecretName::of_backups("repository")
    }

    /// Seals it as the next value of its secret in `secrets`. Returns `None` if `keys` lacks the current key.
    pub fn seal(
        &self,
        secrets: &Secrets,
        keys: &[Key],
        now: Timestamp,
        random: u128,
    ) -> Option<SealedAccess> {
        let current_key = secrets.current_key()?;
        let key = keys.iter().find(|key| key.id() == current_key)?;
        let name = Self::secret_name();
        let revision = secrets.stored(&name).map_or(0, |old| old.revision) + 1;
        let json = serde_json::to_vec(self).expect("it has only strings");
        let nonce = *random.to_be_bytes().first_chunk().expect("a nonce has 12 bytes");
        let sealed = key.seal(&name, revision, &json, nonce);
        let secret = Secret { revision, key: current_key, sealed, changed_at: now };
        Some(SealedAccess { address: self.public_address().into(), secret: Arc::new(secret) })
    }

    /// Whether a string names a repository rather than a file.
    pub fn is_remote(address: &str) -> bool {
        let schemes = ["s3", "b2", "azure", "gs", "swift", "rest", "sftp", "rclone", "local"];
        address.split_once(':').is_some_and(|(scheme, rest)| schemes.contains(&scheme) && !rest.is_empty())
    }

    /// The variables without which restic cannot reach a repository of this kind.
    pub fn credentials_of(address: &str) -> &'static [&'static str] {
        match address.split_once(':') {
            Some(("s3", _)) => &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
            Some(("b2", _)) => &["B2_ACCOUNT_ID", "B2_ACCOUNT_KEY"],
            Some(("azure", _)) => &["AZURE_ACCOUNT_NAME", "AZURE_ACCOUNT_KEY"],
            _ => &[],
        }
    }

    pub fn allows_variable(name: &str) -> bool {
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        is_name && VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Checks the address, the password and the environment variables that restic would get.
    pub fn check(&self) -> Result<(), BackupRefusal> {
        let path = self.address.strip_prefix("local:").unwrap_or(&self.address);
        let is_address = Self::is_remote(path) || path.starts_with('/');
        if !is_address || self.address.len() > ADDRESS_BYTES_MAX || self.address.contains(char::is_control) {
            return Err(BackupRefusal::invalid(
                "the repository must be an address such as s3:https://s3.example.com/BUCKET, or an absolute path",
            ));
        }
        if self.password.trim().is_empty() || self.password.contains(char::is_control) {
            return Err(BackupRefusal::invalid("the repository needs a password, on one line"));
        }
        match self.env.iter().find(|(name, value)| !Self::allows_variable(name) || value.contains('\0')) {
            Some((name, _)) => Err(BackupRefusal::invalid(format!(
                "restic cannot get the variable {:.64}: its name must begin with one of {}",
                name.escape_debug().to_string(),
                VARIABLE_PREFIXES.join(", ")
            ))),
            None => Ok(()),
        }
    }

    /// The address without the password that `rest:https://USER:PASSWORD@HOST` has.
    pub fn public_address(&self) -> String {
        if let Some((scheme, rest)) = self.address.split_once("://")
            && let Some((login, host_and_path)) = rest.rsplit_once('@')
            && let Some((user, _password)) = login.split_once(':')
        {
            return format!("{scheme}://{user}:***@{host_and_path}");
        }
        self.address.clone()
    }

    /// Replaces the address and the secrets in a message of restic.
    pub fn mask(&self, message: &str) -> String {
        let message = message.replace(&self.address, &self.public_address());
        let is_secret =
            |name: &str| ["KEY", "SECRET", "PASSWORD", "TOKEN", "SAS"].iter().any(|word| name.contains(word));
        let credentials = self.env.iter().filter(|(name, _)| is_secret(name)).map(|(_, value)| value);
        let secrets =
            credentials.chain([&self.password]).filter(|secret| secret.len() >= MASKED_SECRET_BYTES_MIN);
        secrets.fold(message, |message, secret| message.replace(secret, "***"))
    }
}
