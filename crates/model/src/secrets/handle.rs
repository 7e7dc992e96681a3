//! The commands about secrets, and the decisions on them.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KeyId, KeyIds, SECRET_BYTES_MAX, SECRETS_MAX, Secret, SecretName, Secrets, key::OVERHEAD_BYTES};
use crate::{machine::rejection::Rejection, time::Timestamp};

/// The most earlier keys that State remembers.
const EARLIER_KEYS_MAX: usize = 100;

/// A command about secrets or their keys. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretsCommand {
    /// Sets a value. It must have the next revision and the current key.
    Put {
        name: SecretName,
        revision: u64,
        key: KeyId,
        sealed: Bytes,
    },
    Delete {
        name: SecretName,
    },
    /// Makes a key current that a majority of the voters has stored.
    UseKey {
        key: KeyId,
        replaces: Option<KeyId>,
    },
    /// Stores the same value under the current key. Changes nothing if the value is no longer `before`.
    Reseal {
        name: SecretName,
        before: Bytes,
        key: KeyId,
        sealed: Bytes,
    },
    /// Marks the earlier keys that no secret needs, so that members drop them later.
    RetireKeys,
}

/// A change of a secret, or of the keys that encrypt secrets.
#[derive(Debug, Clone, PartialEq)]
pub enum SecretsEvent {
    Put { name: SecretName, secret: Arc<Secret> },
    Resealed { name: SecretName, secret: Arc<Secret> },
    Deleted { name: SecretName },
    KeysChanged(Arc<KeyIds>),
}

/// Fails with the first of these names for which no secret exists.
pub(crate) fn require<'a>(
    secrets: &Secrets,
    mut names: impl Iterator<Item = &'a SecretName>,
) -> Result<(), Rejection> {
    let missing = names.find(|name| secrets.get(name.as_str()).is_none());
    missing.map_or(Ok(()), |name| Err(Rejection::NoSuchSecret { name: name.clone() }))
}

/// Decides on a command about secrets. Returns its event, or `None` if it changes nothing.
pub(crate) fn handle(
    secrets: &Secrets,
    at: Timestamp,
    command: &SecretsCommand,
) -> Result<Option<SecretsEvent>, Rejection> {
    let mut keys = secrets.keys.as_deref().cloned().unwrap_or_default();
    Ok(match command {
        SecretsCommand::Put { name, revision, key, sealed } => {
            check_sealed(secrets, name, *key, sealed)?;
            let old = secrets.get(name.as_str());
            let next_revision = old.map_or(0, |old| old.revision) + 1;
            if *revision != next_revision {
                return Err(Rejection::SecretsChanged);
            }
            if old.is_none() && secrets.by_name.len() >= SECRETS_MAX {
                return Err(Rejection::too_many("secrets", SECRETS_MAX));
            }
            let secret =
                Arc::new(Secret { revision: *revision, key: *key, sealed: sealed.clone(), changed_at: at });
            Some(SecretsEvent::Put { name: name.clone(), secret })
        }
        SecretsCommand::Delete { name } => {
            require(secrets, [name].into_iter())?;
            Some(SecretsEvent::Deleted { name: name.clone() })
        }
        SecretsCommand::UseKey { key, replaces } => {
            let is_known_key = keys.current == Some(*key) || keys.earlier.contains_key(key);
            if keys.current != *replaces || is_known_key {
                return Err(Rejection::SecretsChanged);
            }
            if keys.earlier.len() >= EARLIER_KEYS_MAX {
                // Make room by forgetting the keys that members may have deleted.
                keys.earlier.retain(|earlier, _| !secrets.is_dropped(*earlier, at));
            }
            if keys.earlier.len() >= EARLIER_KEYS_MAX {
                return Err(Rejection::too_many("rotations in a day", EARLIER_KEYS_MAX));
            }
            if let Some(replaced) = keys.current {
                let unused_since = None;
                keys.earlier.insert(replaced, unused_since);
            }
            keys.current = Some(*key);
            Some(SecretsEvent::KeysChanged(Arc::new(keys)))
        }
        SecretsCommand::Reseal { name, before, key, sealed } => {
            check_sealed(secrets, name, *key, sealed)?;
            secrets.stored(name).filter(|old| old.sealed == *before).map(|old| {
                let secret = Arc::new(Secret { key: *key, sealed: sealed.clone(), ..(**old).clone() });
                SecretsEvent::Resealed { name: name.clone(), secret }
            })
        }
        SecretsCommand::RetireKeys => {
            for (key, unused_since) in &mut keys.earlier {
                if unused_since.is_none() && secrets.iter().all(|(_, secret)| secret.key != *key) {
                    *unused_since = Some(at);
                }
            }
            let has_changed = secrets.keys.as_deref().is_some_and(|before| *before != keys);
            if has_changed { Some(SecretsEvent::KeysChanged(Arc::new(keys))) } else { None }
        }
    })
}

/// Checks that an encrypted value uses the current key, and that its plain text is within the size limit.
pub(crate) fn check_sealed(
    secrets: &Secrets,
    name: &SecretName,
    key: KeyId,
    sealed: &[u8],
) -> Result<(), Rejection> {
    let mut is_current = secrets.current_key() == Some(key);
    mutant!("sealed-with-dropped-key", is_current = true);
    if !is_current {
        sometimes!("a secret was sealed with a key that is no longer current");
        return Err(Rejection::SecretsChanged);
    }
    match sealed.len().saturating_sub(OVERHEAD_BYTES) {
        ..=SECRET_BYTES_MAX => Ok(()),
        bytes => Err(Rejection::too_large(&format!("secret {name}"), bytes, SECRET_BYTES_MAX)),
    }
}
