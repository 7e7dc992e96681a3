//! The last wait of `up`. A proxy refuses the visitors of a host until that has a certificate.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use capstan_client::{
    Client, Poller,
    cluster::HostCertificate,
    spin_cycle::UtcTime,
    words::{between, escape},
};
use tokio::time::sleep;

use crate::{Error, Event, Observer};

/// The longest wait for certificates. An order may first wait a minute for new proxies.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The wait continues if a failed order is retried within this time. It covers the first back-off, but not the second.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(30);
/// The time that proxies need to serve a new certificate: they poll each second, and then load it.
const PROXY_RELOAD_TIME: Duration = Duration::from_secs(2);

/// Waits until the ingress hosts of these LRPs have certificates. Returns at once if they have no hosts, as when the
/// ingress is disabled.
pub async fn wait(
    guids: &[String],
    wait_max: Duration,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let mut hosts = BTreeSet::new();
    for guid in guids {
        hosts.extend(client.explain_lrp(guid).await?.routes.into_iter().filter_map(|route| route.host));
    }
    if hosts.is_empty() {
        Ok(())
    } else {
        until_issued(&hosts, wait_max.min(WAIT_MAX), wall_clock, client, observer).await
    }
}

/// Polls until each host has a valid certificate. Fails at the timeout, or once all remaining orders are backing off.
pub async fn until_issued(
    hosts: &BTreeSet<String>,
    wait_max: Duration,
    clock: fn() -> UtcTime,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let mut poller = Poller::new(wait_max);
    let mut last_response = None;
    let mut reload_delay = Duration::ZERO;
    while poller.tick().await {
        last_response = poller.read(client.ingress_certificates()).await?;
        let now = clock();
        let Some(lacking) = &mut last_response else {
            observer.event(Event::Unreachable);
            continue;
        };
        lacking.retain(|certificate| hosts.contains(&certificate.host) && !is_valid(certificate, now));
        if lacking.is_empty() {
            sleep(reload_delay).await;
            return Ok(());
        } else if lacking.iter().all(|certificate| backs_off(certificate, now)) {
            break;
        }
        for certificate in lacking {
            observer.event(Event::Waiting(format!(
                "{} waits for its certificate: {}",
                certificate.host,
                reason(certificate)
            )));
        }
        // Only a certificate that is issued during the wait still has to be loaded by the proxies.
        reload_delay = PROXY_RELOAD_TIME;
    }
    let Some(lacking) = last_response else {
        let text = "the services are deployed, but no node responds about their certificates";
        return Err(Error::timed_out(text, "capstan ingress ls"));
    };
    Err(failure(&lacking))
}

fn is_valid(certificate: &HostCertificate, now: UtcTime) -> bool {
    certificate.expires_at.is_some_and(|end| end > now)
}

/// Whether its order has failed, and no retry comes soon enough to wait for.
fn backs_off(certificate: &HostCertificate, now: UtcTime) -> bool {
    let is_retry_far = certificate.next_attempt_at.is_none_or(|at| between(now, at) > Some(RETRY_WAIT_MAX));
    certificate.error.is_some() && is_retry_far
}

fn wall_clock() -> UtcTime {
    UtcTime::from_unix_nanos(
        UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos().try_into().unwrap_or(u64::MAX),
    )
}

fn reason(certificate: &HostCertificate) -> &str {
    let pending = if certificate.waits_for_proxy { "no proxy runs" } else { "its order is pending" };
    certificate.error.as_deref().unwrap_or(pending)
}

/// Builds the error for hosts that still lack a certificate: a refusal if an order has failed, and otherwise a timeout.
fn failure(lacking: &[HostCertificate]) -> Error {
    let line = |certificate: &HostCertificate| {
        format!("{} has no valid certificate: {}", certificate.host, escape::line(reason(certificate)))
    };
    let lines: Vec<_> = lacking.iter().map(line).collect();
    let text = format!("the services are deployed, but {}", lines.join("\n  and "));
    match lacking.iter().find(|certificate| certificate.error.is_some()) {
        Some(HostCertificate { host, .. }) => {
            let next =
                format!("fix the cause, such as DNS or a closed port 80; then capstan ingress retry {host}");
            Error::refused(text, next)
        }
        None => Error::timed_out(text, "the cluster keeps trying; capstan ingress ls shows the result"),
    }
}
