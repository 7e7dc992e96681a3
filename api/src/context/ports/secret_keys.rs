//! The keys of secrets, which each member keeps beside its data.

use capstan_model::{
    ids::NodeId,
    machine::state::State,
    secrets::{Key, KeyId, SecretName},
};
use capstan_raft_store::handle::ClusterHandle;
use futures::future::{BoxFuture, join_all};

use crate::http::error::SecretError;

/// Why an encryption key for secrets cannot be fetched or stored.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("no member that responds has key {0}")]
    Missing(KeyId),
    #[error("no member has key {0}")]
    Lost(KeyId),
    #[error("node {node} cannot store its keys: {error}")]
    NotStored { node: NodeId, error: std::io::Error },
    #[error("only {count} of {voters} voters could store a new key")]
    NoMajority { count: usize, voters: usize },
}

impl From<KeyError> for SecretError {
    fn from(error: KeyError) -> Self {
        Self::NoKey(error.to_string())
    }
}

/// Fetches and generates the keys that encrypt secrets.
pub trait SecretKeys: Send + Sync + 'static {
    /// A key of this node, or else of another member.
    fn get(&self, id: KeyId) -> BoxFuture<'static, Result<Key, KeyError>>;

    /// Generates a key. It returns once a majority of the voters has stored it.
    fn create(&self) -> BoxFuture<'static, Result<Key, KeyError>>;
}

impl dyn SecretKeys {
    /// Fetches the keys that a backup needs, or none unless `with_keys`. A lost key is left out with a warning, so
    /// that backups continue.
    pub async fn for_backup(&self, cluster: &ClusterHandle, with_keys: bool) -> Vec<Key> {
        let mut fetches = Vec::new();
        if with_keys {
            let view = cluster.view();
            fetches.extend(view.state().secrets.needed_keys(view.state().log_time()).map(|id| self.get(id)));
        }
        let warn = |reason: &KeyError| tracing::warn!(%reason, "a backup lacks a key of the secrets");
        join_all(fetches).await.into_iter().filter_map(|key| key.inspect_err(warn).ok()).collect()
    }

    /// Decrypts a secret that a user has stored. A secret that Capstan manages itself counts as missing.
    ///
    /// # Errors
    /// See [`SecretError`].
    pub async fn reveal(&self, state: &State, name: &SecretName) -> Result<Vec<u8>, SecretError> {
        if name.is_managed() {
            return Err(SecretError::Missing(name.clone()));
        }
        self.decrypt(state, name).await
    }

    /// As `reveal`, and also for managed secrets.
    ///
    /// # Errors
    /// See [`SecretError`].
    pub async fn decrypt(&self, state: &State, name: &SecretName) -> Result<Vec<u8>, SecretError> {
        let secret = state.secrets.stored(name).ok_or_else(|| SecretError::Missing(name.clone()))?;
        let key = self.get(secret.key).await?;
        key.open(name, secret).ok_or_else(|| SecretError::Damaged(name.clone()))
    }
}
