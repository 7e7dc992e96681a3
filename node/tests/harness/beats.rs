//! Jobs that write a line again and again, so that tests see when and where each try ran.

use std::{collections::BTreeMap, fs, path::PathBuf};

use capstan_client::{
    ReadOptions,
    spin_cycle::{CreateRequest, JobLogEntry, Request, State},
};
use serde_json::json;

use super::{Cluster, until};

/// Requests with one such job each, and the file with all lines.
pub(crate) struct Beats {
    pub(crate) ids: Vec<String>,
    lines: PathBuf,
    done: PathBuf,
}

/// A try, as its lines show it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Try {
    /// The node that ran it.
    pub(crate) node: u64,
    /// The number of its starts.
    pub(crate) starts: usize,
    /// Whether it ended by itself.
    pub(crate) ended: bool,
    /// The times of the first and the last line, in nanoseconds since the Unix epoch.
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Beats {
    /// Starts `count` requests through all nodes in turn. Their jobs write a line every `seconds`. Waits for
    /// the first line of each.
    pub(crate) async fn start(cluster: &mut Cluster, seconds: &str, count: usize) -> Self {
        let directory = cluster.directory.path();
        let lines = directory.join("beats");
        let done = directory.join("beats.done");
        let script = cluster.script("beat.sh");
        let args = format!("{} {} {} {seconds}", script.display(), lines.display(), done.display());
        let args = json!({ "args": args }).as_object().cloned();
        let create = CreateRequest { kind: "beating".to_owned(), args };
        let mut beats = Self { ids: Vec::new(), lines, done };
        for number in 0..count as u64 {
            let client = cluster.node(number % 3 + 1).client();
            beats.ids.push(client.create_request(&create).await.unwrap().id);
        }
        until("the jobs to start", async || (beats.tries().len() == count).then_some(())).await;
        beats
    }

    /// Lets all jobs end.
    pub(crate) fn finish(&self) {
        fs::write(&self.done, "").unwrap();
    }

    /// All tries, by request and number.
    pub(crate) fn tries(&self) -> BTreeMap<(String, u32), Try> {
        let mut tries: BTreeMap<(String, u32), Try> = BTreeMap::new();
        for line in fs::read_to_string(&self.lines).unwrap_or_default().lines() {
            let words: Vec<&str> = line.split(' ').collect();
            // A try may be killed while it writes.
            let &[request, _job, try_no, node, what, at] = &words[..] else { continue };
            let (Ok(try_no), Ok(node), Ok(at)) = (try_no.parse(), node.parse(), at.parse::<u64>()) else {
                continue;
            };
            let of_try = tries.entry((request.to_owned(), try_no)).or_default();
            if of_try.first == 0 {
                of_try.node = node;
                of_try.first = at;
            }
            of_try.starts += usize::from(what == "start");
            of_try.ended |= what == "end";
            of_try.last = of_try.last.max(at);
        }
        tries
    }

    /// The newest try of a request.
    pub(crate) fn newest(&self, id: &str) -> Option<(u32, Try)> {
        let tries = self.tries();
        let of_request = tries.range((id.to_owned(), 0)..=(id.to_owned(), u32::MAX));
        of_request.map(|((_, try_no), of_try)| (*try_no, of_try.clone())).next_back()
    }

    /// Waits until the running try of each request, as State has it, has written a line.
    pub(crate) async fn all_running(&self, cluster: &Cluster) {
        let client = cluster.nodes[0].client();
        until("every job to run", async || {
            let status = client.running(None, ReadOptions::default()).await.unwrap();
            let tries = self.tries();
            let beats = |id: &String| {
                let job = status.jobs.iter().find(|job| job.request_id == *id && job.name == "beat");
                // The status is in parentheses while the job waits for a slot or its next try.
                let job = job.filter(|job| !job.status.starts_with('('))?;
                tries.get(&(id.clone(), u32::try_from(job.try_no).ok()?))
            };
            self.ids.iter().all(|id| beats(id).is_some()).then_some(())
        })
        .await;
    }

    /// Waits until every request is complete, and compares the lines with the logs. Each try started once, no
    /// two tries of a request overlap, every try has a log entry, and only the last one is complete. Returns
    /// the number of failed tries.
    pub(crate) async fn complete(&self, cluster: &mut Cluster) -> usize {
        let mut lost = 0;
        for id in &self.ids {
            let request = self.ended(cluster, id).await;
            let log = self.log(cluster, id).await;
            assert_eq!(request.state, State::Complete, "{log:?}");
            let tries: Vec<_> = self.tries().into_iter().filter(|((of, _), _)| of == id).collect();
            for pair in tries.windows(2) {
                assert!(pair[0].1.last < pair[1].1.first, "two tries overlap: {pair:?}");
            }
            for ((_, try_no), of_try) in &tries {
                assert_eq!(of_try.starts, 1, "{id}, try {try_no}: {of_try:?}");
                let entry = log.iter().find(|entry| entry.try_no == u64::from(*try_no));
                let entry = entry.unwrap_or_else(|| panic!("{id}: no entry for try {try_no}: {log:?}"));
                assert_eq!(entry.state == State::Complete, of_try.ended, "{entry:?}, {of_try:?}");
            }
            lost += log.iter().filter(|entry| entry.state == State::Fail).count();
        }
        lost
    }

    /// The log entries of the job of a request.
    pub(crate) async fn log(&self, cluster: &mut Cluster, id: &str) -> Vec<JobLogEntry> {
        let client = cluster.running().client();
        let log = client.request_log(id, ReadOptions::default()).await.unwrap();
        log.into_iter().filter(|entry| entry.name == "beat").collect()
    }

    async fn ended(&self, cluster: &mut Cluster, id: &str) -> Request {
        let client = cluster.running().client();
        until("a request to end", async || {
            let request = client.request(id, ReadOptions::default()).await.unwrap();
            request.state.is_final().then_some(request)
        })
        .await
    }
}
