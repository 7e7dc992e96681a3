//! Gets and renews the certificates of the ingress, as [`plan`] decides. Each host has its own attempt.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    certificates::{CertificateCommand, SealedValue, Source, host_secret, keys_secret, plan},
    machine::{command::Command, rejection::Rejection},
    secrets::SecretName,
};
use capstan_raft_store::handle::ProposeOptions;
use futures::{StreamExt, future::join, stream::FuturesUnordered};
use tokio::time::sleep;

use crate::{
    actors::{Tools, log_clock::LogClock},
    net::tls::issuer::{CertificateOrder, CertifiedPem},
};

const POLL_EVERY: Duration = Duration::from_secs(1);
/// After a refusal that may last, such as that of a full state.
const REFUSED_WAIT: Duration = Duration::from_secs(10);
const ORDERS_AT_ONCE: usize = 32;
/// The error of an attempt is cut to this length.
const ERROR_CHARS: usize = 500;

/// Runs for one term.
pub(super) async fn run(tools: Tools) {
    join(attempt_due(&tools), maintain(&tools)).await;
}

async fn attempt_due(tools: &Tools) {
    let mut clock = LogClock::new(tools.clock.monotonic());
    let (mut attempts, mut busy) = (FuturesUnordered::new(), BTreeSet::<String>::new());
    loop {
        let due = {
            let view = tools.cluster.view();
            plan::due(view.state(), &plan::hosts(view.state()), clock.at(&view, tools.clock.monotonic()))
        };
        for (host, source) in due {
            if (busy.len() < ORDERS_AT_ONCE || !source.is_acme()) && busy.insert(host.clone()) {
                attempts.push(async move {
                    attempt(tools, &host, source).await;
                    host
                });
            }
        }
        let mut poll = std::pin::pin!(sleep(POLL_EVERY));
        loop {
            tokio::select! {
                biased;
                () = &mut poll => break,
                Some(host) = attempts.next() => {
                    busy.remove(&host);
                }
            }
        }
    }
}

/// Generates the keys, and removes unused certificates.
async fn maintain(tools: &Tools) {
    let mut clock = LogClock::new(tools.clock.monotonic());
    loop {
        sleep(POLL_EVERY).await;
        let (needs_keys, hosts) = {
            let view = tools.cluster.view();
            let (state, now) = (view.state(), clock.at(&view, tools.clock.monotonic()));
            let needs_keys = state.certificates.config().is_some() && state.certificates.keys().is_none();
            (needs_keys, plan::unused(state, &plan::hosts(state), now))
        };
        if needs_keys {
            let (public, private) = tools.issuer.generate_keys(tools.clock.wall());
            if let Ok(private) = seal(tools, &keys_secret(), &private).await {
                _ = commit(tools, CertificateCommand::SetKeys { public, private }).await;
            }
        }
        if !hosts.is_empty() {
            _ = commit(tools, CertificateCommand::Forget { hosts }).await;
        }
    }
}

async fn attempt(tools: &Tools, host: &str, source: Source) {
    match commit(tools, CertificateCommand::Begin { host: host.to_owned(), source: source.clone() }).await {
        Ok(true) => {}
        Ok(false) => return,
        Err(_) => return sleep(REFUSED_WAIT).await,
    }
    if let Err(error) = obtain(tools, host, &source).await {
        let error: String =
            error.chars().take(ERROR_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect();
        tracing::warn!(host, %error, "cannot get a certificate");
        _ = commit(tools, CertificateCommand::Fail { host: host.to_owned(), source, error }).await;
    }
}

async fn obtain(tools: &Tools, host: &str, source: &Source) -> Result<(), String> {
    let order = {
        let view = tools.cluster.view();
        let state = view.state();
        let is_wanted = plan::source(state, host).as_ref() == Some(source);
        let Some(config) = state.certificates.config().filter(|_| is_wanted).cloned() else { return Ok(()) };
        let name = if let Source::Own { secret, .. } = source { secret.clone() } else { keys_secret() };
        let secret = tools.secret_keys.decrypt(state, &name).await.map_err(|error| error.to_string())?;
        CertificateOrder {
            host: host.to_owned(),
            source: source.clone(),
            config,
            secret,
            now: tools.clock.wall(),
        }
    };
    let CertifiedPem { pem, expires_at } = tools.issuer.issue(order).await?;
    // CAs limit duplicates, so this one is worth waiting for.
    loop {
        let store = CertificateCommand::Store {
            host: host.to_owned(),
            source: source.clone(),
            expires_at,
            lifetime: expires_at.since(tools.clock.wall()),
            pem: seal(tools, &host_secret(host), pem.as_bytes()).await?,
        };
        if commit(tools, store).await.map_err(|rejection| rejection.to_string())? {
            tracing::info!(host, "got a certificate");
            return Ok(());
        }
        sleep(POLL_EVERY).await;
    }
}

async fn seal(tools: &Tools, name: &SecretName, value: &[u8]) -> Result<SealedValue, String> {
    let id = tools.cluster.view().state().secrets.current_key();
    let key = tools.secret_keys.get(id.ok_or("the cluster has no key for secrets")?).await;
    Ok(SealedValue::new(&key.map_err(|error| error.to_string())?, name, value, tools.entropy.u128()))
}

/// Returns false if the command may not have been committed, or if the state has changed under it.
async fn commit(tools: &Tools, command: CertificateCommand) -> Result<bool, Rejection> {
    let proposed =
        tools.cluster.propose(Command::Certificates(Box::new(command)), ProposeOptions::progress());
    match proposed.await.map(|committed| committed.reply) {
        Err(_) | Ok(Err(Rejection::SecretsChanged)) => Ok(false),
        Ok(reply) => reply.map(|_| true),
    }
}
