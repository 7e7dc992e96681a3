//! `x-capstan.hosts`.

use serde_json::json;

use super::{Sample, sample};

fn web(keys: &str) -> Sample {
    let other = "api: {image: a, x-capstan: {hosts: [a.test/api]}}";
    sample(&format!("services:\n  {other}\n  web: {{image: a, {keys}}}\n"), &[])
}

#[test]
fn the_port_of_the_hosts_comes_first() {
    for (keys, ports) in [
        ("expose: [80, 53/udp], x-capstan: {hosts: [A.test]}", json!([80])),
        ("ports: ['8080:80'], x-capstan: {hosts: [a.test]}", json!([80])),
        (
            "ports: [90, 80], x-capstan: {hosts: [a.test, {host: b.test, port: 81}], port: 80}",
            json!([80, 81, 90]),
        ),
    ] {
        let manifest = web(keys).manifest("web");
        assert_eq!(
            (&manifest["ports"], &manifest["routes"]["hosts"][0]),
            (&ports, &json!("a.test")),
            "{keys}"
        );
    }
}

#[test]
fn wrong_hosts_and_ambiguous_ports_are_errors() {
    for (keys, reason) in [
        ("x-capstan: {hosts: ['https://a.test']}", "is no host name"),
        ("x-capstan: {hosts: [a.test/api/]}", "api has a.test/api too"),
        ("expose: [80-81], x-capstan: {hosts: [a.test]}", "several ports"),
        ("x-capstan: {hosts: [a.test], port: 0}", "from 1 to 65535"),
        ("x-capstan: {port: 80}", "needs hosts"),
    ] {
        let errors = web(keys).errors().join("\n");
        assert!(errors.contains(reason), "{keys}: {errors}");
    }
}
