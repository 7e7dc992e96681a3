//! Gives the processes of an instance or a task their secrets.
//!
//! Each process starts below a [launcher](crate::work::launch). The guardian passes its request on in memory, and keeps no
//! copy for adoption.

use std::{sync::Arc, time::Duration};

use capstan_api::ports::SecretError;
use capstan_model::secrets::{SecretName, SecretRefs};
use tokio::time::{Instant, sleep};

use super::driver::OpenError;
use crate::{net::link::Link, work::launch::SecretValues};

/// The longest wait for a key. Then an instance goes to another node, and a task fails.
const KEY_WAIT_MAX: Duration = Duration::from_secs(5);
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// The decrypted secrets of an instance or a task.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Secrets {{ .. }}")]
pub struct Secrets {
    values: SecretValues,
    /// Whether a restarted node cannot decrypt them. The running processes have their secrets, and the
    /// launcher refuses to start further ones.
    are_lost: bool,
}

impl Secrets {
    /// Decrypts the secrets. If the guardian has kept the instance (`continues`), a failure is not an error: the
    /// secrets count as lost.
    pub(crate) async fn reveal(
        refs: &SecretRefs,
        link: &dyn Link,
        continues: bool,
    ) -> Result<Self, OpenError> {
        match Self::reveal_all(refs, link).await {
            Err(error) if continues => {
                tracing::warn!(%error, "cannot read the secrets of an instance");
                Ok(Self { are_lost: true, ..Self::default() })
            }
            revealed => revealed,
        }
    }

    /// Decrypts the secrets for all variables and files. The value of a variable must be UTF-8 without NUL.
    async fn reveal_all(refs: &SecretRefs, link: &dyn Link) -> Result<Self, OpenError> {
        let mut secrets = Self::default();
        for (variable, name) in &refs.env {
            let text = String::from_utf8(reveal(name, link).await?).ok().filter(|text| !text.contains('\0'));
            let no_text =
                || OpenError::Failed(format!("secret {name} is not text; pass it with secret_files"));
            secrets.values.variables.insert(Arc::clone(variable), text.ok_or_else(no_text)?);
        }
        for (file, name) in &refs.files {
            secrets.values.files.insert(Arc::clone(file), reveal(name, link).await?);
        }
        Ok(secrets)
    }

    /// The values for the launcher, which are empty if they are lost. `None` if the processes need no launcher.
    pub fn for_launcher(&self) -> Option<SecretValues> {
        let needs_launcher = self.are_lost || !self.values.is_empty();
        needs_launcher.then(|| self.values.clone())
    }

    /// The names of the variables that the launcher sets.
    pub(super) fn variables(&self) -> Vec<String> {
        self.values.variables.keys().map(ToString::to_string).collect()
    }

    pub(super) fn has_files(&self) -> bool {
        !self.values.files.is_empty()
    }

    /// The value of a variable for a header, without the line ending of the file that it came from.
    pub(super) fn header_value(&self, variable: &str) -> Option<String> {
        let value = match self.values.variables.get(variable) {
            Some(value) => value.as_str(),
            // A restarted node may only be repeating a step that has long ended.
            None if self.are_lost => "",
            None => return None,
        };
        Some(value.trim_end_matches(['\r', '\n']).to_owned())
    }
}

/// Decrypts one secret. Retries for up to [`KEY_WAIT_MAX`] while this node lacks the key.
async fn reveal(name: &SecretName, link: &dyn Link) -> Result<Vec<u8>, OpenError> {
    let began = Instant::now();
    loop {
        match link.secret(name.clone()).await {
            Ok(value) => return Ok(value),
            Err(SecretError::NoKey(_)) if began.elapsed() < KEY_WAIT_MAX => sleep(TRY_AGAIN).await,
            Err(error @ SecretError::NoKey(_)) => {
                return Err(OpenError::NoKey(format!("secret {name}: {error}")));
            }
            Err(error) => return Err(OpenError::Failed(error.to_string())),
        }
    }
}
