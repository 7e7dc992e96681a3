//! The keys of secrets, which each member keeps beside its data.

use capstan_model::{
    secrets::{Key, KeyId, SecretName},
    state::State,
};
use futures::future::BoxFuture;

use crate::http::error::SecretError;

pub trait SecretKeys: Send + Sync + 'static {
    /// A key of this node, or else of another member. The error says why there is none.
    fn get(&self, id: KeyId) -> BoxFuture<'static, Result<Key, String>>;

    /// Generates a key. It returns once a majority of the voters has stored it.
    fn create(&self) -> BoxFuture<'static, Result<Key, String>>;
}

impl dyn SecretKeys {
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
