//! A program behaves the same below the launcher as without it.

use std::{fs, path::Path};

use serde_json::{Value, json};

use crate::harness::{
    Cluster, Plan,
    cli::User,
    lrps::{all_dead, call, completed, desire},
    until,
};

/// A script, or else a program, with a part of the error of a step, and of that of a task or an instance.
const ENDS: [(&str, &str, &str); 7] = [
    ("exit 3", "exit status 3", "status 3"),
    ("kill -USR1 $$", "signal: user defined signal 1", "status 138"),
    ("trap '' INT; kill -INT 0; exit 4", "exit status 4", "status 4"),
    ("[ $(cut -d' ' -f6 /proc/$$/stat) = $$ ] && exit 5", "exit status 5", "status 5"),
    ("sleep 600 & exit 6", "exit status 6", "status 6"),
    ("no-such-program", "not found in $PATH", "not found in $PATH"),
    ("/etc/passwd", "is not executable", "is not executable"),
];

struct World {
    cluster: Cluster,
    user: User,
    secrets: Value,
}

impl World {
    async fn start(secrets: Value) -> Self {
        let cluster = Cluster::start_single(Plan::default()).await;
        let user = User::of(&cluster.addresses(&[1]));
        user.done(&["secret", "put", "word", "--file", "/proc/sys/kernel/random/boot_id"]).await;
        Self { cluster, user, secrets }
    }

    /// Runs a program as a step, a task and an instance. Returns the id of the request.
    async fn run(&mut self, name: &str, words: &[&str]) -> String {
        let mut lrp = json!({
            "domain": "tests", "rootfs": "preloaded:host", "secrets": self.secrets,
            "action": { "run": { "path": words[0], "args": words[1..], "user": "nobody" } },
        });
        let mut task = lrp.clone();
        task["task_guid"] = json!(name);
        lrp["process_guid"] = json!(name);
        lrp["instances"] = json!(1);
        call(&mut self.cluster, "POST", "/v1/tasks", &task, 201).await;
        desire(&mut self.cluster, &lrp).await;
        let file = self.cluster.directory.path().join("steps.yaml");
        let steps = json!({ "steps": { "a": { "run": words, "secrets": self.secrets } } });
        fs::write(&file, steps.to_string()).unwrap();
        self.user.done(&["run", "--detach", file.to_str().unwrap()]).await.trim().to_owned()
    }

    async fn check_ends(&mut self) {
        for (number, (command, of_step, of_others)) in ENDS.into_iter().enumerate() {
            let words = if command.contains(' ') { vec!["sh", "-c", command] } else { vec![command] };
            let name = format!("ends-{number}");
            let request = self.run(&name, &words).await;
            let step = self.user.run(&["request", "wait", &request]).await;
            assert!(step.code == 1 && format!("{step:?}").contains(of_step), "{command}: {step:?}");
            let path = format!("/api/v1/requests/{request}/log");
            let log = call(&mut self.cluster, "GET", &path, &Value::Null, 200).await;
            assert_eq!(log.to_string().matches(of_step).count(), 1, "{command}: {log}");
            let task = completed(&mut self.cluster, &name).await.failure_reason;
            let path = format!("/v1/actual_lrps/{name}");
            let crash = until("a crash", async || {
                let actual = call(&mut self.cluster, "GET", &path, &Value::Null, 200).await;
                actual[0]["crash_reason"].as_str().filter(|reason| !reason.is_empty()).map(str::to_owned)
            })
            .await;
            assert!(task.contains(of_others) && crash.contains(of_others), "{command}: {task}; {crash}");
        }
    }

    /// timeout(1) makes a process group of its own if it can.
    async fn check_stops(&mut self) {
        let directory = self.cluster.directory.path().to_owned();
        let script =
            r#"trap ': >"$0/cleaned.$$"; exit' TERM; : >"$0/started.$$"; while :; do sleep 0.1; done"#;
        let request =
            self.run("stops", &["timeout", "600", "sh", "-c", script, directory.to_str().unwrap()]).await;
        let pids = until("all starts", async || pids_of_all(&directory, "started.")).await;
        self.user.done(&["request", "stop", &request]).await;
        self.user.done(&["task", "cancel", "stops"]).await;
        call(&mut self.cluster, "DELETE", "/v1/desired_lrps/stops", &Value::Null, 204).await;
        all_dead(&pids).await;
        assert!(pids_of_all(&directory, "cleaned.").is_some(), "a program got no SIGTERM");
    }
}

/// `None` until the step, the task and the instance have made such a file.
fn pids_of_all(directory: &Path, prefix: &str) -> Option<[i32; 3]> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    Vec::from_iter(names.filter_map(|name| name.to_str()?.strip_prefix(prefix)?.parse().ok())).try_into().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_changes_neither_signals_nor_errors() {
    for secrets in [json!({}), json!({ "WORD": "word" })] {
        let mut world = World::start(secrets).await;
        world.check_stops().await;
        world.check_ends().await;
        world.cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_of_an_http_step_has_no_part_of_a_secret_url() {
    let World { mut cluster, user, .. } = World::start(json!({})).await;
    let url = format!("http://bot:pw@{}/key-4711", cluster.node(1).http);
    cluster.node(1).client().put_secret("url", url).await.unwrap();
    let file = cluster.directory.path().join("steps.yaml");
    fs::write(&file, "steps: {a: {http: '${{ secrets.URL }}', secrets: {URL: url}}}").unwrap();
    let ran = user.run(&["run", file.to_str().unwrap()]).await;
    assert!(ran.out.contains("GET http://***") && !format!("{ran:?}").contains("key-4711"), "{ran:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_with_a_secret_has_a_masked_status() {
    let mut world = World::start(json!({ "WORD": "word" })).await;
    world.run("status", &["sh", "-c", "echo using $WORD >${CAPSTAN_STATUS:-/dev/null}; sleep 600"]).await;
    until("the status", async || {
        let running = call(&mut world.cluster, "GET", "/api/v1/status/running", &Value::Null, 200).await;
        running.to_string().contains("using ***").then_some(())
    })
    .await;
    // The only node would wait for another cell to take the instance.
    call(&mut world.cluster, "DELETE", "/v1/desired_lrps/status", &Value::Null, 204).await;
    call(&mut world.cluster, "POST", "/v1/tasks/status/cancel", &Value::Null, 200).await;
    world.cluster.end().await;
}
