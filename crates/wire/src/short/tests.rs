use serde_json::{Value, json};

use super::*;

fn lrp(text: &str) -> Result<DesiredLrpCreate, String> {
    let short: ShortForms = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let mut lrp =
        serde_json::from_slice(&without_env_map(text.as_bytes())).map_err(|error| error.to_string())?;
    short.expand_lrp(&mut lrp).map_err(|error| error.to_string())?;
    Ok(lrp)
}

fn expanded(manifest: &Value) -> Value {
    json!(lrp(&manifest.to_string()).unwrap())
}

#[test]
fn a_host_process_needs_only_a_name_and_a_command() {
    let lrp = expanded(&json!({"name": "web", "run": ["web", "--port", "80"]}));
    let found = ["process_guid", "domain", "rootfs"].map(|field| lrp[field].as_str().unwrap());
    assert_eq!(found, ["web", "default", "preloaded:host"]);
    assert_eq!(lrp["action"], json!({"run": {"path": "web", "args": ["--port", "80"], "user": "nobody"}}));

    let mut task = TaskCreate::default();
    let short: ShortForms = serde_json::from_str(r#"{"name":"once","run":"date","user":"ann"}"#).unwrap();
    short.expand_task(&mut task).unwrap();
    let run = json!({"run": {"path": "/bin/sh", "args": ["-c", "exec date"], "user": "ann"}});
    assert_eq!((&*task.task_guid, json!(task.action)), ("once", run));
}

#[test]
fn node_and_cell_are_the_same() {
    let old = expanded(&json!({"cell": "s1", "per_cell": 2}));
    assert_eq!(expanded(&json!({"node": "s1", "per_node": 2})), old);

    let mut task = TaskCreate::default();
    let pinned = ShortForms { node: Some("s1".to_owned()), ..ShortForms::default() };
    pinned.expand_task(&mut task).unwrap();
    assert_eq!(task.cell, "s1");
    let spread = ShortForms { per_node: Some(1), ..ShortForms::default() };
    assert_eq!(spread.expand_task(&mut task).unwrap_err().field, "per_node");
}

#[test]
fn with_an_image_the_command_is_process_1() {
    let lrp =
        expanded(&json!({"image": "shop/web:1.8", "run": "web", "user": "33", "container": {"init": true}}));
    assert_eq!((&lrp["rootfs"], &lrp["action"]), (&json!("docker:///shop/web#1.8"), &Value::Null));
    assert_eq!(
        lrp["container"],
        json!({"entrypoint": ["/bin/sh", "-c", "exec web"], "user": "33", "init": true})
    );
    let lrp = expanded(&json!({"rootfs": "docker:///redis", "monitor": {"run": {"path": "m"}}}));
    assert_eq!((&lrp["container"], &lrp["monitor"]["run"]["user"]), (&Value::Null, &json!("")));
}

#[test]
fn after_a_setup_the_command_of_an_image_is_an_action() {
    let setup = json!({"run": {"path": "migrate"}});
    let lrp =
        expanded(&json!({"name": "web", "image": "shop", "setup": setup, "run": ["serve"], "user": "app"}));
    assert_eq!(lrp["action"]["run"]["path"], "serve");
    assert_eq!(lrp["container"], json!({"user": "app"}));
}

#[test]
fn only_actions_without_a_user_get_the_default() {
    let actions = json!([{"try": {"action": {"download": {}}}}, {"run": {"user": "root"}}, null]);
    let monitor = json!({"timeout": {"action": {"run": {}}}});
    let lrp =
        expanded(&json!({"user": "web", "setup": {"serial": {"actions": actions}}, "monitor": monitor}));
    let users = [
        "/setup/serial/actions/0/try/action/download",
        "/setup/serial/actions/1/run",
        "/monitor/timeout/action/run",
    ];
    assert_eq!(
        users.map(|action| lrp.pointer(action).unwrap()["user"].as_str().unwrap()),
        ["web", "root", "web"]
    );
}

#[test]
fn variables_and_routes_stay_as_they_are_written() {
    let text = r#"{"routes":{"r":[1.50, "\u00e9"]},"env":{"V":1.10,"DEBUG":true,"A":"\u00e9 \"","E":""}}"#;
    let found = lrp(text).unwrap();
    let env: Vec<_> =
        found.env.iter().map(|variable| format!("{}={}", variable.name, variable.value)).collect();
    assert_eq!(env, ["V=1.10", "DEBUG=true", "A=é \"", "E="]);
    assert_eq!(found.routes["r"].get(), r#"[1.50, "\u00e9"]"#);
    assert_eq!(lrp(r#"{"env":[{"name":"A","value":"b"}]}"#).unwrap().env.len(), 1);
}

#[test]
fn a_mistake_after_a_map_keeps_its_position() {
    let error = lrp("{\"env\":{\"A\":1,\n\"B\":2},\"ports\":true}").unwrap_err();
    assert!(error.ends_with("at line 2 column 19"), "{error}");
}

#[test]
fn contradictions_and_invalid_values_are_refused() {
    let cases = [
        (r#"{"name":"a","process_guid":"b"}"#, "name is short for process_guid, which is set too"),
        (r#"{"image":"a","rootfs":"docker:///a"}"#, "image is short for rootfs"),
        (r#"{"node":"a","cell":"b"}"#, "node is short for cell"),
        (r#"{"per_node":1,"per_cell":2}"#, "per_node is short for per_cell"),
        (r#"{"run":"a","action":{}}"#, "run is short for action"),
        (r#"{"image":"a","run":"a","container":{"args":[]}}"#, "run is short for container.args"),
        (r#"{"image":"a","run":"a","container":{"entrypoint":[]}}"#, "run is short for container.entrypoint"),
        (r#"{"image":"a","user":"a","container":{"user":"b"}}"#, "user is short for container.user"),
        (r#"{"image":"Web"}"#, "image is no reference such as shop/web:1.8: the name may have only"),
        (r#"{"run":" "}"#, "run is empty"),
        (r#"{"run":[]}"#, "run is empty"),
        (r#"{"run":{"path":"a"}}"#, "run must be a string or a list"),
        (r#"{"user":""}"#, "user is empty"),
        (r#"{"env":{"A":null}}"#, "a variable of env has no value"),
        (r#"{"env":{"A":[1]}}"#, "a variable of env must be a string"),
        (r#"{"env":{"A":1,"A":2}}"#, "env has the same name twice"),
    ];
    for (text, expected) in cases {
        let error = lrp(text).unwrap_err();
        assert!(error.starts_with(expected), "{text}: {error}");
    }
    assert!(lrp(r#"{"name":"a","process_guid":"a"}"#).is_ok());
}

#[test]
fn only_a_simple_command_replaces_its_shell() {
    let simple = [
        "web",
        "gunicorn -b \"0.0.0.0:$PORT\" shop:app\n",
        "nginx -g 'daemon off;'",
        "a 2>&1",
        "a \\; \\\n b",
    ];
    for script in simple {
        assert_eq!(shell::with_exec(script.to_owned()), format!("exec {script}"));
    }
    let others = [
        "a; b",
        "a && b",
        "a | b",
        "a &",
        "a\nb",
        "A=1 b",
        "exec a",
        "exit 3",
        "(a)",
        "a \"$(b)\"",
        "# a",
        "a 'b",
    ];
    for script in others {
        assert_eq!(shell::with_exec(script.to_owned()), script);
    }
}
