//! Clients that call webhooks, run, pause and resume triggers, and push changed schedules. Faults strike the
//! leader around each due time.
//!
//! The invariants are `schedules_fire_once.rs`, `ends_fire_once.rs`, `incidents_follow_problems.rs` and
//! `pauses_last.rs`.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    requests::triggers::{Overlap, TriggerSource},
    sometimes,
};
use http::{HeaderName, Method, StatusCode};
use rand::{RngExt, rngs::SmallRng};
use serde_json::json;
use tokio::time::Instant;

use crate::{
    calls::Call,
    faults::{Fault, NetworkFault, Planned, ProcessFault, Target},
    pipelines::{self, AGAIN, PipelineClient},
    secret_load::PLANTED,
};

/// The time with faults, in plans that are about triggers. It has three due times.
pub(crate) const SAFETY: Duration = Duration::from_secs(190);
/// A healed cluster serves the due times that have passed within this time.
const SERVED_WITHIN: Duration = Duration::from_secs(90);

/// Triggers that clients may run.
const SCHEDULES: [&str; 4] = ["tick/together", "tick/strict", "slow/skip", "slow/wait"];
const OTHERS: [&str; 3] = ["tick/hook", "follow/tick", "echo/follow"];

const TICK: &str = "
args: {fails: '0'}
triggers:
  together: {cron: '* * * * *', overlap: together}
  strict: {cron: '* * * * *', late: LATE, args: {fails: '1'}}
  hook: {webhook: hook, args: {fails: '${{ body.fails }}'}}
steps:
  only: {run: [work, '800', '${{ args.fails }}']}
";

const SLOW: &str = "
triggers:
  skip: {cron: '* * * * *'}
  wait: {cron: '* * * * *', overlap: wait}
steps:
  only: {sleep: 70s}
";

/// This and the next one would start each other without end.
const FOLLOW: &str = "
args: {cause: {}}
triggers:
  tick: {after: request/tick, args: CAUSE}
  echo: {after: request/echo, args: CAUSE}
  failed: {after: request/again, state: [FAIL, STOPPED], args: CAUSE}
  lost: {after: 'node/*', args: CAUSE}
  missed: {after: 'trigger/*', args: CAUSE}
  problem: {after: 'problem/*', args: CAUSE}
steps:
  only: {run: [moody, '200', '1']}
";

const ECHO: &str = "
args: {cause: {}}
triggers:
  follow: {after: request/follow, state: COMPLETE, args: CAUSE}
steps:
  only: {sleep: 100ms}
";

/// Returns the name and the text of each spec with triggers, with the placeholders `CAUSE` and `LATE` filled in.
pub(crate) fn files(rng: &mut SmallRng) -> Vec<(String, String)> {
    let cause = "{cause: '${{ event.name }}:${{ event.state }}:${{ event.id }}'}";
    let late = format!("{}s", rng.random_range(1..=3));
    let file = |(name, text): (&str, &str)| {
        (format!("{name}.yaml"), text.replace("CAUSE", cause).replace("LATE", &late))
    };
    [("tick", TICK), ("slow", SLOW), ("follow", FOLLOW), ("echo", ECHO)].map(file).into()
}

/// Plans a fault of the leader around each due time. A run begins at a full minute. Some of these faults outlast the
/// next due time too.
pub(crate) fn faults(rng: &mut SmallRng, safety: Duration) -> Vec<Planned> {
    let around = |minute: u64| {
        // From 600 ms before the due time to 100 ms after it.
        let at_ms = minute * 60_000 - 600 + rng.random_range(0..700);
        let outlasts_next_due_time = rng.random_bool(0.15);
        let lasts_ms = if outlasts_next_due_time { 65_000 } else { rng.random_range(500..6_000) };
        let fault = match rng.random_range(0..5) {
            0 => Fault::Process(ProcessFault::Kill(Target::Leader)),
            1 => Fault::Process(ProcessFault::KillMany(Target::Leader, 2)),
            2 => Fault::Process(ProcessFault::Pause(Target::Leader)),
            _ => Fault::Network(NetworkFault::Isolate(Target::Leader)),
        };
        Planned { at: Duration::from_millis(at_ms), lasts: Duration::from_millis(lasts_ms), fault }
    };
    (1..=safety.as_secs() / 60).map(around).collect()
}

