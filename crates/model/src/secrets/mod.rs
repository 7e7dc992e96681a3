//! Secrets: values that processes get and no caller can read.
//!
//! The node that gets a value encrypts it with a [`Key`] before it proposes it. State has only the results and
//! the ids of the keys. The keys themselves stay in a file of each member (`docs/design/adr/0039-secrets.md`).

mod handle;
mod key;
pub mod users;

use std::{borrow::Borrow, collections::BTreeMap, str::FromStr, sync::Arc, time::Duration};

use bytes::Bytes;
use derive_more::{Display, Into};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub(crate) use self::handle::{check_sealed, handle};
pub use self::{
    handle::{SecretsCommand, SecretsEvent},
    key::{Key, KeyId},
};
use crate::{
    ids::InvalidId,
    machine::{
        invariant::{Violation, violation},
        rows::{self, KeyReader, LoadError, RowSink, Table},
    },
    requests::steps::Template,
    time::Timestamp,
};

/// Whether work cannot choose the value of an environment variable. Capstan keeps `CAPSTAN_*` for itself,
/// except the variables with which `capstan` finds a cluster and authenticates.
pub fn is_reserved_variable(name: &str) -> bool {
    name.starts_with("CAPSTAN_") && !matches!(name, "CAPSTAN_TOKEN" | "CAPSTAN_ADDR" | "CAPSTAN_CA")
}

/// The largest value, in bytes.
pub const SECRET_BYTES_MAX: usize = 64 * 1024;
pub const SECRETS_MAX: usize = 10_000;
/// The most entries of `secrets`, and of `secret_files`.
pub const SECRETS_USED_MAX: usize = 64;
/// Nodes keep a key for this time after its last use, for backups that were begun before.
pub const RETIRED_KEY_KEPT: Duration = Duration::from_secs(24 * 3_600);

/// These begin the names of managed secrets. Those of users have no colon.
const OF_INGRESS: &str = "ingress:";
const OF_BACKUPS: &str = "backups:";

fn is_managed(name: &str) -> bool {
    name.starts_with(OF_INGRESS) || name.starts_with(OF_BACKUPS)
}

/// The name of a secret, such as `shop/db`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Into, Display)]
#[serde(try_from = "Arc<str>", into = "Arc<str>")]
pub struct SecretName(Arc<str>);

/// The encrypted value of a secret, as the cluster stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// Counts the values of this name, from 1.
    pub revision: u64,
    pub key: KeyId,
    /// The result of [`Key::seal`].
    pub sealed: Bytes,
    /// When it got its value, in log time. A new key does not change this.
    pub changed_at: Timestamp,
}

/// The secrets of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretRefs {
    /// By environment variable.
    pub env: BTreeMap<Arc<str>, SecretName>,
    /// By the name of a file in `$CAPSTAN_SECRETS`.
    pub files: BTreeMap<Arc<str>, SecretName>,
}

/// The secrets of a job in Spin Cycle's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSecrets {
    pub refs: SecretRefs,
    /// The args that contain secrets. With any, the node creates the job when a try starts.
    pub templates: BTreeMap<Arc<str>, Template>,
}

/// The ids of the keys that members must have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyIds {
    /// The key for new values; `None` before the first.
    pub current: Option<KeyId>,
    /// Earlier keys, each with the time since which no secret needs it.
    pub earlier: BTreeMap<KeyId, Option<Timestamp>>,
}

/// All encrypted secrets in the replicated state, and the ids of their keys.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Secrets {
    by_name: OrdMap<SecretName, Arc<Secret>>,
    /// `None` before the first key.
    keys: Option<Arc<KeyIds>>,
}

impl Secrets {
    /// A secret of a user.
    pub fn get(&self, name: &str) -> Option<&Arc<Secret>> {
        if is_managed(name) { None } else { self.by_name.get(name) }
    }

    /// Finds any secret. Unlike [`Self::get`], it also finds a managed one.
    pub fn stored(&self, name: &SecretName) -> Option<&Arc<Secret>> {
        self.by_name.get(name)
    }

    /// By name, with the managed ones.
    pub fn iter(&self) -> impl Iterator<Item = (&SecretName, &Arc<Secret>)> {
        self.by_name.iter()
    }

    pub fn current_key(&self) -> Option<KeyId> {
        self.keys.as_ref()?.current
    }

    /// Refuses the secrets of a process unless all exist.
    pub(crate) fn require(&self, refs: &SecretRefs) -> Result<(), crate::machine::rejection::Rejection> {
        handle::require(self, refs.names())
    }

    /// The number of secrets that none of these keys decrypts.
    pub fn count_without(&self, keys: &[Key]) -> usize {
        let ids: Vec<KeyId> = keys.iter().map(Key::id).collect();
        self.iter().filter(|(_, secret)| !ids.contains(&secret.key)).count()
    }

