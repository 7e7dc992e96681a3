//! The fields for containers, volumes, files and fixed ports: their checks, their stored form and their gates.

use std::sync::Arc;

use capstan_model::{
    machine::{command::Command, state::State, versions},
    processes::{
        lrp::{
            action::Download,
            actual::TunnelPort,
            command::{Apply, Desire, LrpCommand},
            rollout::{self, ReplacementOrder},
            validate::{self, MANIFEST_BYTES_MAX},
        },
        task::{
            self,
            command::{DesireTask, TaskCommand},
        },
    },
};
use capstan_types::{Extended, LrpManifest};
use serde_json::{Value, json};

/// An LRP and a task at once, with an image and these further fields.
pub(crate) fn body(fields: &Value) -> String {
    let mut body =
        json!({"process_guid": "db", "task_guid": "t", "domain": "d", "rootfs": "docker:///postgres#16"});
    body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    body.to_string()
}

fn on_host(mut fields: Value) -> Value {
    fields["rootfs"] = json!("preloaded:host");
    fields["action"] = json!({"run": {"path": "p", "user": "u"}});
    fields
}

pub(crate) fn apply(fields: &Value) -> Result<Apply, String> {
    let sent: Extended<LrpManifest> = serde_json::from_str(&body(fields)).unwrap();
    let valid = validate::extended_manifest(&sent, &sent.extras);
    let validate::ValidManifest { process_guid, definition, health, changeable, rules, label } =
        valid.map_err(|faults| faults.to_string())?;
    let definition = Arc::new(definition);
    Ok(Apply {
        guid: process_guid,
        definition,
        health,
        changeable,
        rules,
        if_version: None,
        by: "".into(),
        draw: 1,
        label,
        request: None,
    })
}

pub(crate) fn with_every_field() -> Apply {
    apply(&every_field()).unwrap()
}

fn every_field() -> Value {
    json!({
        "container": {
            "entrypoint": ["e"], "args": [], "user": "70:70", "dir": "/", "hostname": "db.shop", "init": true,
            "read_only": true, "tmpfs": ["/tmp:size=16M,exec"], "shm_mb": 300, "ulimits": {"memlock": {"soft": -1, "hard": -1}},
            "cap_add": ["CAP_NET_ADMIN"], "cap_drop": ["all"], "no_new_privileges": true, "stop_signal": "SIGRTMIN+3", "stdin": true,
        },
        "network": {"name": "shop", "names": ["pg_1.shop"]},
        "volumes": [{"name": "shop_data", "path": "/data"}, {"host": "/etc/localtime", "path": "/etc/localtime", "read_only": true}],
        "files": [{"path": "/a", "text": ""}, {"path": "/data/b", "base64": "AP8=", "mode": "0755"}],
        "cell": "cell-2",
        "publish": ["127.0.0.1:5432:5432", "[::1]:53:5353/udp"],
        "restart": "on-failure",
        "health": {"command": ["pg_isready"], "every": "1s", "timeout": "2s", "retries": 5},
        "label": "1.8.2",
    })
}

#[test]
fn a_manifest_is_shown_as_it_was_sent() {
    let sent = with_every_field();
    assert!(sent.definition.action.is_image_command());
    assert_eq!(sent.rules.order, ReplacementOrder::StopFirst);
    let text = serde_json::to_string(&rollout::manifest_after(&State::default(), &sent)).unwrap();
    let shown: Value = serde_json::from_str(&text).unwrap();
    for (field, value) in every_field().as_object().unwrap() {
        assert_eq!(&shown[field], value, "{field}");
    }
    assert!(shown["action"].is_null(), "{shown}");
    assert_eq!(apply(&shown).unwrap().definition, sent.definition);
}

