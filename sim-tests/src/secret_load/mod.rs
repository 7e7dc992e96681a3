//! Clients that set, delete and rotate secrets and run steps that use them, while nodes lose their keys.
//!
//! Every value begins with [`PLANTED`], so a search finds it anywhere. The invariant is
//! `secrets_stay_secret.rs`.

pub(crate) mod keys;

use std::time::Duration;

use bytes::Bytes;
use capstan_model::sometimes;
use http::{Method, Response};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::json;
use tokio::time::Instant;

use crate::{
    calls::Call,
    disk::Loss,
    oracle::Oracle,
    pipelines::{AGAIN, PipelineClient},
    world::World,
};

pub(crate) const PLANTED: &str = "planted-value";
/// The environment variables of the secrets.
const VARIABLES: [&str; 4] = ["ONE", "TWO", "SHOP_DB", "SHOP_TLS"];
/// Every node of a healed cluster has all keys within this time.
const FETCHED_WITHIN: Duration = Duration::from_secs(60);

/// The secret of a variable, such as `shop/db`.
pub(crate) fn secret_of(variable: &str) -> String {
    variable.to_lowercase().replace('_', "/")
}

pub(crate) fn has_planted(bytes: &[u8]) -> bool {
    bytes.windows(PLANTED.len()).any(|part| part == PLANTED.as_bytes())
}

pub(crate) fn check_response(oracle: &Oracle, response: &Response<Bytes>) {
    if has_planted(response.body()) {
        oracle.violated("no response has the value of a secret", format!("{response:?}"));
    }
}

/// Makes one random call: deletes, lists or sets secrets, rotates their key during a write, or runs a step that uses
/// a secret.
pub(crate) async fn act(client: &mut PipelineClient) {
    let variable = VARIABLES[client.rng.random_range(0..VARIABLES.len())];
    let secret = secret_of(variable);
    let path = format!("/cluster/v1/secrets/{secret}");
    let value = format!("{PLANTED}-{}", client.rng.random::<u32>());
    let put = Call::new(Method::PUT, &path).with_body(value);
    let rotate = Call::new(Method::POST, "/cluster/v1/secrets/rotate");
    match client.rng.random_range(0..12) {
        0 => drop(client.write(&Call::new(Method::DELETE, path)).await),
        1 => drop(client.send(&Call::new(Method::GET, "/cluster/v1/secrets")).await),
        2..5 => {
            // The new key may become current while the value is on its way.
            let mut second_client = client.shared.client(client.rng.random());
            let wait = Duration::from_millis(client.rng.random_range(0..15));
            let delayed_put = async {
                tokio::time::sleep(wait).await;
                second_client.write(&put).await
            };
            futures::future::join(client.send(&rotate), delayed_put).await;
        }
        5..8 => drop(client.write(&put).await),
        _ => {
            let secrets = format!("secrets: {{{variable}: {secret}}}, env: {{SENT_SECRETS: {variable}}}");
            let step = format!("{{run: [moody, '500', '1'], retry: 2, {secrets}}}");
            let files = [json!({ "path": "own.yaml", "text": format!("steps: {{only: {step}}}") })];
            client.start("/cluster/v1/runs", &json!({ "spec": "own.yaml", "files": files })).await;
        }
    }
}

/// Now and then deletes the keys of a node and restarts it. It does so only if at least three nodes serve and each of
/// them has these keys, so that no key is lost for good.
pub(crate) async fn lose_keys(world: World, seed: u64) {
    let machines = &world.machines;
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        tokio::time::sleep(Duration::from_millis(rng.random_range(5_000..30_000))).await;
        let node = machines.net.any(&mut rng);
        let serving = world.serving();
        let keys = machines.machine(node).keys().clone();
        let has_all = |other: &u64| keys.iter().all(|key| machines.machine(*other).keys().contains(key));
        if !keys.is_empty()
            && serving.len() > 2
            && serving.iter().all(has_all)
            && machines.handle(node).is_some()
        {
            sometimes!("a node loses the keys of its secrets");
            machines.crash_and_restart(node, Loss::Process);
            machines.machine(node).keys().clear();
        }
    }
}

/// Waits until every node of a healed cluster can decrypt every secret.
pub(crate) async fn settle(world: &World) {
    let machines = &world.machines;
    let start = Instant::now();
    loop {
        let state = machines.oracle.committed_state();
        let lacking = world.serving().into_iter().find_map(|node| {
            let keys = machines.machine(node).keys().clone();
            for (name, secret) in state.secrets.iter() {
                let can_decrypt = keys.iter().any(|key| key.open(name, secret).is_some());
                if !can_decrypt {
                    return Some((node, (name, secret)));
                }
            }
            None
        });
        let Some((node, secret)) = lacking else { return };
        if start.elapsed() > FETCHED_WITHIN {
            let found = format!("node {node} has no key for {secret:?}");
            return machines
                .oracle
                .violated("every node of a healed cluster can decrypt every secret", found);
        }
        tokio::time::sleep(AGAIN).await;
    }
}
