//! Which tasks run again.

use std::collections::BTreeMap;

use capstan_client::cluster::SecretEntry;
use serde_json::json;

use super::sample;
use crate::{
    convert::Service,
    deployed::Marker,
    due::{ServiceAction, ServiceFacts, decide},
};

const FILE: &str = "
services:
  db: {image: d}
  migrate: {image: a, depends_on: [db], secrets: [db]}
  web:
    image: a
    secrets: [token]
    depends_on: {migrate: {condition: service_completed_successfully}}
secrets: {db: {external: true}, token: {external: true}}
";

fn secret(name: &str, revision: u64, outdated: &[&str]) -> SecretEntry {
    let outdated: Vec<_> =
        outdated.iter().map(|guid| json!({"process_guid": guid, "instances": 1})).collect();
    let entry = json!({
        "name": name, "revision": revision, "changed_at": "2026-11-20T14:00:00Z", "used_by": [],
        "outdated": outdated,
    });
    serde_json::from_value(entry).unwrap()
}

/// Whether the task is due, and the markers that a successful `up` leaves.
fn up(deployed: &BTreeMap<String, Marker>, secrets: &[SecretEntry]) -> (bool, BTreeMap<String, Marker>) {
    let (actions, markers) = decided(&facts(deployed), secrets);
    (actions["migrate"] == ServiceAction::Renew, markers)
}

fn facts(deployed: &BTreeMap<String, Marker>) -> BTreeMap<String, ServiceFacts> {
    let of = |name: &str| {
        let marker = deployed.get(name).cloned().unwrap_or_default();
        (name.to_owned(), ServiceFacts { marker, changes: deployed.is_empty(), ..ServiceFacts::default() })
    };
    ["db", "migrate", "web"].map(of).into()
}

fn decided(
    facts: &BTreeMap<String, ServiceFacts>,
    secrets: &[SecretEntry],
) -> (BTreeMap<String, ServiceAction>, BTreeMap<String, Marker>) {
    let mut services = sample(FILE, &[]).project.services;
    let actions = decide(&mut services, facts, secrets).actions;
    let marker = |service: &Service| {
        (service.name.clone(), serde_json::from_str(&service.manifest.lrp.annotation).unwrap())
    };
    (actions, services.iter().map(marker).collect())
}

#[test]
fn a_task_runs_once_after_a_change_of_its_secrets_or_those_of_a_dependant() {
    let (is_due, first) = up(&BTreeMap::new(), &[]);
    assert!(is_due);
    assert!(!up(&first, &[secret("db", 1, &[]), secret("other", 2, &["blog-web"])]).0);

    let changed = [secret("db", 2, &[])];
    let (is_due, second) = up(&first, &changed);
    assert!(is_due);
    assert!(!up(&second, &changed).0);
    assert!(up(&second, &[secret("db", 3, &[])]).0);

    assert!(up(&first, &[secret("token", 2, &["shop-web"])]).0);
    assert!(!up(&first, &[secret("token", 2, &[])]).0, "web has restarted");
}

#[test]
fn a_migration_runs_for_a_new_database_even_if_an_up_leaves_it_out() {
    let deployed = up(&BTreeMap::new(), &[]).1;
    let mut facts = facts(&deployed);
    facts.get_mut("db").unwrap().has_new_volume = true;
    assert_eq!(decided(&facts, &[]).0["migrate"], ServiceAction::Renew);

    facts.remove("migrate");
    let (actions, markers) = decided(&facts, &[]);
    assert!(!actions.contains_key("migrate"));
    assert!(up(&markers, &[]).0);
}

#[test]
fn a_new_secret_restarts_only_its_service() {
    let facts = facts(&up(&BTreeMap::new(), &[]).1);
    let (actions, _) = decided(&facts, &[secret("token", 2, &["shop-web"])]);
    assert!(matches!((&actions["web"], &actions["db"]), (ServiceAction::Restart(_), ServiceAction::Keep)));
}