    /// Returns the keys that a member must have at the log time `now`: the current key, and each earlier one that is
    /// still in use or has been unused for less than [`RETIRED_KEY_KEPT`].
    pub fn needed_keys(&self, now: Timestamp) -> impl Iterator<Item = KeyId> {
        let earlier = self.keys.iter().flat_map(|keys| &keys.earlier);
        let needed =
            earlier.filter(move |(_, unused)| unused.is_none_or(|since| now < since.after(RETIRED_KEY_KEPT)));
        self.current_key().into_iter().chain(needed.map(|(id, _)| *id))
    }

    /// Whether members may delete a key. One that State does not know may be about to become current.
    pub fn is_dropped(&self, key: KeyId, now: Timestamp) -> bool {
        self.keys.as_ref().is_some_and(|keys| keys.earlier.contains_key(&key))
            && self.needed_keys(now).all(|needed| needed != key)
    }

    pub(crate) fn evolve(&mut self, event: &SecretsEvent, sink: &mut RowSink) {
        match event {
            SecretsEvent::Put { name, secret } | SecretsEvent::Resealed { name, secret } => {
                let old = self.by_name.insert(name.clone(), secret.clone());
                sink.replace(&row_key(name), old.as_ref(), Some(secret));
            }
            SecretsEvent::Deleted { name } => {
                sink.replace(&row_key(name), self.by_name.remove(name).as_ref(), None);
            }
            SecretsEvent::KeysChanged(keys) => {
                let old = self.keys.replace(keys.clone());
                sink.replace(&rows::Key::new(Table::SecretKeys), old.as_ref(), Some(keys));
            }
        }
    }

    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        if table == Table::SecretKeys {
            self.keys = Some(rows::decode(key, value)?);
            return Ok(());
        }
        let name = str::from_utf8(KeyReader::new(key).rest())
            .ok()
            .and_then(|name| Arc::<str>::from(name).try_into().ok());
        self.by_name.insert(name.ok_or_else(|| LoadError::unknown_key(key))?, rows::decode(key, value)?);
        Ok(())
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (name, secret) in self.iter() {
            sink.replace(&row_key(name), None, Some(secret));
        }
        sink.replace(&rows::Key::new(Table::SecretKeys), None, self.keys.as_ref());
    }

    /// Checks that the key of each secret is the current one, or an earlier one that is not marked as unused.
    pub(crate) fn check(&self) -> Result<(), Violation> {
        let is_kept = |key: KeyId| {
            let Some(keys) = &self.keys else { return false };
            let is_earlier_and_used = keys.earlier.get(&key).is_some_and(Option::is_none);
            keys.current == Some(key) || is_earlier_and_used
        };
        let Some((name, secret)) = self.iter().find(|(_, secret)| !is_kept(secret.key)) else {
            return Ok(());
        };
        Err(violation("members keep the key of each secret", format!("secret {name} has key {}", secret.key)))
    }
}

fn row_key(name: &SecretName) -> rows::Key {
    rows::Key::new(Table::Secret).fixed(name.0.as_bytes())
}

impl SecretRefs {
    pub fn is_empty(&self) -> bool {
        self.env.is_empty() && self.files.is_empty()
    }

    pub fn names(&self) -> impl Iterator<Item = &SecretName> {
        self.env.values().chain(self.files.values())
    }
}

impl SecretName {
    pub const LEN_MAX: usize = 256;

    pub(crate) fn managed(name: &str) -> Self {
        Self(format!("{OF_INGRESS}{name}").into())
    }

    pub(crate) fn of_backups(name: &str) -> Self {
        Self(format!("{OF_BACKUPS}{name}").into())
    }

    /// Whether it is one of [`crate::certificates`] or [`crate::backups`], which no caller and no process can use.
    pub fn is_managed(&self) -> bool {
        is_managed(&self.0)
    }

    pub fn is_of_ingress(&self) -> bool {
        self.0.starts_with(OF_INGRESS)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Reads a stored name. Those from users are parsed.
impl TryFrom<Arc<str>> for SecretName {
    type Error = InvalidId;

    fn try_from(text: Arc<str>) -> Result<Self, InvalidId> {
        if is_managed(&text) { Ok(Self(text)) } else { text.parse() }
    }
}

impl FromStr for SecretName {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        let is_part = |part: &str| !matches!(part, "" | "." | "..") && part.bytes().all(is_legal);
        // `rotate` is reserved: the API has a route with that word where a name would be.
        if text.len() <= Self::LEN_MAX && text.split('/').all(is_part) && text != "rotate" {
            return Ok(Self(text.into()));
        }
        Err(crate::ids::invalid(
            text,
            "a secret name such as shop/db: up to 256 characters of A-Z a-z 0-9 . _ - and / between them, not rotate",
        ))
    }
}

impl Borrow<str> for SecretName {
    fn borrow(&self) -> &str {
        &self.0
    }
}
