//! A worker has its own work, and nothing else of the cluster.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
};

use aho_corasick::AhoCorasick;
use capstan_client::cluster::TokenCreate;
use capstan_testing::{Right, require};
use serde_json::json;

use super::pipelines::files_below;
use crate::harness::{
    Cluster, Plan,
    cli::User,
    lrps::{call, completed, desire, script},
    until,
};

/// Finds planted strings.
struct Search {
    planted: Vec<String>,
    automaton: AhoCorasick,
}

impl Search {
    fn in_bytes(&self, bytes: &[u8]) -> Vec<&str> {
        self.automaton.find_overlapping_iter(bytes).map(|found| &*self.planted[found.pattern()]).collect()
    }

    fn in_files(&self, directory: &Path) -> BTreeSet<&str> {
        let files = files_below(directory).into_iter();
        files.flat_map(|file| self.in_bytes(&fs::read(file).unwrap_or_default())).collect()
    }

    /// Searches all resident pages that the process can write, so also memory that it has freed. `None` if the
    /// process has ended, as the helpers of a finished `exec` do at any moment.
    fn in_memory(&self, pid: u32) -> Option<BTreeSet<&str>> {
        const PAGE: u64 = 4096;
        /// The bits of `pagemap` for a page that is in memory or in swap.
        const USED: u64 = 3 << 62;
        let open = |name| File::open(format!("/proc/{pid}/{name}")).ok();
        let memory = open("mem")?;
        let pages = open("pagemap")?;
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).ok()?;
        let mut used = Vec::new();
        for line in maps.lines().filter(|line| line.contains(" rw")) {
            let mut ends = line.split([' ', '-']).map(|end| u64::from_str_radix(end, 16).unwrap() / PAGE);
            let first = ends.next().unwrap();
            let end = ends.next().unwrap();
            let mut entries = vec![0; usize::try_from(end - first).unwrap() * 8];
            pages.read_exact_at(&mut entries, first * 8).ok()?;
            for (page, entry) in (first..end).zip(entries.as_chunks().0) {
                let mut bytes = [0; PAGE as usize];
                // The process may have unmapped the page meanwhile.
                if u64::from_ne_bytes(*entry) & USED != 0
                    && memory.read_exact_at(&mut bytes, page * PAGE).is_ok()
                {
                    used.extend_from_slice(&bytes);
                }
            }
        }
        Some(self.in_bytes(&used).into_iter().collect())
    }
}

/// The node, its guardian, the keepers and the work: all processes with its data directory in their arguments
/// or their environment.
fn processes_of(data: &Path) -> Vec<u32> {
    let pids =
        fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let names_it = |pid: &u32| {
        let read =
            ["cmdline", "environ"].map(|name| fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default());
        String::from_utf8_lossy(&read.concat()).contains(data.to_str().unwrap())
    };
    pids.filter(names_it).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_has_no_secret_token_or_environment_of_other_work() {
    if !require(Right::Trace) {
        return;
    }
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1]));
    let client = cluster.node(1).client();
    let join_token = cluster.invite_workers(2).await;
    for _ in 0..2 {
        let id = cluster.place_worker("");
        cluster.join_worker(id, &join_token).await;
    }
    let create =
        TokenCreate { name: "ann".to_owned(), roles: vec!["admin".to_owned()], expires_in_seconds: None };
    let token = client.create_token(&create).await.unwrap().token;
    let user = user.with_token(&token);
    user.done(&["variable", "put", "v", "planted-variable"]).await;

    // Each worker gets an instance, a task and a step of the same request, with a secret and an environment.
    let mut steps = json!({});
    for name in ["w4", "w5"] {
        client.put_secret(name, format!("planted-secret-{name}")).await.unwrap();
        let mut task = json!({
            "domain": "tests", "rootfs": "preloaded:host", "where": { "name": name }, "secrets": { "S": name },
            "env": [{ "name": "E", "value": format!("planted-env-{name}") }],
        });
        let mut lrp = task.clone();
        lrp["process_guid"] = json!(name);
        lrp["instances"] = json!(1);
        lrp["action"] = script("echo $S $E; exec sleep 600");
        desire(&mut cluster, &lrp).await;
        task["task_guid"] = json!(name);
        task["action"] = script("test -n \"$S\"");
        call(&mut cluster, "POST", "/v1/tasks", &task, 201).await;
        assert!(!completed(&mut cluster, name).await.failed);
        steps[name] = json!({
            "run": format!("echo $S planted-script-{name}"), "secrets": { "S": name }, "where": { "name": name },
        });
        let output = format!("*** planted-env-{name}");
        until("output", async || user.run(&["lrp", "logs", name]).await.out.contains(&output).then_some(()))
            .await;
    }
    let file = cluster.directory.path().join("steps.yaml");
    fs::write(&file, json!({ "steps": steps }).to_string()).unwrap();
    user.done(&["run", file.to_str().unwrap()]).await;
    user.done(&["exec", "w4", "--", "true"]).await;

    let (_, token_secret) = token.split_once('.').unwrap();
    let foreign =
        ["planted-secret-w5", "planted-env-w5", "planted-script-w5", "planted-variable", token_secret];
    let own = ["planted-secret-w4", "planted-env-w4"];
    let planted: Vec<String> = foreign.iter().chain(&own).map(ToString::to_string).collect();
    let search = Search { automaton: AhoCorasick::new(&planted).unwrap(), planted };

    let worker = cluster.worker(4);
    let processes = processes_of(&worker.data);
    assert!(processes.contains(&worker.pid()) && processes.len() >= 4, "{processes:?}");
    let has_ended = |pid| !processes_of(&worker.data).contains(&pid);
    let searched = processes.into_iter().filter_map(|pid| {
        let found = search.in_memory(pid);
        assert!(found.is_some() || has_ended(pid), "the memory of process {pid} cannot be read");
        found
    });
    let in_memory: BTreeSet<&str> = searched.flatten().collect();
    assert_eq!(in_memory, own.into(), "the search finds its own work, and no other");
    assert!(search.in_memory(worker.pid()).unwrap().contains("planted-env-w4"));
    assert_eq!(search.in_files(&worker.data), ["planted-env-w4"].into(), "its instance has printed that");
    assert_eq!(search.in_bytes(worker.log().as_bytes()), [""; 0]);
    let (join_secret, _) = join_token.split_once('@').unwrap();
    let has_join_token =
        |file| String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).contains(join_secret);
    assert!(!files_below(&worker.data).into_iter().any(has_join_token));

    let on_server = search.in_memory(cluster.node(1).pid()).unwrap();
    assert!(on_server.contains("planted-env-w5") && on_server.contains("planted-variable"), "{on_server:?}");
    cluster.end().await;
}
