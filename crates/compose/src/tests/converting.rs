//! The manifests of services, and the findings about their keys.

use serde_json::{Value, json};

use super::{Sample, sample};

/// A stack whose service `web` has these keys, from line 4 on.
fn web(keys: &str, others: &[(&str, &str)]) -> Sample {
    sample(&format!("services:\n  web:\n    image: web\n    {keys}\n"), others)
}

#[test]
fn keys_become_fields() {
    let shell = |script| json!({ "command": ["/bin/sh", "-c", script], "every": "30s" });
    let cases = [
        (
            r#"command: a "b c" 'd\e' f\ g "h\"i" '' x"y"z"#,
            "/container/args",
            json!(["a", "b c", "d\\e", "f g", "h\"i", "", "xyz"]),
        ),
        ("entrypoint: ''", "/container/entrypoint", json!([])),
        ("user: 1000", "/container/user", json!("1000")),
        ("read_only: 'true'", "/container/read_only", json!(true)),
        ("stdin_open: true", "/container/stdin", json!(true)),
        ("shm_size: 1.5gb", "/container/shm_mb", json!(1536)),
        ("mem_limit: 1048577", "/memory_mb", json!(2)),
        ("deploy: {resources: {limits: {memory: 64M}}}", "/memory_mb", json!(64)),
        ("deploy: {replicas: 3}", "/instances", json!(3)),
        ("deploy: {mode: global}", "/everywhere", json!({})),
        (
            "deploy: {placement: {constraints: [node.role == manager]}, mode: global}",
            "/everywhere",
            json!({ "kind": "server" }),
        ),
        (
            "deploy: {placement: {constraints: [node.labels.disk==ssd, node.hostname == db-7]}}",
            "/where",
            json!({ "disk": "ssd", "name": "db-7" }),
        ),
        ("deploy: {placement: {max_replicas_per_node: 1}}", "/per_cell", json!(1)),
        ("ulimits: {core: -1}", "/container/ulimits/core", json!({ "soft": -1, "hard": -1 })),
        (
            "ulimits: {nofile: {soft: 1, hard: 2}}",
            "/container/ulimits/nofile",
            json!({ "soft": 1, "hard": 2 }),
        ),
        ("security_opt: ['no-new-privileges:true']", "/container/no_new_privileges", json!(true)),
        ("stop_grace_period: 1m30s", "/stop/within", json!("1m30s")),
        ("healthcheck: {test: a, start_period: 1m}", "/update/within", Value::Null),
        (
            "healthcheck: {test: a, start_period: 1h, interval: 1m, timeout: 1m}",
            "/update/within",
            json!("3960s"),
        ),
        ("init: true", "/restart", json!("on-failure")),
        ("restart: unless-stopped", "/restart", Value::Null),
        ("restart: no", "/max_restarts", json!(0)),
        ("restart: on-failure:3", "/max_restarts", json!(3)),
        ("deploy: {restart_policy: {condition: none}}", "/max_restarts", json!(0)),
        ("deploy: {restart_policy: {max_attempts: 2}}", "/restart", Value::Null),
        (
            "deploy: {update_config: {parallelism: 2, delay: 3s, failure_action: pause}}",
            "/update",
            json!({ "order": "stop-first", "at_once": 2, "healthy_for": "3s", "on_failure": "stop" }),
        ),
        ("cpus: 1.5", "/cpu_millis", json!(1500)),
        ("deploy: {resources: {limits: {cpus: '0.25'}}}", "/cpu_millis", json!(250)),
        ("deploy: {resources: {limits: {pids: 99}}}", "/pids_limit", json!(99)),
        ("pids_limit: -1", "/pids_limit", Value::Null),
        (
            "extra_hosts: ['a:::1', 'a=[::2]', 'b:host-gateway']",
            "/extra_hosts",
            json!({ "a": ["::1", "::2"], "b": ["host-gateway"] }),
        ),
        ("extra_hosts: {a: 192.0.2.1}", "/extra_hosts/a", json!(["192.0.2.1"])),
        ("dns: 192.0.2.1", "/dns", json!(["192.0.2.1"])),
        ("dns_search: example.org", "/dns_search", json!(["example.org"])),
        ("dns_opt: ['ndots:2']", "/dns_options", json!(["ndots:2"])),
        ("sysctls: [net.core.somaxconn=9]", "/sysctls/net.core.somaxconn", json!("9")),
        (
            "devices: ['/dev/a:rwm', '/dev/b:/dev/c']",
            "/devices",
            json!({ "/dev/a": "/dev/a", "/dev/c": "/dev/b" }),
        ),
        ("network_mode: none", "/internal", json!(true)),
        (
            "secrets: [{source: s, target: /key, mode: 0400, uid: '7'}]\nsecrets: {s: {external: true}}",
            "/paths",
            json!({ "/key": { "secret": "target-0", "mode": "0400", "uid": 7 } }),
        ),
        ("ports: [80, '90-91', {target: 92}]", "/ports", json!([80, 90, 91, 92])),
        (
            "ports: [22:22, '127.0.0.1:8-9:80-81/udp', '[::1]:1:2', {target: 3, published: '4'}]",
            "/publish",
            json!(["22:22", "127.0.0.1:8:80/udp", "127.0.0.1:9:81/udp", "[::1]:1:2", "4:3"]),
        ),
        ("healthcheck: {test: a || b}", "/health", shell("a || b")),
        ("healthcheck: {test: [CMD-SHELL, a $$B]}", "/health", shell("a $B")),
        (
            "healthcheck: {test: [CMD, a, 1], interval: 2s, timeout: 1s, retries: 9}",
            "/health",
            json!({ "command": ["a", "1"], "every": "2s", "timeout": "1s", "retries": 9 }),
        ),
        ("healthcheck: {test: [NONE], interval: 2s}", "/health", json!({ "command": [] })),
        ("healthcheck: {disable: true}", "/health", json!({ "command": [] })),
        ("healthcheck: {disable: false}", "/health", Value::Null),
        (
            "container_name: Shop_Web\n    networks: {default: {aliases: [www.shop]}}",
            "/network",
            json!({ "name": "shop", "names": ["web", "shop_web", "www.shop"] }),
        ),
        ("networks: [edge]\nnetworks: {edge: {external: true}}", "/network/name", json!("edge")),
        ("x-capstan: {node: cell-2}", "/cell", json!("cell-2")),
        ("x-capstan: {cell: cell-2}\n    x-other: 1", "/cell", json!("cell-2")),
        ("volumes: [/data]", "/volumes/0/name", json!("shop-web-data")),
        (
            "volumes: ['d:/d:ro,z']\nvolumes: {d: {name: n}}",
            "/volumes",
            json!([{ "name": "n", "path": "/d", "read_only": true }]),
        ),
        ("volumes: [/etc/localtime:/etc/localtime]", "/volumes/0/host", json!("/etc/localtime")),
        ("volumes: [/srv/a:/a]\nx-capstan: {folders: [/srv]}", "/volumes/0/host", json!("/srv/a")),
        (
            "volumes: [{type: tmpfs, target: /t, tmpfs: {size: 2m, mode: 01777}}]",
            "/container/tmpfs/0",
            json!("/t:size=2m,mode=1777"),
        ),
        (
            "configs: [{source: c, target: /c.conf, mode: 0440}]\nconfigs: {c: {content: hi}}",
            "/files",
            json!([{ "path": "/c.conf", "text": "hi", "mode": "0440" }]),
        ),
    ];
    for (keys, field, expected) in cases {
        let found = web(keys, &[]);
        assert_eq!(found.lines, [""; 0], "{keys}");
        assert_eq!(found.manifest("web").pointer(field).unwrap_or(&Value::Null), &expected, "{keys}");
    }
}

