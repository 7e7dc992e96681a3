//! The last wait of `up`. A proxy refuses the visitors of a host until that has a certificate.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{Client, cluster::HostCertificate};
use capstan_model::ingress::declared::HOSTS;
use tokio::time::{Instant, sleep};

use super::plan::ProjectPlan;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    lrp::progress::Progress,
    text::{escape, time::between},
};

/// An order may first wait a minute for new proxies.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Longer than the first back-off, and shorter than the second.
const RETRY_AWAITED: Duration = Duration::from_secs(30);
/// Proxies poll each second, and then load a new certificate.
const PROXIES_FOLLOW: Duration = Duration::from_secs(2);

/// Waits for the hosts of the planned services. They have none while the ingress is disabled.
pub(super) async fn wait(
    plan: &ProjectPlan,
    wait_max: Duration,
    client: &Client,
    console: &mut Console,
) -> Result<(), Failure> {
    let mut hosts = BTreeSet::new();
    for (service, _) in plan.actions() {
        if !service.is_task && service.manifest.lrp.routes.contains_key(HOSTS) {
            hosts.extend(
                client.explain_lrp(service.guid()).await?.routes.into_iter().filter_map(|route| route.host),
            );
        }
    }
    if hosts.is_empty() {
        Ok(())
    } else {
        until_issued(&hosts, wait_max.min(WAIT_MAX), client, console).await
    }
}

pub(super) async fn until_issued(
    hosts: &BTreeSet<String>,
    wait_max: Duration,
    client: &Client,
    console: &mut Console,
) -> Result<(), Failure> {
    let (started, mut progress) = (Instant::now(), Progress::new(console));
    // Its bar would count instances.
    progress.clear();
    let mut delay = Duration::ZERO;
    loop {
        let listed = client.ingress_certificates().await.map_err(Failure::from);
        let (now, is_late) = ((console.now)(), started.elapsed() >= wait_max);
        match listed {
            Ok(mut lacking) => {
                lacking.retain(|it| hosts.contains(&it.host) && it.expires_at.is_none_or(|end| end <= now));
                let backs_off = |it: &HostCertificate| {
                    it.error.is_some()
                        && it.next_attempt_at.is_none_or(|at| between(now, at) > Some(RETRY_AWAITED))
                };
                if lacking.is_empty() {
                    sleep(delay).await;
                    return Ok(());
                } else if is_late || lacking.iter().all(backs_off) {
                    return Err(failure(&lacking));
                }
                for it in &lacking {
                    progress.say_once(
                        format!("{} waits for its certificate: {}", it.host, reason(it)),
                        console,
                    )?;
                }
            }
            Err(failure) if !failure.is_unavailable() => return Err(failure),
            Err(_) if is_late => {
                let text = "the services are deployed, but no node responds about their certificates";
                return Err(Failure::new(Exit::Unknown, text, "capstan ingress ls"));
            }
            Err(_) => progress.show_silence(console)?,
        }
        delay = PROXIES_FOLLOW;
        progress.pause().await;
    }
}

fn reason(certificate: &HostCertificate) -> &str {
    let pending = if certificate.waits_for_proxy { "no proxy runs" } else { "its order is pending" };
    certificate.error.as_deref().unwrap_or(pending)
}

fn failure(lacking: &[HostCertificate]) -> Failure {
    let line =
        |it: &HostCertificate| format!("{} has no valid certificate: {}", it.host, escape::line(reason(it)));
    let lines: Vec<_> = lacking.iter().map(line).collect();
    let text = format!("the services are deployed, but {}", lines.join("\n  and "));
    match lacking.iter().find(|it| it.error.is_some()) {
        Some(HostCertificate { host, .. }) => {
            let next =
                format!("fix the cause, such as DNS or a closed port 80; then capstan ingress retry {host}");
            Failure::new(Exit::Refused, text, next)
        }
        None => {
            Failure::new(Exit::Unknown, text, "the cluster keeps trying; capstan ingress ls shows the result")
        }
    }
}