/// Each of these fields is wrong in one way, and the fault begins with these words.
fn wrong_for_all() -> Vec<(Value, &'static str)> {
    let container = |field: &str, value| json!({"container": {field: value}});
    let download = |field: &str, value| json!({"action": {"try": {"action": {"download": {"from": "f", "to": "t", field: value}}}}});
    let file = |path: &str| json!({"files": [{"path": path, "text": ""}]});
    vec![
        (json!({"rootfs": "docker:///Web"}), "rootfs \"docker:///Web\" is not a valid image: the name may"),
        (on_host(json!({"container": {}})), "container must be left out without an image"),
        (on_host(json!({"network": {"name": "n"}})), "network must be left out without an image"),
        (json!({"network": {"name": "../n"}}), "network.name must be 1 to 128 characters"),
        (
            json!({"container": {"args": []}, "action": {"run": {"path": "p"}}}),
            "container.args must be left out with an action",
        ),
        (container("args", json!(["a\0"])), "container.args contains a NUL character"),
        (container("user", json!("a:b:c")), "container.user must be USER or USER:GROUP"),
        (container("dir", json!("app")), "container.dir must be an absolute path"),
        (container("hostname", json!("a b")), "container.hostname must be a host name"),
        (container("tmpfs", json!(["tmp"])), "container.tmpfs[0] must be an absolute path"),
        (container("tmpfs", json!(["/tmp:a b"])), "container.tmpfs[0] must be PATH or PATH:OPTIONS"),
        (container("shm_mb", json!(0)), "container.shm_mb must be at least 1"),
        (
            container("ulimits", json!({"files": {"soft": 1, "hard": 1}})),
            "a key of container.ulimits must be one of",
        ),
        (
            container("ulimits", json!({"nofile": {"soft": -1, "hard": 1}})),
            "container.ulimits.nofile must be a soft limit up to",
        ),
        (container("cap_add", json!(["NETADMIN"])), "container.cap_add[0] must be a capability"),
        (container("stop_signal", json!("SIGFOO")), "container.stop_signal must be a signal"),
        (json!({"volumes": [{"path": "/d"}]}), "volumes[0] must have either name or host"),
        (
            json!({"volumes": [{"name": "v", "host": "/h", "path": "/d"}]}),
            "volumes[0] must have either name or host but has both",
        ),
        (json!({"volumes": [{"name": "..", "path": "/d"}]}), "volumes[0].name must be 1 to 128 characters"),
        (
            json!({"volumes": [{"host": "/srv/../etc", "path": "/d"}]}),
            "volumes[0].host must be an absolute path",
        ),
        (json!({"volumes": [{"name": "v", "path": "/"}]}), "volumes[0].path must be an absolute path"),
        (
            on_host(json!({"volumes": [{"name": "v", "path": "d", "read_only": true}]})),
            "volumes[0].read_only must be left out",
        ),
        (
            json!({"volumes": [{"name": "v", "path": "/d/"}], "files": [{"path": "/d", "text": ""}]}),
            "the path \"/d\" occurs twice",
        ),
        (file("/a/../b"), "files[0].path must be an absolute path"),
        (on_host(file("/etc/passwd")), "files[0].path must be a path below the working directory"),
        (on_host(file("../a")), "files[0].path must be a path below the working directory"),
        (json!({"files": [{"path": "/a"}]}), "files[0] must have either text or valid base64"),
        (json!({"files": [{"path": "/a", "base64": "!"}]}), "files[0] must have either text or valid base64"),
        (
            json!({"files": [{"path": "/a", "text": "", "mode": "4755"}]}),
            "files[0].mode must be an octal number",
        ),
        (
            json!({"files": [{"path": "/a", "text": "x".repeat(MANIFEST_BYTES_MAX)}]}),
            "the manifest with its files must be at most 262144",
        ),
        (json!({"cell": "s9"}), "cell must be a machine of the cluster but is \"s9\""),
        (download("checksum", json!("md5:00")), "action.try.action.download.checksum must be sha256:"),
        (download("headers", json!({"A: b": "c"})), "a key of action.try.action.download.headers must be"),
        (
            download("headers", json!({"A": "b\r\nC: d"})),
            "action.try.action.download.headers: \"A\" contains a control character",
        ),
        (
            download("headers", json!({"A": "${TOKEN}"})),
            "each variable in action.try.action.download.headers must be a key of secrets",
        ),
    ]
}

fn wrong_for_lrps() -> Vec<(Value, &'static str)> {
    let names: Vec<String> = (0..254).map(|number| format!("n{number}")).collect();
    vec![
        (json!({"setup": {"run": {"path": "p"}}}), "setup must be left out without an action"),
        (json!({"network": {"name": "n", "names": ["a b"]}}), "network.names[0] must be a host name"),
        (
            json!({"network": {"name": "n", "names": names}}),
            "network.names must be a list of at most 253 entries",
        ),
        (json!({"publish": ["80"]}), "publish[0] must be [ADDRESS:]HOST_PORT:PORT[/udp]"),
        (json!({"publish": ["80:1", "127.0.0.1:80:2"]}), "publish[1] repeats the host port 80"),
        (on_host(json!({"publish": ["80:8080"]})), "publish[0] must be the same port twice without an image"),
        (json!({"restart": "no"}), "restart must be always or on-failure"),
        (
            json!({"instances": 2, "volumes": [{"name": "v", "path": "/d"}]}),
            "instances must be 0 or 1 with a volume",
        ),
    ]
}

