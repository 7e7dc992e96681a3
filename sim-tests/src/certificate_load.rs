//! An operator who routes hosts and changes their issuers, a simulated CA, and leaders that die during orders.
//!
//! It runs beside `secret_load`, which rotates and loses the keys. The invariants are `orders_are_sparing.rs`,
//! `orders_are_timely.rs` and `secrets_stay_secret.rs`. Some runs also drain the nodes of proxies, and change hosts in
//! updates that fail: see `sites_stay_online.rs`.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    certificates::{Config, PublicKeys, plan},
    ingress::PROXY,
    machine::{state::State, versions},
    sometimes,
    time::Timestamp,
};
use capstan_node::net::tls::issuer::{CertificateOrder, CertifiedPem, Issuer, OrderError, RenewalWindow};
use futures::future::LocalBoxFuture;
use http::Method;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    calls::Call,
    disk::Loss,
    lrps::FAULTY,
    oracle::Oracle,
    pipelines::{AGAIN, PipelineClient},
    plan::Plan,
    secret_load::PLANTED,
};

/// The CA refuses the first, and never responds for the second.
const HOSTS: [&str; 5] =
    ["a-wrong.example.com", "b-hangs.example.com", "own.example.com", "shop.example.com", "wiki.internal"];
const CONFIG: &str = "/cluster/v1/ingress/config";
const LIFETIME: Duration = Duration::from_secs(30);
const ISSUED_WITHIN: Duration = Duration::from_secs(120);

pub(crate) struct SimIssuer(pub(crate) Arc<Oracle>);

impl Issuer for SimIssuer {
    fn generate_keys(&self, now: Timestamp) -> (PublicKeys, Vec<u8>) {
        (PublicKeys { ca: String::new(), thumbprint: now.to_string() }, format!("{PLANTED} {now}").into())
    }

    /// Issues a fake certificate. For an ACME order, it checks that the servers have the key of the challenge,
    /// refuses some renewals, and refuses or never responds for the two bad hosts.
    fn issue(&self, order: CertificateOrder) -> LocalBoxFuture<'_, Result<CertifiedPem, OrderError>> {
        Box::pin(async move {
            if order.source.is_acme() {
                sleep(Duration::from_secs(2)).await;
                let thumbprint =
                    self.0.committed_state().certificates.keys().map(|keys| keys.thumbprint.clone());
                if thumbprint.as_ref().is_none_or(|thumbprint| !order.secret.ends_with(thumbprint.as_bytes()))
                {
                    self.0.violated(
                        "servers respond to the challenges of the leader",
                        format!("{thumbprint:?}"),
                    );
                }

                let certificates = self.0.committed_state().certificates;
                let is_first_attempt = certificates
                    .attempts(&order.host, &order.source)
                    .is_some_and(|attempts| attempts.count == 1);
                let is_renewal = certificates.issued(&order.host).is_some();
                // The time of the order stands in for a random number.
                if is_first_attempt && is_renewal && order.now.as_secs().is_multiple_of(2) {
                    sometimes!("the CA refuses a renewal");
                    // Up to 60 s, so the retry sometimes comes after the certificate has expired.
                    let retry_after = Duration::from_secs(order.now.as_secs() % 4 * 20);
                    return Err(OrderError { reason: "try again later".to_owned(), retry_after });
                } else if order.host == HOSTS[0] {
                    sometimes!("the CA refuses an order");
                    let retry_after = Duration::from_secs(order.now.as_secs() % 2 * 200);
                    return Err(OrderError { reason: "wrong DNS".to_owned(), retry_after });
                } else if order.host == HOSTS[1] {
                    std::future::pending::<()>().await;
                }
            }
            let pem = format!("{}\n-----END CERTIFICATE-----\n{PLANTED} of a host", order.host);
            Ok(CertifiedPem { pem, expires_at: order.now.after(LIFETIME) })
        })
    }

    /// Suggests an early renewal, the usual one, or one after the expiry.
    fn renewal_window(&self, _: Config, _: Vec<u8>) -> LocalBoxFuture<'_, Option<RenewalWindow>> {
        Box::pin(async move {
            let now = self.0.committed_state().log_time();
            let start = now.after(Duration::from_secs([0, 15, 60][now.as_secs() as usize % 3]));
            Some(RenewalWindow {
                start,
                end: start.after(Duration::from_secs(5)),
                retry_after: Some(LIFETIME),
            })
        })
    }
}

/// Whether the proxy is a system LRP, as that of `ingress enable`: in half of the runs that focus on secrets.
pub(crate) fn has_proxies(plan: &Plan) -> bool {
    let focuses_on_secrets = plan.pipelines.secrets > 1;
    focuses_on_secrets && (4..12).contains(&(plan.seed % 16))
}

