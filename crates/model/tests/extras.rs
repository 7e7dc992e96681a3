//! The fields that manifests have gained since 0.3.0: their checks, their stored bytes and their gate.

use std::sync::Arc;

use capstan_model::{
    ids::NodeId,
    machine::{command::Command, encoding, state::State, versions},
    processes::{
        lrp::{command::LrpCommand, definition::MutableFields, rollout},
        task::{
            command::{DesireTask, TaskCommand},
            validate::extended_task,
        },
        volumes::{
            Volume, VolumeCommand, instance,
            transfer::{Transfer, TransferKind, TransferPhase, TransferProgress},
        },
    },
};
use capstan_types::{Extended, TaskCreate};
use serde_json::{Value, json};

use crate::{
    containers::{apply, body},
    golden_common::{compare, hex},
};

fn every_field() -> Value {
    json!({
        "network": {"name": "a"}, "networks": [{"name": "b", "names": ["pg"]}], "internal": true, "endpoint_mode": "dnsrr",
        "extra_hosts": {"h": ["::1", "host-gateway"]}, "dns": ["10.0.0.1", "::1"], "dns_search": ["."], "dns_options": ["ndots:2"],
        "like_docker": true, "image_volumes": ["/a-b", "/a/b", "/v/covered"], "max_restarts": 0,
        "sysctls": {"net.core.somaxconn": "9"}, "cpu_millis": 500, "pids_limit": 9,
        "devices": {"/dev/a": "/dev/b"}, "group_add": ["staff"],
        "volumes": [{"name": "v", "path": "/v"}, {"host": "/", "path": "/host"}],
        "files": [{"path": "/f", "text": ""}], "secret_files": {"key": "db"},
        "paths": {
            "/v": {"subpath": "s", "nocopy": true}, "/v/d": {"directory": true}, "/f": {"mount": "rw"},
            "/k": {"secret": "key", "mode": "0400", "uid": 0, "gid": 7},
        },
    })
}

#[test]
fn the_fields_are_shown_as_they_were_sent_and_their_bytes_stay() {
    let sent = apply(&every_field()).unwrap();
    let shown = json!(rollout::manifest_after(&State::default(), &sent));
    for (field, value) in every_field().as_object().unwrap() {
        assert_eq!(&shown[field], value, "{field}");
    }
    let bindings = encoding::encode(&sent.definition.bindings());
    let volume = Volume { was_used: true, is_attached: true, ..Volume::new(NodeId(1), 2) };
    let command = Command::Lrp(LrpCommand::Apply(Arc::new(sent)));
    assert_eq!(command.since(), versions::V5);
    let bytes = encoding::encode(&command);
    assert_eq!(encoding::decode::<Command>(&bytes).unwrap(), command);
    let [command, bindings, volume] = [bytes, bindings, encoding::encode(&volume)].map(|bytes| hex(&bytes));
    compare("extras.txt", &format!("apply {command}\nbindings {bindings}\nvolume {volume}\n"));
}

#[test]
fn the_transfers_of_volumes_need_version_5_and_their_bytes_stay() {
    let name = || "data".parse().unwrap();
    let node = NodeId(1);
    let kind = TransferKind::Move { to: NodeId(2) };
    let [begin, advance] = [
        VolumeCommand::BeginTransfer { name: name(), kind, ticket: u64::MAX, is_for_host: true },
        VolumeCommand::AdvanceTransfer {
            name: name(),
            revision: 3,
            node,
            progress: TransferProgress::Discarded,
        },
    ]
    .map(|command| {
        let command = Command::Volume(command);
        assert_eq!(command.since(), versions::V5);
        hex(&encoding::encode(&command))
    });
    let transfer = Some(Transfer {
        revision: 3,
        ticket: 4,
        kind,
        from: node,
        phase: TransferPhase::Discarding,
        is_for_host: true,
    });
    let volume = hex(&encoding::encode(&Volume { is_imported: true, transfer, ..Volume::new(node, 3) }));
    compare("volume-transfers.txt", &format!("begin {begin}\nadvance {advance}\nvolume {volume}\n"));
}

#[test]
fn each_uncovered_path_gets_its_own_directory() {
    let mounted = instance::mounted(&apply(&every_field()).unwrap().definition, &"db.0.1".parse().unwrap());
    let paths = mounted.sandbox.to_extras().paths;
    let own = mounted.sandbox.volumes[2..].iter().map(|mount| &*paths[&*mount.path].subpath);
    assert_eq!(Vec::from_iter(own), ["a%2db", "a-b", "f"]);
}

