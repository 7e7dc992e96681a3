//! The keys of secrets, which each member keeps beside its data.

use capstan_model::{
    machine::state::State,
    secrets::{Key, KeyId, SecretName},
};
use capstan_raft_store::handle::ClusterHandle;
use futures::future::{BoxFuture, join_all};

use crate::http::error::SecretError;

pub trait SecretKeys: Send + Sync + 'static {
    /// A key of this node, or else of another member. The error says why there is none.
    fn get(&self, id: KeyId) -> BoxFuture<'static, Result<Key, String>>;

    /// Generates a key. It returns once a majority of the voters has stored it.
    fn create(&self) -> BoxFuture<'static, Result<Key, String>>;
}

impl dyn SecretKeys {
    /// The keys for a backup, if it is `wanted` with keys. A lost key is left out, so that backups continue.
    pub async fn for_backup(&self, cluster: &ClusterHandle, wanted: bool) -> Vec<Key> {
        let mut gets = Vec::new();
        if wanted {
            let view = cluster.view();
            gets.extend(view.state().secrets.needed_keys(view.state().log_time()).map(|id| self.get(id)));
        }
        let warn = |reason: &String| tracing::warn!(reason, "a backup lacks a key of the secrets");
        join_all(gets).await.into_iter().filter_map(|key| key.inspect_err(warn).ok()).collect()
    }

    /// The value of a secret. Only processes and the check of a webhook may get it.
    ///
    /// # Errors
    /// See [`SecretError`].
    pub async fn reveal(&self, state: &State, name: &SecretName) -> Result<Vec<u8>, SecretError> {
        let secret = state.secrets.get(name.as_str()).ok_or_else(|| SecretError::Missing(name.clone()))?;
        let key = self.get(secret.key).await.map_err(SecretError::NoKey)?;
        key.open(name, secret).ok_or_else(|| SecretError::Damaged(name.clone()))
    }
}
