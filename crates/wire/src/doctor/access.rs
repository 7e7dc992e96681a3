//! Encryption and authentication.

use std::{collections::BTreeSet, time::Duration};

use super::{Finding, NextStep, Problem, list, seen::Observations};
use crate::{cluster::CertificateStatus, words};

/// The time that an operator may need to get a new certificate.
const EXPIRES_IN: Duration = Duration::from_secs(14 * 24 * 3_600);

/// Reports weak authentication, tokens with too many rights, expiring certificates and unencrypted calls.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let certificates = seen.diagnoses().filter_map(|(node, facts)| {
        let certificate = facts.certificate.as_ref()?;
        expiring_certificate(node, certificate, seen)
    });
    auth_off(seen)
        .into_iter()
        .chain(work_is_admin(seen))
        .chain(unconfined_monitoring_tokens(seen))
        .chain(misspelt_roles(seen))
        .chain(certificates)
        .chain(plain_http(seen))
        .collect()
}

fn auth_off(seen: &Observations<'_>) -> Option<Finding> {
    let is_off = seen.best.diagnosis.as_ref().is_some_and(|facts| !facts.auth_required);
    (is_off && !seen.is_dev_cluster()).then(|| {
        Finding::new(
            Problem::AuthOff,
            "anybody who reaches a node can run programs on all of them",
            "calls need no token, and other machines can reach the nodes",
            NextStep::run("capstan auth require"),
        )
    })
}

/// Reports the nodes whose jobs, tasks or instances can read the node's keys.
fn work_is_admin(seen: &Observations<'_>) -> Option<Finding> {
    // In a development cluster without authentication, every process of the machine is an admin anyway.
    let nodes =
        seen.nodes_where(|facts| facts.work_is_admin && (facts.auth_required || !seen.is_dev_cluster()));
    (!nodes.is_empty()).then(|| {
        Finding::new(
            Problem::WorkIsAdmin,
            format!("jobs, tasks and instances can read the keys of {}", seen.node_names(&nodes)),
            "they run as the user of the node, or cell.allow_root lets them run as root",
            NextStep::run("capstan isolate").after(format!("on {}, as root", seen.node_names(&nodes))),
        )
    })
}

fn unconfined_monitoring_tokens(seen: &Observations<'_>) -> Option<Finding> {
    let count = seen.best.diagnosis.as_ref()?.unconfined_tokens;
    (count > 0).then(|| {
        Finding::new(
            Problem::MonitoringReadsRequests,
            "tokens for monitoring and proxies can read and start requests",
            format!("tokens with only the roles metrics and endpoints: {count}"),
            NextStep::run("capstan auth set --confine-monitoring true"),
        )
    })
}

/// Reports the tokens with a role that misspells its project, and advises to revoke the first.
fn misspelt_roles(seen: &Observations<'_>) -> Option<Finding> {
    let tokens = &seen.best.diagnosis.as_ref()?.misspelt_tokens;
    // Each entry is `ID (ROLE)`.
    let first_id = tokens.first()?.split(' ').next()?;
    Some(Finding::new(
        Problem::MonitoringReadsRequests,
        "tokens have rights in all projects, because a role misspells its project",
        format!("tokens: {}", tokens.join(", ")),
        NextStep::run(format!("capstan token revoke {first_id}")).after("create a token with the right role"),
    ))
}

/// Reports a certificate of a node that has expired, or expires within [`EXPIRES_IN`].
fn expiring_certificate(
    node: u64,
    certificate: &CertificateStatus,
    seen: &Observations<'_>,
) -> Option<Finding> {
    let CertificateStatus { file, expires_at } = certificate;
    let time_left = words::between(seen.now, *expires_at);
    let node_name = seen.node_names(&[node]);
    let problem = match time_left {
        None => format!("the certificate of {node_name} has expired: callers refuse it"),
        Some(time_left) if time_left < EXPIRES_IN => {
            format!("the certificate of {node_name} expires in {}", words::duration(time_left))
        }
        Some(_) => return None,
    };
    Some(
        Finding::new(
            Problem::CertificateExpires,
            problem,
            format!("{file} is valid until {}", words::when(*expires_at, seen.now)),
            format!("on {node_name}, put a new certificate into {file}: the node reads it within a minute"),
        )
        .with_facts(super::certificates::expiry_facts(&node_name, time_left)),
    )
}

fn plain_http(seen: &Observations<'_>) -> Option<Finding> {
    let callers: BTreeSet<&str> =
        seen.diagnoses().flat_map(|(_, facts)| &facts.plain_http).map(String::as_str).collect();
    // Before version 2, the cluster has no certificate authority.
    (seen.has_members() && !callers.is_empty()).then(|| {
        let callers: Vec<&str> = callers.into_iter().collect();
        Finding::new(
            Problem::PlainHttp,
            "other machines call without encryption, so others can read their tokens",
            format!("calls came from {} within a day", list(&callers)),
            NextStep::run("capstan settings set plain_http loopback")
                .after("let them use https:// and the certificate of capstan cluster ca; then"),
        )
    })
}