#[test]
fn no_key_is_dropped_silently() {
    let cases = [
        ("logging: {driver: none}", "note", ".logging: has no effect"),
        ("develop: {watch: []}", "note", ".develop: has no effect"),
        ("network_mode: host", "error", ".network_mode: containers share none of"),
        ("command: a && b", "note", ".command: ends at &, as in Docker"),
        ("healthcheck: {interval: 1s}", "note", ".healthcheck.interval: has no effect without test"),
        (
            "deploy: {resources: {reservations: {cpus: 1}}}",
            "note",
            ".deploy.resources.reservations.cpus: has no effect",
        ),
        ("depends_on: {db: {required: false}}", "note", ".depends_on.db: db is not an active service"),
        ("volumes: [/:/a]", "note", ".volumes[0]: / is a path of the node"),
        ("volumes: [./none:/a:ro]", "note", ".volumes[0]: none does not exist, so the directory is empty"),
        ("build: [a]\n    pull_policy: never", "error", ".build: must be a mapping"),
        ("privileged: true", "error", ".privileged: containers have no privileges on the node"),
        (
            "enviroment: [A=1]",
            "error",
            ".enviroment: Capstan does not support this; did you mean environment?",
        ),
        ("deploy: {mode: global-job}", "error", ".deploy.mode: Capstan does not support this"),
        (
            "deploy: {placement: {constraints: [node.role != manager]}}",
            "error",
            ".deploy.placement.constraints[0]: must be",
        ),
        (
            "healthcheck: {test: a, intervall: 1s}",
            "error",
            ".healthcheck.intervall: Capstan does not support",
        ),
        (
            "healthcheck: {test: [a]}",
            "error",
            ".healthcheck.test: must be a string, or a list that begins with",
        ),
        ("healthcheck: {test: a, timeout: 5}", "error", ".healthcheck.timeout: must be a duration such as"),
        (
            "networks: {default: {ipv4_address: 10.0.0.1}}\n    command: ping 10.0.0.1",
            "error",
            ".networks.default.ipv4_address: the cluster chooses",
        ),
        ("networks: [back]", "error", ".networks[0]: back is not declared"),
        ("ports: ['70000:80']", "error", ".ports[0]: must be [ADDRESS:][HOST_PORT:]PORT[/udp]"),
        ("ports: ['127.0.0.1::80']", "error", ".ports[0]: a port with an address or with UDP needs a fixed"),
        ("ports: ['80-82:80']", "error", ".ports[0]: the two ranges differ in length"),
        ("environment: [A: b]", "error", ".environment[0]: must be NAME=VALUE or NAME"),
        ("env_file: none.env", "error", ".env_file: cannot read none.env"),
        ("command: a 'b", "error", ".command: a quote is not closed"),
        ("volumes: [data:/a]", "error", ".volumes[0]: data is not declared"),
        ("volumes: [/run/docker.sock:/a]", "error", ".volumes[0]: nodes have no Docker socket"),
        ("volumes: [./a:/a:rshared]", "error", ".volumes[0]: Capstan does not support the option rshared"),
        ("volumes: [{type: bind, source: ./a, target: /a}]", "error", ".volumes[0]: cannot read a"),
        (
            "volumes: [./a/b:/a, ./a-b:/b]",
            "error",
            ".volumes[1]: would share the volume shop-dir-a-b with a/b",
        ),
        ("depends_on: [db]", "error", ".depends_on[0]: there is no service db"),
    ];
    for (keys, level, expected) in cases {
        let lines = web(keys, &[]).lines;
        let expected = format!("{level}: compose.yaml:4: services.web{expected}");
        assert!(lines.iter().any(|line| line.starts_with(&expected)), "{keys}: {lines:#?}");
    }
}

