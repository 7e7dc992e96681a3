//! Gets and renews the certificates of the ingress, as [`plan`] decides. Each host has its own attempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_model::{
    certificates::{CertificateCommand, CertificateOrigin, SealedValue, host_secret, keys_secret, plan},
    machine::{command::Command, rejection::Rejection, versions},
    secrets::SecretName,
    time::Timestamp,
};
use capstan_raft_store::handle::ProposeOptions;
use futures::{StreamExt, future::join3, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use crate::{
    actors::{Tools, log_clock::LogClock},
    net::tls::issuer::{CertificateOrder, CertifiedPem, OrderError, RenewalWindow},
};

const POLL_EVERY: Duration = Duration::from_secs(1);
/// After a refusal that may last, such as that of a full state.
const REFUSED_WAIT: Duration = Duration::from_secs(10);
const ORDERS_AT_ONCE: usize = 32;
/// The error of an attempt is cut to this length.
const ERROR_CHARS: usize = 500;
/// The time between two questions for the renewal window of a host, unless the CA names one.
const WINDOW_POLL_INTERVAL: Duration = Duration::from_secs(3_600);
/// The bounds of the time that a CA can name.
const WINDOW_POLL_BOUNDS: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(24 * 3_600)];

/// Runs for one term.
pub(super) async fn run(tools: Tools) {
    join3(order_due_certificates(&tools), maintain(&tools), follow_renewal_windows(&tools)).await;
}

