use std::io;

use capstan_formats::manifest::lrp_of_text;

use super::*;
use crate::console::Terminal;

fn given<T>(text: &'static [u8], read: fn(&Manifest) -> Result<T, Failure>) -> Result<T, String> {
    let mut console = Console {
        input: Box::new(text),
        out: Box::new(io::sink()),
        err: Box::new(io::sink()),
        terminal: Terminal::default(),
        now: || panic!("a manifest has no time"),
        take_keys: || panic!("a manifest needs no keys"),
    };
    Manifest::open(Path::new("-"), &mut console).and_then(|manifest| read(&manifest)).map_err(|failure| {
        match failure {
            Failure::Message(message) => message.text,
            other => panic!("{other:?} has no message"),
        }
    })
}

fn refused(text: &'static str) -> String {
    given(text.as_bytes(), Manifest::read_lrp).unwrap_err()
}

#[test]
fn json_and_yaml_are_read_alike() {
    let json = r#"{"process_guid":"p","instances":2,"action":{"run":{"path":"a","user":"u"}},
        "routes":{"cf-router":[{"port":8080,"weight":1.0,"hostnames":["h\u00e9"]}]}}"#;
    let yaml = "process_guid: p\ninstances: 2\naction:\n  run: {path: a, user: u}\n\
        routes:\n  cf-router:\n    - port: 8080\n      weight: 1.0\n      hostnames: [hé]\n";
    for text in [json, yaml] {
        let create = given(text.as_bytes(), Manifest::read_lrp).unwrap();
        assert_eq!((&*create.process_guid, create.instances), ("p", 2));
        assert_eq!(create.action.unwrap().run.unwrap().path, "a");
        let expected = r#"[{"port":8080,"weight":1.0,"hostnames":["hé"]}]"#;
        assert_eq!(create.routes["cf-router"].get(), expected);
    }
}