/// Changes hosts, issuers and certificates at random, for as long as the faults last.
pub(crate) async fn operate(mut client: PipelineClient, has_faults: bool, has_proxies: bool) {
    loop {
        sleep(Duration::from_millis(client.rng.random_range(200..2_000))).await;
        let state = client.state();
        let route_hosts = |hosts: &[&str]| {
            let mut manifest = manifest(hosts, has_proxies);
            if state.allows(versions::V6) && hosts.len() > 3 {
                manifest["routes"]["hosts"][3] = json!({ "host": hosts[3], "allow": ["10.0.0.0/8"] });
            }
            apply(&manifest)
        };
        let own_certificate = format!("/cluster/v1/secrets/ingress%2Fown%2F{}", HOSTS[2]);
        let call = match client.rng.random_range(0..40) {
            _ if !state.allows(versions::V5) => continue,
            _ if state.lrps.desired(PROXY).is_none() => route_hosts(&HOSTS),
            _ if state.certificates.config().is_none() => configure(0),
            0 => configure(client.rng.random_range(0..2)),
            1 => Call::new(Method::DELETE, CONFIG),
            2..5 => route_hosts(&HOSTS[..client.rng.random_range(3..=HOSTS.len())]),
            5..8 => Call::new(Method::PUT, own_certificate).with_body(format!("{PLANTED} of the operator")),
            8 => Call::new(Method::DELETE, own_certificate),
            9 => retry(HOSTS[client.rng.random_range(0..HOSTS.len())]),
            10..20 if has_faults => {
                kill_ordering_leader(&client, &state);
                continue;
            }
            20..25 if has_proxies && has_faults => {
                let Some(node) = client.shared.world.serving().choose(&mut client.rng).copied() else {
                    continue;
                };
                client.send(&Call::new(Method::POST, format!("/cluster/v1/nodes/{node}/drain"))).await;
                sleep(Duration::from_secs(2)).await;
                Call::new(Method::POST, format!("/cluster/v1/nodes/{node}/undrain"))
            }
            // An update that changes the hosts and fails, because its program does not exist.
            25..33
                if has_proxies && state.lrps.rollout(PROXY).is_some_and(|rollout| rollout.good.is_some()) =>
            {
                let mut faulty = manifest(&HOSTS[client.rng.random_range(1..3)..], true);
                faulty["action"]["run"]["path"] = "missing".into();
                faulty["log_guid"] = FAULTY.into();
                apply(&faulty)
            }
            _ => continue,
        };
        client.send(&call).await;
    }
}

/// Kills and restarts the leader if it is ordering the certificate of `shop.example.com`.
fn kill_ordering_leader(client: &PipelineClient, state: &State) {
    let world = &client.shared.world;
    let attempts =
        plan::source(state, HOSTS[3]).and_then(|source| state.certificates.attempts(HOSTS[3], &source));
    let is_ordering = attempts.is_some_and(|attempts| {
        let is_next_attempt_far = attempts.next_at > state.log_time().after(Duration::from_secs(13));
        attempts.is_open && is_next_attempt_far
    });
    let is_leader = |node: &u64| {
        world.machines.handle(*node).is_some_and(|handle| handle.leadership().borrow().is_some())
    };
    if is_ordering && let Some(leader) = world.serving().into_iter().find(is_leader) {
        sometimes!("the leader is killed during an order");
        world.machines.crash_and_restart(leader, Loss::Process);
    }
}

/// Waits until the good hosts of a healed cluster have their certificates. Then ends the renewals.
pub(crate) async fn settle(client: &mut PipelineClient) {
    let start = Instant::now();
    loop {
        let state = client.state();
        let host_without_certificate = plan::hosts(&state).into_iter().find_map(|host| {
            let source = plan::source(&state, &host)?;
            let is_bad_host = HOSTS[..2].contains(&host.as_str());
            if is_bad_host {
                return None;
            }
            let is_fresh = state.certificates.issued(&host).is_some_and(|issued| {
                issued.source == source && issued.renew_at.is_none_or(|at| at > state.log_time())
            });
            let can_be_issued = !source.is_acme() || plan::proxies_ready_at(&state).is_some();
            (can_be_issued && !is_fresh).then_some((host, source))
        });

        let call = match host_without_certificate {
            _ if start.elapsed() > ISSUED_WITHIN => {
                let found = format!("{:?}", state.certificates);
                return client.shared.calls.oracle().violated("each good host gets a certificate", found);
            }
            // Several faults in a row have caused a long back-off.
            Some((host, source)) => {
                let attempts = state.certificates.attempts(&host, &source);
                let backs_off = attempts.is_some_and(|attempts| attempts.count > 1);
                backs_off.then(|| retry(&host))
            }
            // All good hosts have a certificate. Removing the config and then the LRP ends the renewals.
            None if state.certificates.config().is_some() => Some(Call::new(Method::DELETE, CONFIG)),
            None if state.lrps.desired(PROXY).is_some() => {
                Some(Call::new(Method::DELETE, format!("/v1/desired_lrps/{PROXY}")))
            }
            None => return,
        };
        if let Some(call) = call {
            client.send(&call).await;
        }
        sleep(AGAIN).await;
    }
}

fn configure(directory: u8) -> Call {
    let config = json!({ "acme_directory": format!("https://ca.invalid/{directory}") });
    Call::new(Method::PUT, CONFIG).with_body(config.to_string())
}

fn retry(host: &str) -> Call {
    Call::new(Method::POST, format!("/cluster/v1/ingress/certificates/{host}/retry"))
}

/// Returns the manifest of one LRP that acts both as the proxy and as the sites of `hosts`. With `is_system` it runs on
/// every cell, and otherwise it has one instance.
fn manifest(hosts: &[&str], is_system: bool) -> Value {
    let mut manifest = json!({
        "process_guid": PROXY,
        "domain": PROXY,
        "rootfs": "preloaded:sim",
        "action": { "run": { "path": "serve", "user": "app" } },
        "ports": [8080],
        "health": { "command": ["check", "0", "0"], "every": "5s" },
        "routes": { "hosts": hosts },
    });
    if is_system {
        manifest["everywhere"] = json!({});
        manifest["update"] = json!({ "healthy_for": "500ms", "within": "12s" });
    } else {
        manifest["instances"] = 1.into();
    }
    manifest
}

fn apply(manifest: &Value) -> Call {
    Call::new(Method::PUT, format!("/cluster/v1/lrps/{PROXY}")).with_body(manifest.to_string())
}
