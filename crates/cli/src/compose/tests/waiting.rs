//! How the waits of `up` end.

use std::time::Duration;

use capstan_client::{Client, spin_cycle::UtcTime};
use serde_json::{Value, json};

use crate::{
    compose::{certificates::until_issued, watch::Watch},
    console::Console,
    failure::{Exit, Failure},
    testing::{node, ok},
};

async fn responding(bodies: Vec<Value>) -> Client {
    let replies = bodies.iter().map(|body| ok("GET ", body.to_string())).collect();
    Client::new(vec![node(replies).await]).unwrap()
}

fn assert_end(result: Result<(), Failure>, exit: Exit, part: &str) {
    match result {
        Ok(()) => assert_eq!(exit, Exit::Done, "{part}"),
        Err(Failure::Message(it)) => assert!(it.exit == exit && it.text.contains(part), "{part}: {it:?}"),
        Err(other) => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn up_succeeds_only_once_its_hosts_have_certificates() {
    let (past, soon, later) =
        (Some("2026-11-20T14:00:00Z"), Some("2026-11-20T14:17:15Z"), Some("2026-11-20T14:19:00Z"));
    let list = |expires_at: Option<&str>, retry_at: Option<&str>| {
        json!([
            { "host": "a.test", "issuer": "acme", "waits_for_proxy": false, "expires_at": expires_at,
              "next_attempt_at": retry_at, "error": retry_at.map(|_| "NXDOMAIN") },
            { "host": "foreign.test", "issuer": "acme", "waits_for_proxy": false },
        ])
    };
    let refused = "the services are deployed, but a.test has no valid certificate: NXDOMAIN";
    let console = &mut Console::of_process();
    console.now = || UtcTime::parse("2026-11-20T14:17:00Z").unwrap();
    for (lists, secs, exit, part) in [
        (vec![list(None, None), list(None, soon), list(later, None)], 60, Exit::Done, ""),
        (vec![list(later, later)], 60, Exit::Done, ""),
        (vec![list(None, later), list(later, None)], 60, Exit::Refused, refused),
        (vec![list(past, soon)], 0, Exit::Refused, refused),
        (vec![list(None, None)], 0, Exit::Unknown, "its order is pending"),
    ] {
        let (hosts, client) = (["a.test".to_owned()].into(), responding(lists).await);
        assert_end(until_issued(&hosts, Duration::from_secs(secs), &client, console).await, exit, part);
    }
}

#[tokio::test]
async fn the_loser_of_two_deployments_learns_of_the_other() {
    let update = json!({ "version": 3, "stage": "rolling", "instances": 1, "updated": 0, "replacing": 0, "waits_for": "" });
    let client = responding(vec![json!({ "process_guid": "web", "update": update, "versions": [] })]).await;
    let text = "another deployment has changed web at the same time: version 3 has replaced your version 2";
    assert_end(Watch::of_version(2).poll(&client, "web", true).await, Exit::Refused, text);
}