#[test]
fn an_unknown_member_is_refused_at_every_depth() {
    let cases = [
        ("instance: 3\n", "line 1, column 1: the manifest has no field instance; did you mean instances?"),
        (
            "action:\n  run:\n    path: sh\n    arg: [-c, exit 3]\n",
            "line 4, column 5: action.run has no field arg; did you mean args?",
        ),
        (
            "action:\n  serial:\n    actions:\n      - run: {path: sh}\n      - run: {pth: sh}\n",
            "line 5, column 15: action.serial.actions[1].run has no field pth; did you mean path?",
        ),
        (
            r#"{"monitor": {"run": {"user": "u", "enf": []}}}"#,
            "line 1, column 35: monitor.run has no field enf; did you mean env?",
        ),
        (
            "action: {xyzzy: 1}\n",
            "line 1, column 10: action has no field xyzzy; it can have download, upload, run, timeout, \
             emit_progress, try, parallel, serial, codependent",
        ),
    ];
    for (text, expected) in cases {
        assert_eq!(refused(text), format!("standard input: {expected}"), "{text}");
    }
    // Capstan does not know the fields of a route.
    let routes = given(b"routes: {tcp-router: [{any: 1}]}", Manifest::read_lrp).unwrap();
    assert_eq!(routes.routes["tcp-router"].get(), r#"[{"any":1}]"#);
}

#[test]
fn an_lrp_from_the_api_is_a_manifest() {
    let shown = r#"{"process_guid":"p","instances":2,"modification_tag":{"epoch":"e","index":1}}"#;
    let create = lrp_of_text(shown).unwrap();
    assert_eq!((&*create.process_guid, create.instances), ("p", 2));
    let error = lrp_of_text(r#"{"action":{"run":{"arg":[]}}}"#).unwrap_err().to_string();
    assert_eq!(error, "line 1, column 19: action.run has no field arg; did you mean args?");
}

#[test]
fn texts_are_as_written_in_the_file() {
    let yaml = b"env:\n  - {name: PORT, value: 8080}\n  - {name: DEBUG, value: yes}\n  - {name: RATE, value: 1.50}\n\
        \x20 - {name: MODE, value: 0644}\n  - {name: EMPTY, value: \"\"}\nannotation: 2026-11-20\n";
    let create = given(yaml, Manifest::read_task).unwrap().base;
    let values: Vec<_> = create.env.iter().map(|variable| variable.value.as_str()).collect();
    assert_eq!(values, ["8080", "yes", "1.50", "0644", ""]);
    assert_eq!(create.annotation, "2026-11-20");
}

#[test]
fn line_ends_of_windows_become_those_of_unix() {
    let yaml = b"action:\r\n  run:\r\n    path: sh\r\n    args:\r\n      - -c\r\n      - |\r\n        a\r\n        b\r\n";
    let create = given(yaml, Manifest::read_task).unwrap().base;
    assert_eq!(create.action.unwrap().run.unwrap().args, ["-c", "a\nb\n"]);
}

#[test]
fn files_are_read_in_other_encodings() {
    let utf16: Vec<u8> = "\u{feff}domain: é\n---\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(given(utf16.leak(), Manifest::read_task).unwrap().domain, "é");
}

#[test]
fn a_value_of_the_wrong_type_is_named_with_its_place() {
    let cases = [
        ("instances: many", "line 1, column 12: ", "instances must be a whole number, not text \"many\""),
        ("instances: \"2\"", "line 1, column 12: ", "instances must be a whole number without quotes"),
        ("instances: 2.5", "line 1, column 12: ", "instances must be a whole number, not \"2.5\""),
        ("instances:\ndomain: d\n", "line 1", "instances has no value; it must be a whole number"),
        ("ports: [8080, 70000]", "line 1, column 15: ", "ports[1] must be a whole number from 0 to 65535"),
        ("privileged: 1", "line 1, column 13: ", "privileged must be true or false, not \"1\""),
        ("ports: {a: 1}", "line 1, column 8: ", "ports must be a list, not a mapping"),
        ("env: A=1", "line 1, column 6: ", "env must be a mapping such as {NAME: value}"),
        ("env:\n  A: 1\n  B:\n", "line 3", "env.B has no value; it must be a string"),
        ("env: {A: [1]}", "line 1, column 10: ", "env.A must be a string"),
        ("image: a\nuser:\n", "line 2", "user has no value"),
        ("image:\nrun: rm -r data\n", "line 1", "image has no value"),
        ("name: a\nrun: {path: a}", "line 2, column 6: ", "run must be a string or a list"),
        ("action: {}\nrun: a", "line 2, column 1: ", "run is short for action, which is set too"),
        ("- 1\n", "line 1", "the manifest must be a mapping with keys such as name, image"),
        ("instances: 1\ninstances: 2\n", "line 2, column 1: ", "key 'instances' is given twice"),
        ("{\"process_guid\":", "line 1", ""),
        ("", "the manifest has no fields", ""),
        ("{}", "the manifest has no fields", ""),
    ];
    for (text, place, reason) in cases {
        let error = refused(text);
        let is_right = error.starts_with(&format!("standard input: {place}")) && error.contains(reason);
        assert!(is_right, "{text:?}: {error}");
    }
}

#[test]
fn an_illegal_guid_is_refused_with_the_legal_characters() {
    let message = given(b"task_guid: my.app", Manifest::read_task).unwrap_err();
    assert!(message.contains("line 1, column 12") && message.ends_with("A-Z a-z 0-9 _ -"), "{message}");
}

#[test]
fn short_forms_keep_values_as_they_are_written() {
    let yaml = b"name: once\r\nrun: [sleep, 1.50]\r\nenv: {Z: 1.10, DEBUG: yes, MODE: 0644, HEX: 0x1F}\r\n";
    let task = given(yaml, Manifest::read_task).unwrap().base;
    let values: Vec<_> = task.env.iter().map(|variable| variable.value.as_str()).collect();
    assert_eq!(values, ["1.10", "yes", "0644", "0x1F"]);
    assert_eq!((&*task.task_guid, &*task.domain), ("once", "default"));
    assert_eq!(task.action.unwrap().run.unwrap().args, ["1.50"]);
}

fn after_set(assignments: &[&str]) -> Result<serde_json::Value, String> {
    let text = "name: é\nimage: web:1\nvolumes: [{name: a, path: /a}]\nenv:\n";
    let mut manifest = Manifest::parse("web.yaml".to_owned(), text).unwrap();
    let set =
        ["name=web"].iter().chain(assignments).try_for_each(|given| manifest.set(&given.parse().unwrap()));
    match set.and_then(|()| manifest.read_versioned()).map(|read| read.base) {
        Ok(read) => Ok(serde_json::json!(read)),
        Err(Failure::Message(message)) => Err(message.text),
        Err(other) => panic!("{other:?} has no message"),
    }
}

#[test]
fn set_replaces_and_adds_fields() {
    use serde_json::json;
    let cases = [
        ("image=shop/web:1.9", "/rootfs", json!("docker:///shop/web#1.9")),
        ("instances=3", "/instances", json!(3)),
        ("label=1.10", "/label", json!("1.10")),
        ("container.init=true", "/container/init", json!(true)),
        ("ports=[80, 443]", "/ports", json!([80, 443])),
        ("volumes.0.name=b", "/volumes/0/name", json!("b")),
        ("annotation=a: b #c=d", "/annotation", json!("a: b #c=d")),
        ("annotation=3 #c", "/annotation", json!("3 #c")),
        ("env.JSON={\"a\": 1}", "/env/0/value", json!("{\"a\": 1}")),
        ("env.EMPTY=", "/env/0/value", json!("")),
    ];
    for (assignment, pointer, expected) in cases {
        assert_eq!(after_set(&[assignment]).unwrap().pointer(pointer), Some(&expected), "{assignment}");
    }
}

#[test]
fn a_mistake_in_set_is_not_blamed_on_the_file() {
    let cases = [
        ("imag=a", "web.yaml with --set: the manifest has no field imag; did you mean image?"),
        ("image=", "web.yaml with --set: image is no reference"),
        ("ports=[a]", "web.yaml with --set: ports[0] must be a whole number"),
        ("volumes.1.name=b", "web.yaml: cannot set volumes.1.name: the list has no element 1"),
        ("image.tag=2", "web.yaml: cannot set image.tag: the value before tag has no fields"),
    ];
    for (assignment, expected) in cases {
        let error = after_set(&[assignment]).unwrap_err();
        assert!(error.starts_with(expected), "{assignment}: {error}");
    }
    assert!(["image", "=a", "a..b=c"].iter().all(|text| text.parse::<Assignment>().is_err()));
}

#[test]
fn a_comment_in_json_is_named_with_its_place() {
    for (text, place) in [
        ("// a\n{}", "line 1, column 1"),
        ("{\r\n  // a\r\n  \"domain\": \"d\"}", "line 2, column 3"),
        ("{\"domain\": \"é\" /* a */}", "line 1, column 16"),
        ("{\"run\": [\"rm\", // a\n \"b\"]}", "line 1, column 16"),
        ("{\"instances\": 1} // a", "line 1, column 18"),
    ] {
        assert_eq!(refused(text), format!("standard input: {place}: JSON has no comments; remove this one"));
    }
    for text in [r#"{"annotation": "\" // /* */"}"#, "{annotation: //a}", "run: [ls, /*/]"] {
        assert!(lrp_of_text(text).is_ok(), "{text}");
    }
}