/// Sets the secret of the webhook, which the specs need.
pub(crate) async fn set_up(client: &mut PipelineClient) {
    if client.state().secrets.get("hook").is_none() {
        client.write(&Call::new(Method::PUT, "/cluster/v1/secrets/hook").with_body(hook_secret())).await;
    }
}

/// Does one random thing: pushes the specs, pauses, resumes or runs a trigger, calls the webhook, or lists the
/// triggers. The width of a range is its weight.
pub(crate) async fn act(client: &mut PipelineClient) {
    let state = client.state();
    let trigger_names = [&SCHEDULES[..], &OTHERS].concat();
    let paused = state.triggers.iter().find(|(_, trigger)| trigger.paused.is_some());
    match (client.rng.random_range(0..40), paused) {
        (0, _) => client.push().await,
        (1..3, _) => {
            let name = trigger_names[client.rng.random_range(0..trigger_names.len())];
            change(client, name, "pause").await;
        }
        (3..10, Some((name, _))) => change(client, name, "resume").await,
        (10..13, _) => {
            let name = SCHEDULES[client.rng.random_range(0..SCHEDULES.len())];
            client.start(&format!("/cluster/v1/triggers/{name}/run"), &json!({})).await;
        }
        (13..23, _) => deliver(client).await,
        _ => drop(client.send(&Call::new(Method::GET, "/cluster/v1/triggers")).await),
    }
}

async fn change(client: &mut PipelineClient, name: &str, verb: &str) {
    client.write(&Call::new(Method::POST, format!("/cluster/v1/triggers/{name}/{verb}"))).await;
}

/// Calls the webhook twice with one delivery id. Checks that at most one request starts, and that only a caller with
/// the secret is authorized. One caller in ten has a wrong token.
async fn deliver(client: &mut PipelineClient) {
    let knows_secret = client.rng.random_bool(0.9);
    let body = json!({ "fails": client.rng.random_range(0..2).to_string() });
    let token = if knows_secret { hook_secret() } else { "another".into() };
    let call = Call::new(Method::POST, "/cluster/v1/hooks/tick/hook")
        .with_body(body.to_string())
        .with(HeaderName::from_static("x-gitlab-token"), &token)
        .with(HeaderName::from_static("x-gitlab-event-uuid"), &client.rng.random::<u64>().to_string());
    let has_triggers = !client.state().triggers.is_empty();
    let responses: Vec<_> =
        [client.send(&call).await, client.send(&call).await].into_iter().flatten().collect();
    let ids: Vec<_> = responses.iter().filter_map(pipelines::created).collect();
    sometimes!("a webhook is delivered twice", ids.len() == 2);

    let oracle = client.shared.calls.oracle();
    // If log time jumps, the cluster may have forgotten the first delivery.
    let has_started_twice = ids.iter().collect::<BTreeSet<_>>().len() > 1 && !oracle.was_clock_off();
    let is_auth_result_wrong = responses.iter().any(|response| {
        let is_authorized = response.status() != StatusCode::UNAUTHORIZED;
        is_authorized != knows_secret
    });
    if has_started_twice || (is_auth_result_wrong && has_triggers) {
        let found = format!("{call:?} was answered {responses:?}");
        oracle.violated("a delivery starts one request, if its caller knows the secret", found);
    }
}

/// Waits until a healed cluster has served all due times. Then pauses the schedules, so that the log can rest.
pub(crate) async fn settle(client: &mut PipelineClient) {
    let start = Instant::now();
    let healed_at = client.state().log_time();
    loop {
        let state = client.state();
        let mut active =
            state.triggers.iter().filter(|(_, trigger)| trigger.next.is_some() && trigger.paused.is_none());
        let Some((name, trigger)) = active.next() else { return };
        let waits_for_previous_run =
            matches!(trigger.when, TriggerSource::Cron { overlap: Overlap::Wait, .. })
                && trigger.running().is_some();
        let has_served_due_times = trigger.next > Some(healed_at);
        if start.elapsed() > SERVED_WITHIN {
            let found = format!("healed at {healed_at}, and {name} is {trigger:?}");
            return client.shared.calls.oracle().violated("a healed cluster serves its schedules", found);
        } else if waits_for_previous_run || has_served_due_times {
            change(client, name, "pause").await;
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// The secret of the webhook. It is not part of another value, so a search for it finds only this secret.
fn hook_secret() -> String {
    format!("{PLANTED}-hook")
}
