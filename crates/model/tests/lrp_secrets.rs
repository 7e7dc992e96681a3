//! The rules for the secrets and variables of LRPs and tasks.

use std::sync::Arc;

use capstan_model::{
    cluster::{
        members::{KeyHash, Raise},
        settings::PlainHttp,
    },
    ids::{ClusterId, NodeId},
    machine::{
        command::{Act, Command, Entry},
        rejection::Rejection,
        versions,
    },
    placement::{
        assignment::HostReport,
        auction::{self, Auction, work::work},
    },
    processes::{
        lrp::{
            action::EnvVar,
            actual::{ActualKey, InstanceKey},
            cell::{Announcement, Capacity, RootfsProviders},
            command::{Apply, Desire, LrpCommand},
            crash,
            definition::{Definition, Update},
            rollout::Rules,
            validate,
        },
        task::{
            self,
            command::{DesireTask, TaskCommand},
        },
    },
    secrets::{KeyId, SecretsCommand},
    time::Timestamp,
};
use capstan_types::cluster::CrashCause;

use crate::common::{Replica, command_id, entry, incarnation, joined, sealed};

const BODY: &str = r#"{"process_guid": "web", "task_guid": "t", "domain": "d", "rootfs": "preloaded:host",
    "instances": 1, "action": {"run": {"path": "p", "user": "u"}}, "secrets": {"DB": "shop/db"}}"#;

fn apply(replica: &mut Replica, command: Command) -> Result<(), Rejection> {
    let index = replica.state.index() + 1;
    let seq = if command.has_natural_key() { 0 } else { index };
    let command = sealed(command_id(1, 1, seq), None, command);
    replica.apply(index, &entry(index, vec![], vec![command])).replies[0].1.clone().map(drop)
}