#[test]
fn all_findings_come_at_once() {
    let file = "version: '3'
models: {a: b}
services:
  a: {build: {sbom: true}, depends_on: [b], networks: [edge]}
  b: {image: b, depends_on: [c], ports: ['80:80'], cap_add: [FLY]}
  c: {image: c, depends_on: [b], ports: ['80:81']}
  d: {image: d, volumes: [/data], deploy: {replicas: 2}}
  e: {}
networks: {edge: {driver: macvlan}}
";
    let found = sample(file, &[]);
    assert_eq!(found.notes(), ["compose.yaml:1: version: is obsolete, and has no effect"]);
    assert_eq!(
        found.errors(),
        [
            "compose.yaml:2: models: Capstan does not support this",
            "compose.yaml:4: services.a.build.sbom: Capstan does not support this",
            "compose.yaml:5: services.b: in its manifest, container.cap_add[0] must be a capability such as NET_ADMIN \
             but is \"FLY\"",
            "compose.yaml:6: services.c: b has the host port 80 too",
            "compose.yaml:6: services.c.depends_on[0]: the services wait for each other: b → c → b",
            "compose.yaml:7: services.d: mounts the volume shop-d-data, so it has one instance, on the volume's node",
            "compose.yaml:8: services.e: image is missing",
            "compose.yaml:9: networks.edge.driver: Capstan does not support this",
        ]
    );
}

