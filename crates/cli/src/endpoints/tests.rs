use std::{fs, time::Duration};

use serde_json::json;
use tokio::time::{sleep, timeout};

use super::*;
use crate::testing::{Reply, node, ok, run};

const CALL: &str = "GET /cluster/v1/endpoints/web";

/// A response with instances of `web-1` on different cells. Each has a port for 8080 and one for 9090.
fn list(index: u64, instances: &[u32]) -> Reply {
    let endpoint = |instance: u32, port: u32, container_port: u32| {
        json!({
            "process_guid": "web-1", "instance": instance, "address": format!("10.0.0.{instance}"),
            "port": port, "for": container_port, "zone": "a",
        })
    };
    let endpoints = instances.iter().flat_map(|&i| [endpoint(i, 61_001, 8080), endpoint(i, 61_002, 9090)]);
    ok(CALL, json!({ "index": index, "endpoints": endpoints.collect::<Vec<_>>() }).to_string())
}

#[tokio::test]
async fn people_see_all_endpoints_and_scripts_get_one() {
    let node = node(vec![list(5, &[1, 2])]).await;
    let all = run(&node, &["endpoints", "web"]).await;
    assert_eq!(all.out.lines().count(), 5, "{}", all.out);
    assert!(all.out.contains("10.0.0.2:61002"), "{}", all.out);
    let json = run(&node, &["endpoints", "web", "--port", "9090", "-o", "json"]).await;
    let json: EndpointList = serde_json::from_str(&json.out).unwrap();
    assert_eq!((json.index, json.endpoints.len()), (5, 2));
    for (line, port) in [
        (&["endpoints", "web", "--one"][..], 61_001),
        (&["endpoints", "web", "--one", "--port", "9090"], 61_002),
    ] {
        let one = run(&node, line).await.out;
        assert!([1, 2].iter().any(|cell| one == format!("10.0.0.{cell}:{port}\n")), "{one}");
    }
}

#[tokio::test]
async fn without_a_healthy_instance_scripts_get_an_exit_code() {
    let node = node(vec![list(5, &[])]).await;
    let all = run(&node, &["endpoints", "web"]).await;
    assert_eq!((&*all.out, &*all.err, all.exit), ("", "no healthy instances with a port\n", Exit::Done));
    let one = run(&node, &["endpoints", "web", "--one"]).await;
    assert_eq!((&*one.out, one.exit), ("", Exit::NotFound));
}

#[tokio::test]
async fn templates_become_configuration_files() {
    let directory = tempfile::tempdir().unwrap();
    let own = directory.path().join("own.html");
    fs::write(&own, "{% for endpoint in endpoints %}\n{{ name }}&{{ endpoint.zone }}\n{% endfor %}\n")
        .unwrap();
    let busy = node(vec![list(5, &[1, 2])]).await;
    let idle = node(vec![list(5, &[])]).await;
    let head = "# Written by capstan endpoints.\n";
    for (node, template, expected) in [
        (
            &busy,
            "nginx",
            format!("{head}upstream web {{\n    server 10.0.0.1:61001;\n    server 10.0.0.2:61001;\n}}\n"),
        ),
        (
            &idle,
            "nginx",
            format!(
                "{head}upstream web {{\n    # There is no healthy instance, but nginx needs a server.\n    \
                 server 127.0.0.1 down;\n}}\n"
            ),
        ),
        (
            &busy,
            "haproxy",
            format!(
                "{head}backend web\n    server web-1-1 10.0.0.1:61001 check\n    \
                 server web-1-2 10.0.0.2:61001 check\n"
            ),
        ),
        (&busy, own.to_str().unwrap(), "web&a\nweb&a\n".to_owned()),
    ] {
        let filled = run(node, &["endpoints", "web", "--template", template]).await;
        assert_eq!((filled.out, &*filled.err), (expected, ""));
    }
    fs::write(&own, "{{ nmae }}").unwrap();
    for template in [own.to_str().unwrap(), "ngnix"] {
        let refused = run(&busy, &["endpoints", "web", "--template", template]).await;
        assert_eq!(refused.exit, Exit::Usage, "{}", refused.err);
    }
}

/// Follows the responses of a node until the file and the notes of its command have the expected contents.
/// `before` is the first content of the file.
async fn written(before: &str, replies: Vec<Reply>, file: &str, notes: &str) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("web.txt");
    let log = directory.path().join("log");
    fs::write(&path, before).unwrap();
    let command = format!("wc -l < {} >> {}", path.display(), log.display());
    let node = node(replies).await;
    let line = ["endpoints", "web", "--write", path.to_str().unwrap(), "--run", &command];
    let read = |path: &PathBuf| fs::read_to_string(path).unwrap_or_default();
    let are_written = async {
        while (&*read(&path), &*read(&log).replace(' ', "")) != (file, notes) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        ended = run(&node, &line) => panic!("the command has ended: {ended:?}"),
        seen = timeout(Duration::from_secs(20), are_written) => {
            seen.unwrap_or_else(|_| panic!("{}\n{}", read(&path), read(&log)));
        }
    }
}

#[tokio::test]
async fn a_file_follows_the_list_and_waits_for_more_changes() {
    // The third list replaces the second one before the command writes the file.
    let replies = vec![list(5, &[1]), list(6, &[1, 2]), list(7, &[2, 3, 4])];
    written("", replies, "10.0.0.2:61001\n10.0.0.3:61001\n10.0.0.4:61001\n", "1\n3\n").await;
}

#[tokio::test]
async fn the_proxy_reads_a_file_that_an_earlier_run_has_written() {
    written("10.0.0.1:61001\n", vec![list(5, &[1])], "10.0.0.1:61001\n", "1\n").await;
}

#[tokio::test]
async fn a_file_is_empty_once_no_lrp_has_the_name() {
    let body = r#"{"code":"no_such_name","message":"no LRP has the name web"}"#.to_owned();
    let gone = Reply { call: CALL, status: "404 Not Found", body };
    written("", vec![list(5, &[1]), gone.clone()], "", "1\n0\n").await;
    let refused = run(&node(vec![gone]).await, &["endpoints", "web", "--write", "/nowhere/web"]).await;
    assert_eq!(refused.exit, Exit::NotFound);
}

#[tokio::test]
async fn a_port_that_no_instance_has_is_an_error_that_names_their_ports() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("web.conf");
    let node = node(vec![list(5, &[1, 2])]).await;
    for form in
        [&[][..], &["--one"], &["-o", "json"], &["--template", "nginx"], &["--write", file.to_str().unwrap()]]
    {
        let ran = run(&node, &[&["endpoints", "web", "--port", "80"], form].concat()).await;
        assert_eq!((&*ran.out, ran.exit), ("", Exit::NotFound), "{form:?}");
        assert!(ran.err.contains("have no port 80, only 8080, 9090\n"), "{}", ran.err);
    }
    assert!(!file.exists());
}
