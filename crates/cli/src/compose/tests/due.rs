//! Which tasks run again.

use std::collections::BTreeMap;

use capstan_client::cluster::SecretEntry;
use serde_json::json;

use super::sample;
use crate::compose::{convert::Service, deployed::Marker, due::mark};

const FILE: &str = "
services:
  migrate: {image: a, secrets: [db]}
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
    let mut services = sample(FILE, &[]).project.services;
    let is_due = mark(&mut services, deployed, secrets).contains("migrate");
    let marker = |service: &Service| {
        (service.name.clone(), serde_json::from_str(&service.manifest.lrp.annotation).unwrap())
    };
    (is_due, services.iter().map(marker).collect())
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
