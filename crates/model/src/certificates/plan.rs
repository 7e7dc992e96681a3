//! Decides which hosts need a certificate, and which certificates nobody needs.

use std::{collections::BTreeSet, time::Duration};

use super::{CERTIFICATES_MAX, CertificateOrigin, HostRecord, IssuedCertificate, OWN_PREFIX};
use crate::{
    ingress::{PROXY, routes},
    machine::{state::State, versions},
    processes::lrp::guid::ProcessGuid,
    time::Timestamp,
};

/// The seconds after each failure; the last one repeats. Let's Encrypt allows five failures an hour for a host. These
/// make four, and leave one for a new leader or for the user.
const BACK_OFF_SECONDS: [u64; 6] = [15, 120, 600, 3_000, 2 * 3_600, 6 * 3_600];
/// The longest wait that a CA can ask for. Let's Encrypt counts over seven days.
const RETRY_AFTER_LONGEST: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The shortest of the waits before the expiry of a certificate with a usual lifetime.
const WAIT_BEFORE_EXPIRY_MIN: Duration = Duration::from_secs(15 * 60);
/// A running proxy has read its configuration after this time.
const PROXY_STARTUP_TIME: Duration = Duration::from_secs(3);
/// DNS may name any proxy, so orders wait so long after the first for the others.
const PROXIES_WAIT_MAX: Duration = Duration::from_secs(60);
/// A host keeps its back-off if its route returns within this time.
const ATTEMPTS_KEPT: Duration = Duration::from_secs(3_600);

/// The wait after the attempt number `count`, which counts from 1.
pub(super) fn back_off(count: u32) -> Duration {
    mutant!("orders-do-not-back-off", return Duration::from_secs(BACK_OFF_SECONDS[0]));
    Duration::from_secs(BACK_OFF_SECONDS[(count as usize).clamp(1, BACK_OFF_SECONDS.len()) - 1])
}

/// The time of the attempt after one at `at`. It waits for the back-off and for the CA's `retry_after`. But if
/// the certificate in use would expire meanwhile, it waits for half of the remaining time.
pub(super) fn retry_at(
    state: &State,
    host: &str,
    at: Timestamp,
    backoff: Duration,
    retry_after: Duration,
) -> Timestamp {
    let mut retry_after = retry_after.min(RETRY_AFTER_LONGEST);
    mutant!("retry-after-ignored", retry_after = Duration::ZERO);
    mutant!("waits-beyond-expiry", return at.after(backoff.max(retry_after)));
    let in_use = if state.allows(versions::V6) { state.certificates.issued(host) } else { None };
    let Some(&IssuedCertificate { expires_at, renew_at, .. }) = in_use else {
        return at.after(backoff.max(retry_after));
    };
    let until_expiry = expires_at.since(at);
    let delay = if until_expiry.is_zero() {
        // The certificate has expired, so the site is down. Cap the back-off at 50 minutes, or at half the time since
        // the expiry if that is longer.
        backoff.min((at.since(expires_at) / 2).max(back_off(4))).max(retry_after)
    } else if backoff.max(retry_after) < until_expiry {
        backoff.max(retry_after)
    } else {
        sometimes!("the expiry shortens a back-off");
        // The halving has a floor, which is lower for a short-lived certificate.
        let delay_min = renew_at.map_or(WAIT_BEFORE_EXPIRY_MIN, |renew_at| {
            WAIT_BEFORE_EXPIRY_MIN.min(expires_at.since(renew_at) / 8)
        });
        (until_expiry / 2).max(delay_min).max(Duration::from_secs(1)).min(until_expiry)
    };
    at.after(delay)
}

/// The hosts that should have a certificate.
pub fn hosts(state: &State) -> BTreeSet<String> {
    let Some(config) = state.certificates.config() else { return BTreeSet::new() };
    routes::hosts(state).into_iter().chain(config.own_hosts().cloned()).collect()
}

/// Where the certificate of a host has to come from; `None` while the ingress is disabled.
pub fn source(state: &State, host: &str) -> Option<CertificateOrigin> {
    let config = state.certificates.config()?;
    let own_certificate = |name: &str| {
        let name = format!("{OWN_PREFIX}{name}");
        let value = state.secrets.get(&name)?;
        Some(CertificateOrigin::Own {
            secret: name.parse().ok()?,
            revision: value.revision,
            changed_at: value.changed_at,
        })
    };
    let own_wildcard = || {
        let (_, domain) = host.split_once('.')?;
        own_certificate(&format!("_.{domain}"))
    };
    if let Some(origin) = own_certificate(host).or_else(own_wildcard) {
        Some(origin)
    } else if config.is_internal(host) {
        Some(CertificateOrigin::Internal)
    } else {
        Some(CertificateOrigin::Acme { directory: config.acme_directory.clone() })
    }
}