#[test]
fn a_change_of_the_file_covers_no_data_that_exists() {
    let file = "services:
  db: {image: d, volumes: [./data:/data, ./app.db:/data/app.db]}
  backup: {image: b, volumes: [./data/pg:/src]}";
    let cases = [
        ("", "data", "data"),
        ("data", "data", "data"),
        ("data data-pg", "data", "data-pg"),
        ("data-pg", "data.rest data-pg", "data-pg"),
        ("data.rest data-pg", "data.rest data-pg", "data-pg"),
    ];
    let names = |short: &str| Vec::from_iter(short.split_whitespace().map(|name| format!("shop-dir-{name}")));
    for (existing, of_db, of_backup) in cases {
        let mut selection = super::Selection::default();
        selection.existing.volumes.extend(names(existing));
        let was_copied = existing == "data";
        selection
            .existing
            .copied
            .extend(was_copied.then(|| ("shop-db".to_owned(), "/data/app.db".to_owned())));
        let sample = super::sample_with(&selection, &[], &[("compose.yaml", file), ("app.db", "")]);
        for (service, expected) in [("db", of_db), ("backup", of_backup)] {
            let mounts = &sample.project.service(service).unwrap().manifest.lrp.volumes;
            assert_eq!(
                Vec::from_iter(mounts.iter().map(|mount| mount.name.clone())),
                names(expected),
                "{existing}"
            );
        }
        assert_eq!(sample.manifest("backup")["paths"]["/src"]["subpath"] == "pg", of_backup == "data");
        assert_eq!(sample.manifest("db")["paths"]["/data/app.db"].is_null(), was_copied);
    }
}

#[test]
fn nested_local_paths_are_the_same_files_in_all_services() {
    let keys = "volumes: [./data/up:/up]
  backup: {image: b, volumes: [./data:/all:ro]}
  viewer: {image: v, volumes: [./data/up/a:/a:ro]}";
    let sample = web(keys, &[("data/up/a", "a")]);
    let backup = sample.manifest("backup");
    let viewer = sample.manifest("viewer");
    assert_eq!(
        backup["volumes"],
        json!([{ "name": "shop-dir-data-up", "path": "/all/up", "read_only": true }])
    );
    assert_eq!(backup["paths"], json!({ "/all": { "mount": "ro" }, "/all/up": { "nocopy": true } }));
    assert_eq!(viewer["volumes"][0]["name"], "shop-dir-data-up");
    assert_eq!(viewer["paths"], json!({ "/a": { "subpath": "a", "nocopy": true } }));
}

#[test]
fn local_files_travel_in_the_manifest_and_writable_directories_become_volumes() {
    let keys = "volumes: [./conf:/conf:ro, ./b.conf:/conf/b:ro, ./shared:/in:ro]
  writer: {image: w, volumes: [/home/ann/shop/shared:/out, ./new:/new]}";
    let files = [("conf/sub/a", "a\r\n"), ("conf/b", "hidden"), ("b.conf", "\0"), ("shared/seed", "s")];
    let found = web(keys, &files);
    let reader = found.manifest("web");
    let writer = found.manifest("writer");
    assert_eq!(
        reader["files"],
        json!([{ "path": "/conf/b", "base64": "AA==" }, { "path": "/conf/sub/a", "text": "a\r\n" }, { "path": "/in/seed", "text": "s" }])
    );
    assert_eq!(reader["container"]["tmpfs"], json!(["/conf:mode=755,exec"]));
    assert_eq!(reader["volumes"], json!([{ "name": "shop-dir-shared", "path": "/in", "read_only": true }]));
    assert_eq!(
        writer["volumes"],
        json!([{ "name": "shop-dir-new", "path": "/new" }, { "name": "shop-dir-shared", "path": "/out" }])
    );

    // A database must not start on an empty volume instead of its directory.
    let large = web("volumes: [./db:/db]", &[("db/1", &"x".repeat(200_000)), ("db/2", &"x".repeat(200_000))]);
    assert_eq!(large.manifest("web")["files"], Value::Null);
    let packed = large.project.services[0].packed["/db"].iter().map(|entry| &*entry.below);
    assert_eq!(Vec::from_iter(packed), ["", "/1", "/2"]);

    // Each would fit alone.
    let two = web("volumes: [./a:/a:ro, ./a:/b:ro]", &[("a", &"x".repeat(200_000))]).manifest("web");
    assert_eq!(["/a", "/b"].map(|path| two["paths"][path]["image"].is_string()), [false, true]);
}

#[test]
fn secrets_are_named_but_never_part_of_a_manifest() {
    let keys = "secrets: [a, {source: b, target: /run/secrets/key}, c]
secrets: {a: {file: a.txt}, b: {environment: B}, c: {external: true, name: shop/db}}";
    let found = web(keys, &[("a.txt", "hunter2\n"), (".env", "B=hunter3")]);
    let files = json!({ "a": "compose/shop/a", "key": "compose/shop/b", "c": "shop/db" });
    assert_eq!(found.manifest("web")["secret_files"], files);
    let values: Vec<_> = found.project.secrets.values().map(|secret| secret.value.as_deref()).collect();
    assert_eq!(values, [Some(&b"hunter2\n"[..]), Some(&b"hunter3"[..]), None]);
    assert!(!crate::files::as_yaml(&found.project).contains("hunter"));
}