#[track_caller]
fn assert_fault<T>(found: Result<T, impl ToString>, expected: &str) {
    let found = found.err().map(|faults| faults.to_string()).unwrap_or_default();
    assert!(found.starts_with(expected), "expected: {expected}\nfound: {found}");
}

#[test]
fn each_fault_names_its_field_in_manifests_in_the_receptor_and_in_tasks() {
    for (fields, expected) in wrong_for_all().into_iter().chain(wrong_for_lrps()) {
        assert_fault(apply(&fields), expected);
        assert_fault(validate::desired(&serde_json::from_str(&body(&fields)).unwrap()), expected);
    }
    let for_tasks = [
        (json!({"network": {"name": "n", "names": ["a"]}}), "network.names must be left out in a task"),
        (json!({"result_file": "/r"}), "result_file must be left out without an action"),
    ];
    for (fields, expected) in wrong_for_all().into_iter().chain(for_tasks) {
        assert_fault(task::validate::task(&serde_json::from_str(&body(&fields)).unwrap()), expected);
    }
    let for_manifests = [
        (
            json!({"publish": ["80:80"], "update": {"order": "start-first"}}),
            "update.order must be stop-first with",
        ),
        (json!({"label": "a\nb"}), "label must be one line"),
        (json!({"health": {"command": ["c"], "tcp": 1}}), "health must have exactly one of"),
        (
            json!({"health": {"command": [], "retries": 1}}),
            "health.every, health.timeout and health.retries need",
        ),
        (json!({"health": {"command": [""]}}), "health.command[0] must be a program"),
        (json!({"health": {"command": ["c"], "retries": 0}}), "health.retries must be a number from 1"),
        (
            json!({"health": {"command": ["c"], "every": "0s"}}),
            "health.every must be a duration from 100ms to 24h",
        ),
    ];
    for (fields, expected) in for_manifests {
        assert_fault(apply(&fields), expected);
    }
}

#[test]
fn all_new_fields_need_version_4() {
    let since = |fields| Command::Lrp(LrpCommand::Apply(Arc::new(apply(&fields).unwrap()))).since();
    assert_eq!(since(on_host(json!({}))), versions::UPDATES);
    let fields = [
        json!({"volumes": [{"name": "v", "path": "d"}]}),
        json!({"files": [{"path": "f", "text": ""}]}),
        json!({"cell": "cell-1"}),
        json!({"publish": ["80:80"]}),
        json!({"restart": "on-failure"}),
        json!({"health": {"command": []}}),
        json!({"label": "1"}),
    ];
    for fields in fields.map(on_host).into_iter().chain([json!({})]) {
        assert_eq!(since(fields.clone()), versions::V4, "{fields}");
    }
    let text = body(&json!({}));
    let validate::ValidDesired { process_guid: guid, definition, changeable } =
        validate::desired(&serde_json::from_str(&text).unwrap()).unwrap();
    let lrp =
        LrpCommand::Desire(Arc::new(Desire { guid, definition: Arc::new(definition), changeable, draw: 1 }));
    let (guid, definition) = task::validate::task(&serde_json::from_str(&text).unwrap()).unwrap();
    let task = TaskCommand::Desire(Arc::new(DesireTask { guid, definition: Arc::new(definition) }));
    assert_eq!([Command::Lrp(lrp).since(), Command::Task(task).since()], [versions::V4; 2]);
}

#[test]
fn the_value_of_a_secret_enters_a_header_once() {
    let download =
        Download { headers: [("A".into(), "Bearer ${T}, $5 ${".into())].into(), ..Download::default() };
    let headers = download.headers_with(|name| (name == "T").then(|| "${T}".to_owned()));
    assert_eq!(headers, Ok(vec![("A".into(), "Bearer ${T}, $5 ${".into())]));
    assert_eq!(download.headers_with(|_| Some("x".to_owned())).unwrap()[0].1, "Bearer x, $5 ${");
    assert_eq!(download.headers_with(|_| None).unwrap_err().0, "T");
}

#[test]
fn logs_do_not_show_a_tunnel_token() {
    assert_eq!(
        format!("{:?}", TunnelPort { port: 1, token: [77; 16], secret: None }),
        "TunnelPort { port: 1, .. }"
    );
}
