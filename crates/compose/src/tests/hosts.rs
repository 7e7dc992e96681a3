//! The keys of `x-capstan` for sites.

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
        ("expose: [80], x-capstan: {hosts: [a.test, {host: b.test, redirect: a.test}]}", json!([80])),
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
        ("x-capstan: {hosts: [{host: a.test, allow: [10.0.0.1/8]}]}", "write 10.0.0.0/8 or 10.0.0.1"),
        ("x-capstan: {hosts: [{host: a.test, allow: }]}", "write a list"),
        ("x-capstan: {hosts: [{host: a.test, alow: [10.0.0.1]}]}", "is no key of a host"),
        ("x-capstan: {hosts: [{host: a.test, redirect: false}]}", "must be a host name"),
        ("x-capstan: {hosts: [{host: a.test, protocol: grpc}]}", "http1 or http2"),
        (
            "x-capstan: {hosts: [{host: a.test, redirect: b.test}, {host: b.test, redirect: a.test}]}",
            "redirects too",
        ),
    ] {
        let errors = web(keys).errors().join("\n");
        assert!(errors.contains(reason), "{keys}: {errors}");
    }
}

#[test]
fn overlap_and_healthy_within_shape_the_update_or_are_refused() {
    let manifest =
        web("x-capstan: {overlap: true, healthy_within: 30s}, deploy: {update_config: {monitor: 1s}}")
            .manifest("web");
    assert_eq!(manifest["overlap"], true);
    assert_eq!((&manifest["update"]["within"], &manifest["update"]["order"]), (&json!("30s"), &json!(null)));
    for (keys, reason) in [
        ("x-capstan: {overlap: true}, ports: ['80:80']", "fixed host port"),
        ("x-capstan: {overlap: true}, deploy: {update_config: {order: stop-first}}", "contradicts"),
        ("x-capstan: {overlap: maybe}", "overlap"),
        ("x-capstan: {healthy_within: 25h}", "from 1s to 24h"),
        ("x-capstan: {healthy_within: 1s}", "longer than deploy.update_config.monitor (10s)"),
        ("x-capstan: {healthy_within: soon}", "healthy_within"),
    ] {
        let errors = web(keys).errors().join("\n");
        assert!(errors.contains(reason), "{keys}: {errors}");
    }
}

#[test]
fn tcp_routes_and_open_ports_are_entries_of_the_hosts() {
    for (keys, ports, entries) in [
        (
            "x-capstan: {tcp: [5432, '7000:80']}",
            json!([5432, 80]),
            json!([{"tcp": 5432, "port": 5432}, {"tcp": 7000, "port": 80}]),
        ),
        (
            "ports: [80, 90], x-capstan: {hosts: [a.test], port: 80}",
            json!([80, 90]),
            json!(["a.test", {"open": 80}]),
        ),
        ("ports: [81], x-capstan: {tcp: [81]}", json!([81]), json!([{"tcp": 81, "port": 81}, {"open": 81}])),
        ("expose: [80], x-capstan: {hosts: [a.test]}", json!([80]), json!(["a.test"])),
    ] {
        let manifest = web(keys).manifest("web");
        assert_eq!((&manifest["ports"], &manifest["routes"]["hosts"]), (&ports, &entries), "{keys}");
    }
}

#[test]
fn egress_without_rules_allows_nothing() {
    for (value, rules) in
        [("['10.0.0.0/8:5432']", json!(["10.0.0.0/8:5432"])), ("[]", json!([])), ("", json!([]))]
    {
        assert_eq!(
            web(&format!("x-capstan: {{egress: {value}}}")).manifest("web")["egress"],
            rules,
            "{value}"
        );
    }
}

#[test]
fn wrong_rules_and_tcp_routes_are_errors() {
    assert!(web("egress: []").errors()[0].contains("this is a key of Capstan"));
    for (keys, reason) in [
        ("egress: [db.example.com]", "cannot name hosts"),
        ("egress: ['10.0.0.1/8']", "write 10.0.0.0/8"),
        ("egress: false", "must be a list"),
        ("tcp: ['0:80']", "INGRESS_PORT:CONTAINER_PORT"),
        ("tcp: ['80/udp']", "INGRESS_PORT:CONTAINER_PORT"),
        ("tcp: ['7000:80', '7000:81']", "web has the TCP port 7000 already"),
    ] {
        let errors = web(&format!("x-capstan: {{{keys}}}")).lines.join("\n");
        assert!(errors.contains(reason), "{keys}: {errors}");
    }
}
