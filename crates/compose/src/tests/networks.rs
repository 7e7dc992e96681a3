//! The networks of services, now and in stacks of 0.3.0.

use serde_json::{Value, json};

use super::{Project, classic_sample, sample};
use crate::classic::keep_classic_network;

const FILE: &str = "services:
  db: {image: i, networks: {back: {aliases: [sql]}}, restart: 'no', cpus: 1}
  web: {image: i, networks: {back: , front: {aliases: [www]}}}
networks: {back: {internal: true}, front: }
";

fn networks(project: &Project, name: &str) -> Value {
    project.service(name).unwrap().networks().map(|network| (&*network.name, json!(network.names))).collect()
}

#[test]
fn each_network_has_its_own_members_and_aliases() {
    let found = sample(FILE, &[]);
    assert_eq!(networks(&found.project, "db"), json!({ "shop_back": ["db", "sql"] }));
    assert_eq!(
        networks(&found.project, "web"),
        json!({ "shop_back": ["web"], "shop_front": ["web", "www"] })
    );
    assert_eq!(["db", "web"].map(|name| found.manifest(name)["internal"] == true), [true, false]);
}

#[test]
fn only_the_caller_sees_the_alias_of_a_link() {
    let found =
        sample("services: {web: {image: i, links: ['db:sql']}, db: {image: i}, other: {image: i}}", &[]);
    assert_eq!(found.lines, [""; 0]);
    assert_eq!(networks(&found.project, "db"), json!({ "shop": ["db"], "shop_web_links": ["sql"] }));
    assert_eq!(networks(&found.project, "web"), json!({ "shop": ["web"], "shop_web_links": [] }));
    assert_eq!(networks(&found.project, "other"), json!({ "shop": ["other"] }));
    assert_eq!(found.project.services[2].name, "web");
}

#[test]
fn a_classic_stack_has_no_new_fields_and_keeps_its_network() {
    let classic = classic_sample(FILE);
    let mut project = sample(FILE, &[]).project;
    assert_eq!(classic.errors(), [""; 0]);
    assert!(
        classic.notes().contains(&"compose.yaml:2: services.db.cpus: has no effect before cluster version 5")
    );
    assert!(
        classic
            .project
            .services
            .iter()
            .all(|service| service.manifest.extras.is_empty() && service.manifest.own.update.is_none())
    );
    assert!(keep_classic_network(&mut project, &classic.project));
    assert_eq!(networks(&project, "db"), json!({ "shop": ["db", "sql"], "shop_back": ["db", "sql"] }));

    let newer = classic_sample("services: {a: {image: i, dns: 192.0.2.1}, b: {image: i}}");
    assert_eq!(newer.errors(), ["compose.yaml:1: services.a.dns: needs cluster version 5"]);
    assert_eq!(["a", "b"].map(|name| newer.project.service(name).unwrap().has_errors), [true, false]);
}