/// Starts an attempt for each host whose certificate is due, with one attempt a host at a time. Only orders from an
/// ACME CA wait for the limit of [`ORDERS_AT_ONCE`]. Never returns.
async fn order_due_certificates(tools: &Tools) {
    let mut clock = LogClock::new(tools.clock.monotonic());
    let mut attempts = FuturesUnordered::new();
    let mut in_flight = BTreeSet::<String>::new();
    loop {
        let due = {
            let view = tools.cluster.view();
            plan::due(view.state(), &plan::hosts(view.state()), clock.at(&view, tools.clock.monotonic()))
        };
        for (host, source) in due {
            let has_room = in_flight.len() < ORDERS_AT_ONCE || !source.is_acme();
            if has_room && !in_flight.contains(&host) {
                in_flight.insert(host.clone());
                attempts.push(async move {
                    attempt(tools, &host, source).await;
                    host
                });
            }
        }
        // Drive the running attempts until the next poll.
        let mut poll = std::pin::pin!(sleep(POLL_EVERY));
        loop {
            tokio::select! {
                biased;
                () = &mut poll => break,
                Some(host) = attempts.next() => {
                    in_flight.remove(&host);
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
        let (needs_keys, unused_hosts) = {
            let view = tools.cluster.view();
            let state = view.state();
            let now = clock.at(&view, tools.clock.monotonic());
            let needs_keys = state.certificates.config().is_some() && state.certificates.keys().is_none();
            (needs_keys, plan::unused(state, &plan::hosts(state), now))
        };
        if needs_keys {
            let (public, private) = tools.issuer.generate_keys(tools.clock.wall());
            if let Ok(private) = seal(tools, &keys_secret(), &private).await {
                _ = commit(tools, CertificateCommand::SetKeys { public, private }).await;
            }
        }
        if !unused_hosts.is_empty() {
            _ = commit(tools, CertificateCommand::Forget { hosts: unused_hosts }).await;
        }
    }
}

/// Moves each renewal into the window that its CA suggests, for example before it revokes certificates.
async fn follow_renewal_windows(tools: &Tools) {
    let mut clock = LogClock::new(tools.clock.monotonic());
    // When to ask the CA about each host again. A renewal does not reset it, so a CA that always says "renew now"
    // causes no burst of orders.
    let mut next_poll_at = BTreeMap::<String, Instant>::new();
    loop {
        sleep(POLL_EVERY).await;
        next_poll_at.retain(|_, at| *at > Instant::now());
        let view = tools.cluster.view();
        let state = view.state();
        if !state.allows(versions::V6) {
            continue;
        }
        let Some(config) = state.certificates.config() else { continue };
        let now = clock.at(&view, tools.clock.monotonic());
        let wall = tools.clock.wall();
        let is_current =
            |host: &str, source: &CertificateOrigin| plan::source(state, host).as_ref() == Some(source);
        let due = plan::hosts(state).into_iter().filter(|host| !next_poll_at.contains_key(host)).filter_map(
            |host| {
                let issued = state.certificates.issued(&host).filter(|issued| issued.source.is_acme())?;
                let renew_at = issued.renew_at.filter(|at| *at > now && is_current(&host, &issued.source))?;
                // The CA states its window in wall time, and `renew_at` is in log time.
                let planned = wall.after(renew_at.since(now));
                Some((host, planned, issued.expires_at))
            },
        );
        for (host, planned, expires_at) in Vec::from_iter(due.take(ORDERS_AT_ONCE)) {
            let chain = tools.secret_keys.decrypt(state, &host_secret(&host)).await.unwrap_or_default();
            let window = tools.issuer.renewal_window(config.clone(), chain).await;
            let [interval_min, interval_max] = WINDOW_POLL_BOUNDS;
            let retry_after = window.and_then(|window| window.retry_after);
            let poll_interval = retry_after.unwrap_or(WINDOW_POLL_INTERVAL).clamp(interval_min, interval_max);
            next_poll_at.insert(host.clone(), Instant::now() + poll_interval);
            if let Some(at) = window.and_then(|window| random_time_in(window, planned, expires_at, tools)) {
                let wait = at.since(tools.clock.wall());
                _ = commit(tools, CertificateCommand::Reschedule { host, expires_at, wait }).await;
            }
        }
    }
}

/// Picks a random renewal time in the CA's renewal window, which spreads the load on the CA. Returns `None` if the
/// `planned` time should stay, because it is already in the window or the window is empty.
fn random_time_in(
    window: RenewalWindow,
    planned: Timestamp,
    expires_at: Timestamp,
    tools: &Tools,
) -> Option<Timestamp> {
    let RenewalWindow { start, end, .. } = window;
    // Use at most the first half of the time until the expiry, which leaves time to retry a failed renewal.
    let span = end.since(start).min(expires_at.since(start) / 2).as_nanos();
    if span == 0 || (start..=end).contains(&planned) {
        return None;
    }
    let offset_nanos = u64::try_from(tools.entropy.u128() % span).ok()?;
    Some(start.after(Duration::from_nanos(offset_nanos)))
}

/// Makes one attempt to get a certificate for `host`. Records its start in the state, and its error if it fails. Orders
/// nothing unless the start is known to be committed.
async fn attempt(tools: &Tools, host: &str, source: CertificateOrigin) {
    match commit(tools, CertificateCommand::Begin { host: host.to_owned(), source: source.clone() }).await {
        Ok(true) => {}
        Ok(false) => return,
        Err(_) => return sleep(REFUSED_WAIT).await,
    }
    if let Err(OrderError { reason, retry_after }) = obtain(tools, host, &source).await {
        let error: String =
            reason.chars().take(ERROR_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect();
        tracing::warn!(host, %error, "cannot get a certificate");
        let supports_retry_after = tools.cluster.view().state().allows(versions::V6);
        let host = host.to_owned();
        let retry_after = if supports_retry_after { retry_after } else { Duration::ZERO };
        _ = commit(tools, CertificateCommand::Fail { host, source, error, retry_after }).await;
    }
}

/// Orders a certificate, and stores it encrypted in the state. Does nothing if the host no longer wants one from
/// `source`.
async fn obtain(tools: &Tools, host: &str, source: &CertificateOrigin) -> Result<(), OrderError> {
    let order = {
        let view = tools.cluster.view();
        let state = view.state();
        let is_wanted = plan::source(state, host).as_ref() == Some(source);
        if !is_wanted {
            return Ok(());
        }
        let Some(config) = state.certificates.config().cloned() else { return Ok(()) };
        let secret_name =
            if let CertificateOrigin::Own { secret, .. } = source { secret.clone() } else { keys_secret() };
        let secret =
            tools.secret_keys.decrypt(state, &secret_name).await.map_err(|error| error.to_string())?;
        let replaces = match state.certificates.issued(host) {
            Some(old) if old.source == *source => {
                tools.secret_keys.decrypt(state, &host_secret(host)).await.ok()
            }
            _ => None,
        };
        CertificateOrder {
            host: host.to_owned(),
            source: source.clone(),
            config,
            secret,
            replaces: replaces.unwrap_or_default(),
            now: tools.clock.wall(),
        }
    };
    let CertifiedPem { pem, expires_at } = tools.issuer.issue(order).await?;
    // Retries until the certificate is stored, because CAs limit duplicate orders.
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

/// Proposes a command, and returns whether it was applied. Returns `false` if its outcome is unknown, or if the secrets
/// have changed since it was built. Any other rejection is an error.
async fn commit(tools: &Tools, command: CertificateCommand) -> Result<bool, Rejection> {
    let proposed =
        tools.cluster.propose(Command::Certificates(Box::new(command)), ProposeOptions::progress());
    match proposed.await.map(|committed| committed.reply) {
        Err(_) | Ok(Err(Rejection::SecretsChanged)) => Ok(false),
        Ok(reply) => reply.map(|_| true),
    }
}