#[test]
fn a_task_needs_version_5_too_and_has_no_restarts() {
    let task = |fields| {
        let sent: Extended<TaskCreate> = serde_json::from_str(&body(&fields)).unwrap();
        extended_task(&sent, &sent.extras).map_err(|faults| faults.to_string())
    };
    let (guid, definition) = task(json!({"pids_limit": 9})).unwrap();
    let desire = DesireTask { guid, definition: Arc::new(definition) };
    assert_eq!(Command::Task(TaskCommand::Desire(Arc::new(desire))).since(), versions::V5);
    assert!(task(json!({"max_restarts": 1})).unwrap_err().starts_with("max_restarts must be left out"));
}

#[test]
fn a_wrong_field_is_named() {
    let networks = Vec::from_iter((0..16).map(|number| json!({"name": format!("n{number}")})));
    let cases = [
        ("rootfs", json!("preloaded:host"), "dns must be left out without an image"),
        ("network", json!(null), "networks must be left out without network"),
        ("networks", json!([{"name": "a"}]), "networks[0] must be a further network"),
        ("networks", json!(networks), "networks must be a list of at most 15"),
        ("endpoint_mode", json!("rr"), "endpoint_mode must be vip or dnsrr"),
        ("extra_hosts", json!({"h": ["db"]}), "a value of extra_hosts must be"),
        ("dns_options", json!(["a\nb"]), "dns_options[0] must be one word"),
        ("image_volumes", json!(["/.."]), "image_volumes[0] must be an absolute path"),
        ("process_guid", json!("a".repeat(97)), "process_guid must be at most 96"),
        ("sysctls", json!({"vm.max_map_count": "1"}), "a key of sysctls must be"),
        ("cpu_millis", json!(9), "cpu_millis must be"),
        ("paths", json!({"/v": {"subpath": "../w"}}), "subpath of \"/v\" in paths needs"),
        ("paths", json!({"/x": {"mount": "ro"}}), "mount of \"/x\" in paths needs"),
        ("paths", json!({"/k": {"secret": "other"}}), "secret of \"/k\" in paths needs"),
    ];
    for (field, value, expected) in cases {
        let mut fields = every_field();
        fields[field] = value;
        let found = apply(&fields).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn the_files_of_a_path_come_only_from_a_stored_image_with_a_digest() {
    let digest = format!("@sha256:{}", "4f".repeat(32));
    let cases = [
        (format!("images.capstan/f{digest}"), "ro", true),
        (format!("images.capstan/f{digest}"), "", false),
        (format!("example.com/f{digest}"), "ro", false),
        ("images.capstan/f".to_owned(), "ro", false),
    ];
    for (image, mount, is_valid) in cases {
        let sent = json!({"paths": {"/f": {"image": image, "mount": mount}}});
        assert_eq!(apply(&sent).is_ok(), is_valid, "{sent}");
    }
}

#[test]
fn sockets_name_all_fixed_ports_of_one_program_and_need_version_6() {
    let valid = json!({
        "publish": ["80:80", "127.0.0.1:9:9"], "sockets": {"web": 80, "metrics": 9},
        "ports": [8082], "health": {"http": "/"}, "health_host": "a.test",
        "routes": {"hosts": [{"host": "a.test", "allow": ["::1"]}]},
    });
    let command = Command::Lrp(LrpCommand::Apply(Arc::new(apply(&valid).unwrap())));
    assert_eq!(command.since(), versions::V6);
    let changeable = MutableFields { has_route_options: true, ..MutableFields::default() };
    let [command, changeable] =
        [encoding::encode(&command), encoding::encode(&changeable)].map(|it| hex(&it));
    compare("sockets.txt", &format!("apply {command}\nchangeable {changeable}\n"));
    for (field, value, expected) in [
        ("sockets", json!({"web": 80}), "sockets must be one name for each"),
        ("sockets", json!({"web": 80, "a:b": 9}), "a key of sockets must be"),
        ("publish", json!(["80:81", "9:9"]), "sockets must be one name for each"),
        ("publish", json!(["80:80/udp", "9:9"]), "sockets must be one name for each"),
        ("network", json!({"name": "a"}), "network must be left out with sockets"),
        ("internal", json!(true), "internal must be left out with sockets"),
        ("health_host", json!("a\r\nb: c"), "health_host must be a host name"),
        ("health", json!({"tcp": 8082}), "health_host must be left out without health.http"),
    ] {
        let mut fields = valid.clone();
        fields[field] = value;
        let found = apply(&fields).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}