/// Returns the earliest log time at which to obtain a certificate for `host` from `source`: the retry time after
/// earlier attempts, the renewal time of an issued certificate, or else at once. Returns `None` if no renewal is
/// planned, or the cluster has no room for another certificate.
pub fn next_attempt(state: &State, host: &str, source: &CertificateOrigin) -> Option<Timestamp> {
    let certificates = &state.certificates;
    match (certificates.attempts(host, source), certificates.issued(host)) {
        (Some(attempts), _) => Some(attempts.next_at),
        (None, Some(issued)) if issued.source == *source => issued.renew_at,
        _ => certificates.has_room_for(host).then_some(Timestamp::ZERO),
    }
}

/// Returns the log time from which all proxies should respond to ACME challenges, or `None` while none runs. It is at
/// most `PROXIES_WAIT_MAX` after the start of the first.
pub fn proxies_ready_at(state: &State) -> Option<Timestamp> {
    let guid: ProcessGuid = PROXY.parse().expect("the guid of the proxy is valid");
    let records = state.lrps.groups_of(&guid).flat_map(|(_, group)| group.records());
    let running_since: Vec<_> =
        records.map(|(_, actual)| actual.is_running().then_some(actual.since)).collect();
    let first_start = running_since.iter().flatten().min()?;
    let deadline = first_start.after(PROXIES_WAIT_MAX);
    let ready_times = running_since.iter().map(|start| match start {
        Some(start) => start.after(PROXY_STARTUP_TIME).min(deadline),
        None => deadline,
    });
    ready_times.max()
}

/// Returns the hosts that are due for an attempt to get a certificate, with its source. Those with the fewest attempts
/// come first. ACME orders wait until the proxies are ready.
pub fn due(state: &State, hosts: &BTreeSet<String>, now: Timestamp) -> Vec<(String, CertificateOrigin)> {
    if state.is_held() || state.certificates.keys().is_none() {
        return Vec::new();
    }
    let can_order = proxies_ready_at(state).is_some_and(|at| at <= now);
    let if_due = |host: &String| {
        let source = source(state, host).filter(|source| can_order || !source.is_acme())?;
        let due_at = next_attempt(state, host, &source)?;
        if due_at <= now { Some((host.clone(), source)) } else { None }
    };
    let mut due: Vec<_> = hosts.iter().filter_map(if_due).collect();
    due.sort_by_key(|(host, source)| {
        state.certificates.attempts(host, source).map(|attempts| attempts.count)
    });
    due
}

/// The hosts to forget. One without a route keeps its certificate until it expires, because CAs limit duplicates.
pub fn unused(state: &State, routed_hosts: &BTreeSet<String>, now: Timestamp) -> Vec<String> {
    // A restored cluster changes nothing before its release.
    if state.is_held() {
        return Vec::new();
    }
    // `None` means that a record has nothing to keep. It sorts before every time, and so counts as expired.
    let kept_until = |record: &HostRecord| {
        // A certificate from a user's secret can be read from there again.
        let issued = record.issued.as_ref().filter(|issued| !issued.source.is_user_supplied());
        let expires_at = issued.map(|issued| issued.expires_at);
        let backoff_kept_until =
            record.attempts.as_ref().map(|attempts| attempts.next_at.after(ATTEMPTS_KEPT));
        expires_at.max(backoff_kept_until)
    };
    let unrouted = state.certificates.iter().filter(|(host, _)| !routed_hosts.contains(*host));
    let mut unrouted: Vec<_> = unrouted.map(|(host, record)| (kept_until(record), host)).collect();
    unrouted.sort_unstable();

    // Forget all whose time is over, and as many more as are needed to stay within the limit.
    let expired_count = unrouted.partition_point(|(kept_until, _)| *kept_until <= Some(now));
    let excess_count = (routed_hosts.len() + unrouted.len()).saturating_sub(CERTIFICATES_MAX);
    unrouted.into_iter().take(expired_count.max(excess_count)).map(|(_, host)| host.to_owned()).collect()
}
