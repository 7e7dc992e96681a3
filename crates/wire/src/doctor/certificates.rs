//! Hosts of the ingress that get no certificate.

use std::time::Duration;

use super::{Finding, NextStep, Problem, seen::Observations};
use crate::{
    cluster::{CertificateIssuer, HostCertificate},
    spin_cycle::UtcTime,
    words,
};

pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let failing = seen.best.diagnosis.iter().flat_map(|facts| &facts.failing_certificates);
    failing.map(|certificate| finding(certificate, seen.now)).collect()
}

/// Describes a host whose certificate is missing, expired or about to expire. The advice depends on its issuer.
fn finding(certificate: &HostCertificate, now: UtcTime) -> Finding {
    let host = &certificate.host;
    let time_left = certificate.expires_at.and_then(|end| words::between(now, end));
    let problem = match time_left {
        None if certificate.expires_at.is_none() => format!("{host} has no certificate"),
        None => format!("the certificate of {host} has expired"),
        Some(time_left) => format!("the certificate of {host} expires in {}", words::duration(time_left)),
    };

    let retry = NextStep::run(format!("capstan ingress retry {host}"));
    let (default_reason, next) = match certificate.issuer {
        CertificateIssuer::Own => (
            "Capstan does not renew an own certificate",
            "replace its secret below ingress/own with a new chain and key, or remove that secret".into(),
        ),
        _ if certificate.waits_for_proxy => ("no proxy runs", NextStep::run("capstan ingress ls")),
        CertificateIssuer::Acme => (
            "its renewal is overdue",
            retry.after("check that servers reach the CA, and that DNS leads it to port 80 of a proxy"),
        ),
        CertificateIssuer::Internal => ("its renewal is overdue", retry),
    };

    let wait = certificate.next_attempt_at.and_then(|at| words::between(now, at));
    let next_attempt =
        wait.map(|wait| format!("; next attempt in {}", words::duration(wait))).unwrap_or_default();
    let evidence = format!("{}{next_attempt}", certificate.error.as_deref().unwrap_or(default_reason));
    Finding::new(Problem::CertificateExpires, problem, evidence, next)
        .with_facts(expiry_facts(host, time_left))
}

/// Returns the [`Finding::facts`] of an expiring certificate. It gains one on its last day, and another one when
/// it is invalid, which is when `time_left` is `None`.
pub(super) fn expiry_facts(owner: &str, time_left: Option<Duration>) -> impl Iterator<Item = String> {
    let is_last_day = time_left.is_none_or(|time_left| time_left < Duration::from_secs(24 * 3_600));
    let states = [("expires", true), ("expires today", is_last_day), ("is invalid", time_left.is_none())];
    states
        .into_iter()
        .filter(|(_, holds)| *holds)
        .map(move |(state, _)| format!("the certificate of {owner} {state}"))
}
