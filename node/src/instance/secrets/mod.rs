//! Gives the processes of an instance or a task their secrets.
//!
//! Each process starts below a [`launcher`], which gets the values in its environment. The guardian passes an
//! environment on in memory and keeps no copy for adoption. It only ever sees masked output.

pub mod launcher;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_api::ports::{SecretError, SecretKeys};
use capstan_model::{
    lrp::{
        action::{Download, EnvVar, Upload},
        crash,
        version::Health,
    },
    secrets::{SecretName, SecretRefs},
};
use capstan_raft_store::handle::ClusterHandle;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, sleep};

use super::{
    driver::{Driver, Fetched, OpenError, Process, ProcessNo, Running, Signal, StepId, Stream, UploadError},
    steps::Scope,
};
use crate::actors::Tools;

/// The longest wait for a key. Then an instance goes to another node, and a task fails.
const KEY_WAIT_MAX: Duration = Duration::from_secs(5);
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// A driver that starts the processes of another one with secrets.
pub(crate) struct WithSecrets {
    inner: Arc<dyn Driver>,
    refs: SecretRefs,
    cluster: ClusterHandle,
    keys: Arc<dyn SecretKeys>,
    /// Whether the guardian has kept the instance.
    continues: bool,
    /// The variables for the launcher, once the instance is open.
    variables: OnceLock<Vec<EnvVar>>,
}

impl WithSecrets {
    /// Returns `inner` itself if there are no secrets.
    pub(crate) fn around(
        inner: Arc<dyn Driver>,
        refs: SecretRefs,
        tools: &Tools,
        continues: bool,
    ) -> Arc<dyn Driver> {
        if refs.is_empty() {
            return inner;
        }
        let (cluster, keys) = (tools.cluster.clone(), Arc::clone(&tools.secret_keys));
        Arc::new(Self { inner, refs, cluster, keys, continues, variables: OnceLock::new() })
    }

    async fn reveal_all(&self) -> Result<Vec<EnvVar>, OpenError> {
        let mut variables = Vec::new();
        for (variable, name) in &self.refs.env {
            let text = String::from_utf8(self.reveal(name).await?).ok().filter(|text| !text.contains('\0'));
            let no_text =
                || OpenError::Failed(format!("secret {name} is not text; pass it with secret_files"));
            let value = text.ok_or_else(no_text)?.into();
            variables.push(EnvVar { name: format!("{}{variable}", launcher::VARIABLE).into(), value });
        }
        for (file, name) in &self.refs.files {
            let value = STANDARD.encode(self.reveal(name).await?).into();
            variables.push(EnvVar { name: format!("{}{file}", launcher::FILE).into(), value });
        }
        Ok(variables)
    }

    async fn reveal(&self, name: &SecretName) -> Result<Vec<u8>, OpenError> {
        let began = Instant::now();
        loop {
            let view = self.cluster.view();
            match self.keys.reveal(view.state(), name).await {
                Ok(value) => return Ok(value),
                Err(SecretError::NoKey(_)) if began.elapsed() < KEY_WAIT_MAX => sleep(TRY_AGAIN).await,
                Err(error @ SecretError::NoKey(_)) => {
                    let cause = format!("secret {name}: {error}");
                    return Err(OpenError::Refused(crash::reason_without_key(
                        self.cluster.node_id(),
                        &cause,
                    )));
                }
                Err(error) => return Err(OpenError::Failed(error.to_string())),
            }
        }
    }
}

impl Driver for WithSecrets {
    fn open(&self) -> BoxFuture<'_, Result<(), OpenError>> {
        async move {
            match self.reveal_all().await {
                Ok(variables) => drop(self.variables.set(variables)),
                // Its processes have their secrets. The launcher refuses to start further ones.
                Err(error) if self.continues => {
                    tracing::warn!(%error, "cannot read the secrets of an instance");
                }
                Err(error) => return Err(error),
            }
            self.inner.open().await
        }
        .boxed()
    }

    fn start(&self, process: Process) -> BoxFuture<'_, Result<Running, String>> {
        let Process { path, args, dir, mut env, user, open_files, keep, step } = process;
        let args = [launcher::ARGUMENT.into(), dir, path].into_iter().chain(args).collect();
        env.extend(self.variables.get().into_iter().flatten().cloned());
        let (path, dir) = (launcher::PROGRAM.into(), "".into());
        self.inner.start(Process { path, args, dir, env, user, open_files, keep, step })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner.close()
    }

    fn signal(&self, process: ProcessNo, signal: Signal) {
        self.inner.signal(process, signal);
    }

    fn fetch<'a>(
        &'a self,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Fetched, String>> {
        self.inner.fetch(download, scope)
    }

    fn unpack<'a>(
        &'a self,
        fetched: Fetched,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.inner.unpack(fetched, download, scope)
    }

    fn upload<'a>(&'a self, upload: &'a Upload, scope: &'a Scope) -> BoxFuture<'a, Result<u64, UploadError>> {
        self.inner.upload(upload, scope)
    }

    fn check<'a>(&'a self, health: &'a Health) -> BoxFuture<'a, Result<(), String>> {
        self.inner.check(health)
    }

    fn since(&self, step: StepId) -> BoxFuture<'_, Duration> {
        self.inner.since(step)
    }

    fn say(&self, source: &str, stream: Stream, text: &str, step: Option<StepId>) {
        self.inner.say(source, stream, text, step);
    }
}