/// Two cells.
fn cluster(version: u32) -> Replica {
    let mut replica = Replica::default();
    for node in 1..=2 {
        apply(&mut replica, Command::NodeJoined(joined(node, 1))).unwrap();
        let cell = Announcement {
            incarnation: incarnation(node, 1),
            zone: "z".into(),
            capacity: Capacity { memory_mb: 1_000, disk_mb: 1_000, containers: 10 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Default::default(),
            network: None,
        };
        apply(&mut replica, Command::Lrp(LrpCommand::AnnounceCell(Box::new(cell)))).unwrap();
    }
    apply(&mut replica, Command::FoundCluster { cluster: ClusterId(1) }).unwrap();
    let keys = [1, 2].map(|node: u8| (NodeId(node.into()), KeyHash([node; 32]))).to_vec();
    let raise = Raise { to: version, keys, authority: None, plain_http: PlainHttp::Loopback };
    let raise = Entry::V2 { time: replica.state.log_time(), act: Act::Raise(Box::new(raise)) };
    replica.apply(replica.state.index() + 1, &raise);
    replica
}

fn put_secret(replica: &mut Replica) {
    let name = "shop/db".parse().unwrap();
    let key = KeyId(1);
    apply(replica, Command::Secrets(SecretsCommand::UseKey { key, replaces: None })).unwrap();
    let put = SecretsCommand::Put { name, revision: 1, key, sealed: vec![0; 40].into() };
    apply(replica, Command::Secrets(put)).unwrap();
}

fn desire_lrp() -> Command {
    let lrp = validate::desired(&serde_json::from_str(BODY).unwrap()).unwrap();
    let guid = lrp.process_guid;
    let definition = Arc::new(lrp.definition);
    Command::Lrp(LrpCommand::Desire(Arc::new(Desire {
        guid,
        definition,
        changeable: lrp.changeable,
        draw: 1,
    })))
}

#[test]
fn lrps_and_tasks_need_their_secrets() {
    let (guid, definition) = task::validate::task(&serde_json::from_str(BODY).unwrap()).unwrap();
    let task = TaskCommand::Desire(Arc::new(DesireTask { guid, definition: Arc::new(definition) }));
    for command in [desire_lrp(), Command::Task(task)] {
        let mut replica = cluster(versions::V4);
        let missing = Rejection::NoSuchSecret { name: "shop/db".parse().unwrap() };
        assert_eq!(apply(&mut replica, command.clone()), Err(missing));
        put_secret(&mut replica);
        assert_eq!(apply(&mut replica, command), Ok(()));
    }
}

#[test]
fn the_order_of_different_variables_makes_no_version_from_version_5_on() {
    for (version, expected) in [(versions::V4, [1, 2, 3]), (versions::V5, [1, 1, 2])] {
        let mut replica = cluster(version);
        let wanted = [["Z1", "A2", "A3"], ["A2", "A3", "Z1"], ["A3", "A2", "Z1"]].map(|env| {
            let env = env.map(|set| EnvVar { name: set[..1].into(), value: set[1..].into() }).to_vec();
            let manifest = Apply {
                guid: "web".parse().unwrap(),
                definition: Arc::new(Definition {
                    env,
                    domain: "d".into(),
                    rootfs: "preloaded:host".into(),
                    ..Definition::default()
                }),
                health: None,
                changeable: Update::default(),
                rules: Rules::default(),
                if_version: None,
                by: "".into(),
                draw: replica.state.index().into(),
                label: "".into(),
                request: None,
            };
            apply(&mut replica, Command::Lrp(LrpCommand::Apply(Arc::new(manifest)))).unwrap();
            replica.state.lrps.rollout("web").unwrap().wanted
        });
        assert_eq!(wanted, expected);
    }
}

#[test]
fn an_instance_leaves_a_node_without_the_key() {
    let old = crash::reason_without_key(NodeId(1), "no key");
    let cause = Some(CrashCause::NoKey);
    assert!(moves_after_crash(versions::V4, &old, cause));
    assert!(!moves_after_crash(versions::V4, "other words", cause), "version 4 stores no cause");
    assert!(moves_after_crash(versions::V5, "other words", cause));
    assert!(!moves_after_crash(versions::V5, &old, None), "version 5 reads no message");
}

fn moves_after_crash(version: u32, reason: &str, cause: Option<CrashCause>) -> bool {
    let mut replica = cluster(version);
    put_secret(&mut replica);
    apply(&mut replica, desire_lrp()).unwrap();
    let key = ActualKey { guid: "web".parse().unwrap(), index: 0 };
    let place = |replica: &mut Replica, draw| -> InstanceKey {
        let work = work(&replica.state, Timestamp::ZERO, 1);
        let outcomes = auction::plan(&mut Auction::about(&replica.state, &work), work);
        for command in auction::commands(outcomes, || draw) {
            apply(replica, command).unwrap();
        }
        replica.state.lrps.group(&key).unwrap().instance.as_ref().unwrap().instance().unwrap()
    };
    let first = place(&mut replica, 1);
    assert_eq!(first.cell.node, NodeId(1));
    let report = HostReport::Crashed { key: key.clone(), instance_guid: 1, reason: reason.into(), cause };
    let command = report.into_command(&replica.state, first.cell, 2).unwrap();
    apply(&mut replica, command).unwrap();
    place(&mut replica, 3).cell != first.cell
}

#[test]
fn the_cause_of_a_placement_error_is_stored_from_version_5_on() {
    for version in [versions::V4, versions::V5] {
        let mut replica = cluster(version);
        put_secret(&mut replica);
        apply(&mut replica, desire_lrp()).unwrap();
        let mut work = work(&replica.state, Timestamp::ZERO, 1);
        work[0].needs.memory_mb = 2_000;
        let outcomes = auction::plan(&mut Auction::about(&replica.state, &work), work);
        let command = auction::commands(outcomes, || 1).remove(0);
        assert_eq!(command.since() == versions::V5, version == versions::V5);
        apply(&mut replica, command).unwrap();
        let actual = replica.state.lrps.groups().next().unwrap().1.instance.clone().unwrap();
        assert_eq!(actual.placement_cause.is_some(), version == versions::V5);
        assert_eq!(actual.placement_error().unwrap().lacking, ["memory"]);
    }
}
