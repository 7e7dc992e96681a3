//! Gives the processes of an instance or a task their secrets.
//!
//! Each process starts below a [`launcher`], which gets the values in its environment. The guardian passes an
//! environment on in memory and keeps no copy for adoption. It only ever sees masked output.

pub mod launcher;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_api::ports::SecretError;
use capstan_container::request::Invocation;
use capstan_model::{
    lrp::crash,
    secrets::{SecretName, SecretRefs},
};
use tokio::time::{Instant, sleep};

use super::driver::OpenError;
use crate::link::Link;

/// The longest wait for a key. Then an instance goes to another node, and a task fails.
const KEY_WAIT_MAX: Duration = Duration::from_secs(5);
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// The decrypted secrets of an instance or a task.
#[derive(Clone, Default)]
pub struct Secrets {
    variables: BTreeMap<Arc<str>, String>,
    files: BTreeMap<Arc<str>, Vec<u8>>,
    /// Whether a restarted node cannot decrypt them. The running processes have their secrets, and the
    /// launcher refuses to start further ones.
    are_lost: bool,
}

impl Secrets {
    /// `continues`: whether the guardian has kept the instance.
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

    async fn reveal_all(refs: &SecretRefs, link: &dyn Link) -> Result<Self, OpenError> {
        let mut secrets = Self::default();
        for (variable, name) in &refs.env {
            let text = String::from_utf8(reveal(name, link).await?).ok().filter(|text| !text.contains('\0'));
            let no_text =
                || OpenError::Failed(format!("secret {name} is not text; pass it with secret_files"));
            secrets.variables.insert(Arc::clone(variable), text.ok_or_else(no_text)?);
        }
        for (file, name) in &refs.files {
            secrets.files.insert(Arc::clone(file), reveal(name, link).await?);
        }
        Ok(secrets)
    }

    /// The arguments and variables of the launcher, which runs a program in `directory`. `None` if there are
    /// no secrets.
    pub(super) fn launcher(&self, directory: &str, is_container: bool) -> Option<Invocation> {
        let prefix = if is_container { capstan_container::request::INHERITED } else { "" };
        let variables = self
            .variables
            .iter()
            .map(|(name, value)| (format!("{}{prefix}{name}", launcher::VARIABLE), value.clone()));
        let files = self
            .files
            .iter()
            .map(|(name, value)| (format!("{}{name}", launcher::FILE), STANDARD.encode(value)));
        let env: Vec<_> = variables.chain(files).collect();
        let args = vec![launcher::ARGUMENT.to_owned(), directory.to_owned()];
        (self.are_lost || !env.is_empty()).then_some(Invocation::of_host(args, env))
    }

    /// The names of the variables that the launcher sets.
    pub(super) fn variables(&self) -> Vec<String> {
        self.variables.keys().map(ToString::to_string).collect()
    }

    pub(super) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// The value of a variable for a header, without the line ending of the file that it came from.
    pub(super) fn in_header(&self, variable: &str) -> Option<String> {
        // A restarted node may only be repeating a step that has long ended.
        let value = self.variables.get(variable).map(String::as_str).or(self.are_lost.then_some(""))?;
        Some(value.trim_end_matches(['\r', '\n']).to_owned())
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

async fn reveal(name: &SecretName, link: &dyn Link) -> Result<Vec<u8>, OpenError> {
    let began = Instant::now();
    loop {
        match link.secret(name.clone()).await {
            Ok(value) => return Ok(value),
            Err(SecretError::NoKey(_)) if began.elapsed() < KEY_WAIT_MAX => sleep(TRY_AGAIN).await,
            Err(error @ SecretError::NoKey(_)) => {
                let cause = format!("secret {name}: {error}");
                return Err(OpenError::Refused(crash::reason_without_key(link.incarnation().node, &cause)));
            }
            Err(error) => return Err(OpenError::Failed(error.to_string())),
        }
    }
}
