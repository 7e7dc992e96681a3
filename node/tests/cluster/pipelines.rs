//! Specs in the steps format, with secrets, limits and triggers, on real processes.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use capstan_client::{ReadOptions, cluster::RequestDetail, spin_cycle::CreateRequest};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use crate::harness::{Cluster, Plan, back_off, cli::User, until, wire::Wire};

const PASSWORD: &str = "postgres://shop:planted-password@db";
const HOSTILE: &str = "\"; touch x; $(id)\n${{ 1 }}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_notifies_of_its_end_and_a_second_one_waits() {
    let mut world = World::with_release().await;
    world.hold("migrate-1.0.0");
    world.hold("smoke-1.0.1.fails");
    let good = world.release("1.0.0").await;
    world.began("migrate-1.0.0").await;
    let bad = world.release("1.0.1").await;
    let waiting = world.shown(&bad).await;
    assert_eq!(
        (&*waiting.state, waiting.waits.map(|wait| wait.holders)),
        ("PENDING", Some(vec![good.clone()]))
    );
    world.open("migrate-1.0.0");
    assert_eq!(world.ended(&good).await.state, "COMPLETE");
    assert_eq!(world.ended(&bad).await.state, "FAIL");

    assert_eq!(world.server.body_of("/notify-1.0.0"), json!({ "state": "COMPLETE", "error": "" }));
    let notice = world.server.body_of("/notify-1.0.1");
    assert!(notice["state"] == "FAIL" && notice["error"].as_str().unwrap().contains("500"), "{notice}");
    let log = world.user.done(&["request", "log", &good]).await;
    assert!(log.contains("connected with ***"), "{log}");

    fs::remove_file(world.gates.join("smoke-1.0.1.fails.held")).unwrap();
    world.user.done(&["request", "retry", &bad, "--wait"]).await;
    assert_eq!(["build-1.0.1", "smoke-1.0.1", "notify-1.0.1"].map(|step| world.starts(step)), [1, 2, 2]);
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_completes_although_the_leader_is_killed_in_each_step() {
    let mut world = World::with_release().await;
    let steps = ["build", "migrate", "deploy", "smoke", "notify"].map(|step| format!("{step}-2.0.0"));
    for step in &steps {
        world.hold(step);
    }
    let id = world.release("2.0.0").await;
    for step in &steps {
        world.began(step).await;
        let leader = world.cluster.leader().await;
        world.cluster.node(leader).kill();
        world.cluster.leader_other_than(Some(leader)).await;
        world.cluster.node(leader).start();
        world.cluster.all_ready().await;
        world.open(step);
    }
    assert_eq!(world.ended(&id).await.state, "COMPLETE");
    assert_eq!(world.server.body_of("/notify-2.0.0")["state"], "COMPLETE");
    assert_eq!(world.lrp().await["annotation"], "shop:2.0.0");
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_arg_stays_text_wherever_a_step_uses_it() {
    let mut world = World::start().await;
    let file = world.write(
        "text.yaml",
        r#"
args: {text: , gates: , server: }
steps:
  script: printf %s "$text" >"$gates/script"; test ! -e x
  list: [sh, -c, 'printf %s "$1" >"$gates/list"', sh, "${{ args.text }}"]
  call:
    http: {method: POST, url: "http://${{ args.server }}/call?q=${{ args.text }}", body: {text: "${{ args.text }}"}}
  manifest:
    apply: {file: web.yaml, set: {annotation: "${{ args.text }}", env.0.value: "${{ args.gates }}/web"}}
"#,
    );
    let gates = format!("gates={}", world.gates.display());
    let server = format!("server={}", world.server.address);
    world.user.done(&["run", &file, &format!("text={HOSTILE}"), &gates, &server]).await;
    for step in ["script", "list"] {
        assert_eq!(fs::read_to_string(world.gates.join(step)).unwrap(), HOSTILE, "{step}");
    }
    let query = "q=%22%3B%20touch%20x%3B%20%24%28id%29%0A%24%7B%7B%201%20%7D%7D";
    assert_eq!(world.server.body_of(&format!("/call?{query}")), json!({ "text": HOSTILE }));
    assert_eq!(world.lrp().await["annotation"], HOSTILE);
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_in_no_file_and_no_response() {
    let mut world = World::start().await;
    let client = world.cluster.node(1).client();
    let planted: Vec<String> = (0..12).map(|number| format!("planted-value-{number:02}")).collect();
    for (number, value) in planted.iter().enumerate() {
        client.put_secret(&format!("shop/s{number}"), value.clone()).await.unwrap();
    }
    assert_eq!(client.rotate_secrets().await.unwrap().resealed, 12);
    // The other nodes must have got the new key. A killed node could still be given the request.
    world.cluster.node(1).stop().await;
    let names = |prefix: &str, numbers: std::ops::Range<u32>| {
        Value::from_iter(numbers.map(|number| (format!("{prefix}{number}"), format!("shop/s{number}"))))
    };
    // The keys are written in alphabetical order.
    let spec = json!({ "steps": {
        "print": {
            "run": r#"env | grep ^S >&2; cat "$CAPSTAN_SECRETS"/*; echo "out=$S0" >>"$CAPSTAN_OUTPUT""#,
            "secrets": names("S", 0..6),
            "secret_files": names("f", 6..11),
        },
        "repeat": ["echo", "${{ steps.print.out }}"],
        "call": {
            "http": { "method": "POST", "url": format!("http://{}/call", world.server.address),
                      "body": { "token": "${{ secrets.T11 }}" } },
            "secrets": names("T", 11..12),
        },
    }});
    let file = world.write("leak.yaml", &spec.to_string());
    let id = world.user.done(&["run", "--detach", &file]).await.trim().to_owned();
    assert_eq!(world.ended(&id).await.state, "FAIL");
    assert_eq!(world.server.body_of("/call"), json!({ "token": planted[11] }));
    let mut seen = world.user.done(&["request", "log", &id]).await;
    assert_eq!(seen.matches("***").count(), 11, "{seen}");
    assert!(seen.contains("${{ steps.print.out }}: the output contains a secret"), "{seen}");

    let of_request = ["", "/tries", "/outline"].map(|part| format!("/cluster/v1/requests/{id}{part}"));
    let others = ["/cluster/v1/secrets".to_owned(), format!("/ui/requests/{id}"), "/ui/secrets".to_owned()];
    for path in of_request.iter().chain(&others) {
        let response = Wire::to(world.cluster.running().http).call("GET", path, &[], b"").await.unwrap();
        assert_eq!(response.status, 200, "{path}");
        seen += &response.text();
    }
    assert!(!seen.contains("planted-value"), "{seen}");
    let files = files_below(world.cluster.directory.path());
    assert_eq!(files.iter().filter(|file| file.ends_with("secrets.keys")).count(), 3);
    for file in files {
        let text = String::from_utf8_lossy(&fs::read(&file).unwrap_or_default()).into_owned();
        assert!(!text.contains("planted-value"), "{}", file.display());
    }
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_starts_a_request_whose_end_starts_another() {
    let mut world = World::start().await;
    world.cluster.node(1).client().put_secret("hook", "a-shared-secret").await.unwrap();
    world.write(
        "build.yaml",
        "args: {tag: }\ntriggers: {push: {webhook: hook, if: body.tag != 'skip', args: {tag: '${{ body.tag }}'}}}\nsteps: {build: exit 3}",
    );
    let notify = json!({
        "args": { "text": null, "why": null },
        "triggers": { "failed": {
            "after": "request/*", "state": "FAIL", "args": { "text": "${{ args.tag }}", "why": "${{ event.reason }}" },
        }},
        "steps": { "post": { "http": {
            "method": "POST", "url": format!("http://{}/chat", world.server.address),
            "body": ["${{ args.text }}", "${{ args.why }}"],
        }}},
    });
    world.write("notify.yaml", &notify.to_string());
    world.push().await;
    assert_eq!(world.user.run(&["trigger", "show", "build/push"]).await.code, 0);
    let address = world.cluster.node(2).http;
    let deliver = async |proof: &str, tag: &str| {
        let headers = [("X-Gitlab-Token", proof), ("X-Gitlab-Event-UUID", tag)];
        let body = json!({ "tag": tag });
        let path = "/cluster/v1/hooks/build/push";
        Wire::to(address).call("POST", path, &headers, body.to_string().as_bytes()).await.unwrap()
    };
    assert_eq!(deliver("a-guess", "v7").await.status, 401);
    let filtered = deliver("a-shared-secret", "skip").await;
    assert_eq!((filtered.status, filtered.text().trim_end()), (200, r#"{"id":null}"#));
    let first = deliver("a-shared-secret", "v7").await;
    let repeat = deliver("a-shared-secret", "v7").await;
    assert_eq!((first.status, first.text()), (201, repeat.text()));
    world.began("chat").await;
    assert_eq!(world.server.body_of("/chat"), json!(["v7", "build: exit status 3"]));

    let large_and_other = json!({ "files": vec!["some/changed/file"; 100_000] }).to_string();
    let path = "/cluster/v1/hooks/build/push";
    let proof = [("X-Gitlab-Token", "a-shared-secret")];
    let ignored = Wire::to(address).call("POST", path, &proof, large_and_other.as_bytes()).await.unwrap();
    assert_eq!(ignored.status, 200, "{}", ignored.text());
    let shown = world.user.json(&["trigger", "show", "build/push"]).await;
    let deliveries = shown["deliveries"].as_array().unwrap();
    assert_eq!(Vec::from_iter(deliveries.iter().map(|it| &it["status"])), [200, 201, 200, 401], "{shown}");
    assert!(deliveries[0]["reason"].as_str().unwrap().contains("body.tag has no value"), "{shown}");
    assert_eq!(deliveries[3]["reason"], "the token does not match secret hook");
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_runs_what_its_preview_says() {
    let mut world = World::start().await;
    let item = r#"echo "$CAPSTAN_REQUEST_ID $item" >>"$gates/ran"; test ! -e "$gates/$item.held""#;
    let each = json!({ "each": ["a", "b", "c"], "parallel": 1, "fail_fast": false, "run": item });
    let group = json!({ "steps": { "copy": each } });
    world.write(
        "r.yaml",
        &format!("args: {{gates: }}\nsteps: {{group: {group}}}\nfinally: {{clean: 'true'}}"),
    );
    world.push().await;
    world.hold("b");
    let actions = |plan: String| -> Vec<String> {
        let rows = plan.lines().skip_while(|line| !line.starts_with("NAME")).skip(1);
        rows.map(|row| Vec::from_iter(row.split_whitespace().step_by(2).take(2)).join(" ")).collect()
    };
    let gates = format!("gates={}", world.gates.display());
    let planned = world.user.done(&["request", "start", "r", &gates, "--dry-run"]).await;
    assert_eq!(actions(planned), ["copy run", "clean run"]);
    let first = world.user.json(&["request", "start", "r", &gates]).await["id"].as_str().unwrap().to_owned();
    assert_eq!(world.ended(&first).await.state, "FAIL");
    let waited = world.user.run(&["request", "wait", &first]).await;
    assert!(waited.err.contains("job copy[b] ("), "{waited:?}");

    world.open("b");
    let preview = world.user.done(&["request", "retry", &first, "--preview"]).await;
    assert_eq!(actions(preview), ["copy[a] keep", "copy[b] run", "copy[c] keep", "clean run"]);
    let second = world.user.json(&["request", "retry", &first]).await["id"].as_str().unwrap().to_owned();
    assert_eq!(world.ended(&second).await.state, "COMPLETE");
    let ran = fs::read_to_string(world.gates.join("ran")).unwrap();
    assert_eq!(ran, format!("{first} a\n{first} b\n{first} c\n{second} b\n"));
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_runs_without_a_cluster_and_its_failure_is_the_exit_code() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("local.yaml");
    let steps = "steps:\n  list: printf 'a\\nb\\n'\n  each: {each: '${{ steps.list.lines }}', run: 'echo \"got $item\"'}\n";
    let user = User::of(&[]);
    for (last, code) in [("true", 0), ("false", 1)] {
        fs::write(&file, format!("{steps}  never: {{if: 1 > 2, run: exit 1}}\n  last: exec {last}\n"))
            .unwrap();
        let ran = user.run(&["run", "--local", file.to_str().unwrap()]).await;
        assert!(
            ran.code == code
                && ran.out.contains("each[a] | got a\n")
                && ran.out.contains("each[b] | got b\n"),
            "{ran:?}"
        );
        assert!(ran.out.starts_with("list | a\n") && ran.out.contains("never SKIPPED\n"), "{ran:?}");
        assert_eq!(ran.out.contains("last FAIL: exit status 1\n"), code == 1, "{ran:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_and_jobs_run_in_images_and_end_with_their_request() {
    if !capstan_testing::allow_containers() {
        return;
    }
    let registry = capstan_testing::Registry::start();
    let image = registry.image("busybox");
    let mut world = World::start_as(Plan { cell: ", images = true", ..Plan::default() }).await;
    world.cluster.node(1).client().put_secret("db", PASSWORD).await.unwrap();
    let inside = r#"test "$(cat host.txt)" = made; test -f /www/index.html; test "$URL" = "$(cat /run/secrets/url)"
echo "$URL"; echo there >image.txt; echo "echoed<<END
$text
END" >>"$CAPSTAN_OUTPUT""#;
    let file = format!(
        "workspace: true\nargs: {{text: }}\nsteps:\n  host: echo made >host.txt\n  inside: {}\n  after: {}\n",
        json!({ "image": image, "run": inside, "secrets": { "URL": "db" }, "secret_files": { "url": "db" } }),
        json!({
            "run": r#"echo more >>image.txt; test "$echoed" = "$text"; cat image.txt"#,
            "env": { "echoed": "${{ steps.inside.echoed }}" },
        }),
    );
    let shown = world.user.run(&["run", &world.write("mixed.yaml", &file), &format!("text={HOSTILE}")]).await;
    assert!(shown.code == 0 && shown.out.contains("after | there\nafter | more\n"), "{shown:?}");
    assert!(shown.out.contains("inside | ***") && !shown.out.contains("planted-password"), "{shown:?}");

    let slow = json!({ "steps": { "slow": { "image": image, "run": "sleep 4711; true", "timeout": "2s" } } });
    let shown = world.user.run(&["run", &world.write("slow.yaml", &slow.to_string())]).await;
    assert!(shown.code == 1 && shown.out.contains("slow FAIL"), "{shown:?}");
    let commands =
        fs::read_dir("/proc").unwrap().filter_map(|entry| fs::read(entry.ok()?.path().join("cmdline")).ok());
    assert_eq!(commands.filter(|command| command == b"sleep\x004711\x00").count(), 0);

    let job = json!({ "sequences": { "old": {
        "request": true,
        "args": { "static": [
            { "name": "image", "default": image },
            { "name": "cmd", "default": "test" },
            { "name": "args", "default": "-f /www/index.html" },
        ]},
        "nodes": { "check": {
            "category": "job", "type": "container", "deps": [],
            "args": [{ "expected": "image" }, { "expected": "cmd" }, { "expected": "args" }],
        }},
    }}});
    world.write("old.yaml", &job.to_string());
    world.push().await;
    let create = CreateRequest { kind: "old".to_owned(), args: None };
    let id = world.cluster.node(1).client().create_request(&create).await.unwrap().id;
    assert_eq!(world.ended(&id).await.state, "COMPLETE");
    world.cluster.end().await;
}

/// A cluster, a directory of specs, and a server for `http` steps.
pub(super) struct World {
    pub(super) cluster: Cluster,
    user: User,
    specs: PathBuf,
    /// A step appends a line to `NAME.began` here, and waits while `NAME.held` exists.
    gates: PathBuf,
    server: Server,
}

impl World {
    async fn start() -> Self {
        Self::start_as(Plan::default()).await
    }

    async fn start_as(plan: Plan) -> Self {
        Self::of(Cluster::start_as(plan).await, "127.0.0.1").await
    }

    /// All machines of the cluster reach this process at `host`.
    pub(super) async fn of(cluster: Cluster, host: &str) -> Self {
        let [specs, gates] = ["pipelines", "gates"].map(|name| cluster.directory.path().join(name));
        fs::create_dir(&specs).unwrap();
        capstan_testing::create_shared_dir(&gates);
        let server = Server::start(host, gates.clone()).await;
        let world = Self { user: User::of(&cluster.addresses(&[1, 2, 3])), cluster, specs, gates, server };
        world.write("web.yaml", include_str!("pipelines/web.yaml"));
        let is_newest = |status: &capstan_client::cluster::ClusterStatus| {
            status.version == Some(capstan_model::machine::versions::NEWEST)
        };
        until("the newest version", async || {
            world.cluster.statuses().await.iter().all(is_newest).then_some(())
        })
        .await;
        world
    }

    async fn with_release() -> Self {
        let mut world = Self::start().await;
        world.push_release("").await;
        world
    }

    /// Pushes the spec `release`, with more lines at its top.
    pub(super) async fn push_release(&mut self, more: &str) {
        self.cluster.node(2).client().put_secret("shop/db", PASSWORD).await.unwrap();
        self.write("release.yaml", &format!("{more}{}", include_str!("pipelines/release.yaml")));
        self.write("gate.sh", include_str!("pipelines/gate.sh"));
        self.user.done(&["spec", "push", "--yes", self.specs.to_str().unwrap()]).await;
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.specs.join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    async fn push(&self) {
        fs::remove_file(self.specs.join("web.yaml")).unwrap();
        self.user.done(&["spec", "push", "--yes", self.specs.to_str().unwrap()]).await;
    }

    /// Starts it through the leader, which so becomes its owner.
    pub(super) async fn release(&mut self, version: &str) -> String {
        let args = json!({ "version": version, "gates": self.gates, "server": self.server.address });
        let create = CreateRequest { kind: "release".to_owned(), args: args.as_object().cloned() };
        let leader = self.cluster.leader().await;
        self.cluster.node(leader).client().create_request(&create).await.unwrap().id
    }

    pub(super) fn hold(&self, step: &str) {
        fs::write(self.gates.join(format!("{step}.held")), "").unwrap();
    }

    pub(super) fn open(&self, step: &str) {
        fs::remove_file(self.gates.join(format!("{step}.held"))).unwrap();
    }

    pub(super) fn starts(&self, step: &str) -> usize {
        fs::read(self.gates.join(format!("{step}.began"))).map_or(0, |lines| lines.len())
    }

    pub(super) async fn began(&self, step: &str) {
        until(step, async || (self.starts(step) > 0).then_some(())).await;
    }

    async fn shown(&mut self, id: &str) -> RequestDetail {
        self.cluster.running().client().request_detail(id, ReadOptions::default()).await.unwrap()
    }

    pub(super) async fn ended(&mut self, id: &str) -> RequestDetail {
        until("a request to end", async || Some(self.shown(id).await).filter(|it| it.finished_at.is_some()))
            .await
    }

    async fn lrp(&mut self) -> Value {
        let response =
            Wire::to(self.cluster.running().http).call("GET", "/v1/desired_lrps/web", &[], b"").await;
        serde_json::from_slice(&response.unwrap().body).unwrap()
    }
}

/// Treats each path as a step with gates, and responds with 500 while `NAME.fails.held` exists.
struct Server {
    address: SocketAddr,
    calls: Calls,
}

/// The target and the body of each call.
type Calls = Arc<Mutex<Vec<(String, Vec<u8>)>>>;

impl Server {
    async fn start(host: &str, gates: PathBuf) -> Self {
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let server = Self { address: listener.local_addr().unwrap(), calls: Calls::default() };
        let calls = Arc::clone(&server.calls);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Self::respond(BufReader::new(stream), gates.clone(), Arc::clone(&calls)));
            }
        });
        server
    }

    /// Fails if the caller's node is killed.
    async fn respond(mut stream: BufReader<TcpStream>, gates: PathBuf, calls: Calls) -> std::io::Result<()> {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        let target = head.split(' ').nth(1).unwrap_or_default().to_owned();
        let length =
            head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        stream.read_exact(&mut body).await?;
        let step = target.split(['/', '?']).nth(1).unwrap_or_default().to_owned();
        let gate = |ending: &str| gates.join(format!("{step}.{ending}"));
        calls.lock().unwrap().push((target, body));
        std::io::Write::write_all(
            &mut fs::File::options().append(true).create(true).open(gate("began"))?,
            b"\n",
        )?;
        let begun = std::time::Instant::now();
        while gate("held").exists() {
            back_off(begun).await;
        }
        let status = if gate("fails.held").exists() { 500 } else { 200 };
        stream.write_all(format!("HTTP/1.1 {status} \r\ncontent-length: 0\r\n\r\n").as_bytes()).await
    }

    /// The JSON body of the first call to `target`.
    fn body_of(&self, target: &str) -> Value {
        let calls = self.calls.lock().unwrap();
        let call = calls.iter().find(|(called, _)| called == target);
        serde_json::from_slice(&call.unwrap_or_else(|| panic!("no call to {target} in {calls:?}")).1).unwrap()
    }
}

pub(super) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.flat_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => files_below(&entry.path()),
        Ok(kind) if kind.is_file() => vec![entry.path()],
        _ => Vec::new(),
    });
    files.collect()
}
