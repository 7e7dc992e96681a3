//! `capstan lrp logs --all` and `--grep`, against real nodes.

use std::{collections::BTreeMap, fs};

use serde_json::json;

use crate::harness::{
    Cluster, Plan,
    cli::{Following, User},
    lrps::{GUID, apply, node_of, running, script, serving},
};

/// Checks that each process counts from 1, without a gap or a repeat.
struct Counters {
    lines: Following,
    /// The last number of each process, by its instance and its id.
    counted: BTreeMap<(String, String), u64>,
    /// The number of processes that have written their last line.
    ended: usize,
    has_seen_mark: bool,
}

impl Counters {
    async fn read_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            let line = self.lines.line().await;
            let words: Vec<&str> = line.split_whitespace().collect();
            let [instance, "|", "count", pid, number, word] = words[..] else { panic!("{line:?}") };
            let last = self.counted.entry((instance.to_owned(), pid.to_owned())).or_default();
            *last += 1;
            assert_eq!(number, last.to_string(), "{line}");
            self.ended += usize::from(word == "last");
            self.has_seen_mark |= word == "marked";
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_instances_are_followed_across_an_update_a_move_and_the_loss_of_the_server() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let mark = cluster.directory.path().join("mark");
    let mut manifest = serving(2);
    manifest["action"] = script(&format!(
        "trap 'word=last' TERM; i=0; word=on; while :; do i=$((i+1)); now=$word; \
         [ $now = on ] && [ -e {} ] && now=marked; echo count $$ $i $now; echo noise; \
         [ $now = last ] && exit; sleep 0.05; done",
        mark.display()
    ));
    manifest["stop"] = json!({ "after": "0s" });
    manifest["update"] = json!({ "healthy_for": "0s" });
    assert_eq!(apply(&cluster, &manifest).await.code, 0);
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let lines = user.follow(&["lrp", "logs", GUID, "--all", "--follow", "--grep", "^count [0-9]+"]);
    let mut seen = Counters { lines, counted: BTreeMap::new(), ended: 0, has_seen_mark: false };
    seen.read_until(|seen| seen.counted.len() == 2).await;

    user.done(&["lrp", "restart", GUID]).await;
    seen.read_until(|seen| (seen.counted.len(), seen.ended) == (4, 2)).await;
    // Node 1 serves the follower, and a drain would end that stream.
    let nodes: Vec<u64> = running(&mut cluster, 2, |_| true).await.iter().map(node_of).collect();
    let drained = *nodes.iter().find(|node| **node != 1).expect("the instances are spread");
    user.done(&["node", "drain", &drained.to_string(), "--wait"]).await;
    seen.read_until(|seen| (seen.counted.len(), seen.ended) == (5, 3)).await;
    user.done(&["lrp", "scale", GUID, "3"]).await;
    seen.read_until(|seen| seen.counted.len() == 6).await;

    let ends = user.done(&["lrp", "logs", GUID, "--all", "--grep", "last"]).await;
    assert_eq!(ends.lines().count(), 3, "former instances are included: {ends}");
    let one = user.run(&["lrp", "logs", GUID, "--grep", "count", "--tail", "1"]).await;
    assert!(one.out.starts_with("count ") && one.out.lines().count() == 1, "{one:?}");
    assert_eq!(one.err, format!("showing {GUID}/0, one of 3 instances; --all merges them\n"));

    cluster.node(1).kill();
    fs::write(&mark, "").unwrap();
    seen.read_until(|seen| seen.has_seen_mark).await;
    let partial = user.run(&["lrp", "logs", GUID, "--all", "--tail", "1"]).await;
    assert!(partial.err.contains("the output is on node n1, which does not respond"), "{partial:?}");
    assert!(partial.code == 4 && partial.out.starts_with(GUID), "{partial:?}");
    cluster.end().await;
}
