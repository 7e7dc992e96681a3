//! The directory with its backups is all that is left of a cluster.

use std::{
    fs::{self, File},
    io::BufReader,
    path::{Path, PathBuf},
};

use capstan_client::spin_cycle::UtcTime;
use capstan_model::machine::command::Entry;
use capstan_raft_store::entry_log::EntryReader;

use crate::harness::{Cluster, Node, cli::User, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_backups_and_their_log_restore_any_moment() {
    let mut cluster = Cluster::found().await;
    let backups = cluster.directory.path().join("backups");
    fs::create_dir(&backups).unwrap();
    let directory = backups.to_str().unwrap().to_owned();
    let new_data = [1, 2].map(|number| cluster.directory.path().join(format!("restored-{number}")));
    let node = cluster.node(1);
    let user = User::of(&[node.http]);
    user.done(&["variable", "put", "a", "in-the-backup"]).await;
    node.stop().await;
    node.start_with(&["--backup-directory", &directory, "--backup-log", "true"]);
    node.ready().await;
    until("the first backup", async || files(&backups, "backup").pop()).await;
    user.done(&["variable", "put", "b", "first-change"]).await;
    user.done(&["variable", "put", "c", "second-change"]).await;
    let second = until("the second change in the log", async || time_of(&backups, "second-change")).await;
    let moment = UtcTime::from_unix_nanos(second - 1).to_string();
    node.kill();

    let cases = [
        (vec!["--restore", &*directory, "--until", &*moment], ""),
        (vec!["--restore", &*directory], "second-change"),
    ];
    for ((flags, last), data) in cases.into_iter().zip(new_data) {
        if node.is_running() {
            node.kill();
        }
        node.data = data;
        node.configure_alone();
        node.start_with(&flags);
        restored(node, 2).await;
        for (name, value) in [("a", "in-the-backup"), ("b", "first-change"), ("c", last)] {
            assert_eq!(user.run(&["variable", "get", name]).await.out, value, "{name} after {flags:?}");
        }
    }
    user.done(&["cluster", "release"]).await;
    node.ready().await;

    // The flag may stay for a while. It has no effect on a directory in use.
    node.stop().await;
    node.start_with(&["--restore", &directory]);
    node.ready().await;
    cluster.end().await;
}

fn files(directory: &Path, ending: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == ending)).collect()
}

/// The log time of the change with this text, in nanoseconds; `None` if no log has it yet.
fn time_of(directory: &Path, text: &str) -> Option<u64> {
    let open = |path: PathBuf| EntryReader::open(BufReader::new(File::open(path).unwrap())).unwrap();
    let entries = files(directory, "log").into_iter().filter_map(open).flatten();
    entries.filter_map(Result::ok).find_map(|entry| match entry.entry? {
        Entry::V1 { time, commands, .. } => {
            let mut bytes = commands.iter().flat_map(|command| command.bytes.windows(text.len()));
            bytes.any(|part| part == text.as_bytes()).then_some(time.0)
        }
        Entry::V2 { .. } => None,
    })
}

/// Waits until a restored node leads its new cluster, and has joined it without taking work. The old nodes
/// have used all ids below `id`.
pub(crate) async fn restored(node: &Node, id: u64) {
    let status = until("a restored cluster", async || {
        let status = node.status().await?;
        let is_held = status.diagnosis.as_ref().is_some_and(|diagnosis| diagnosis.held);
        let is_drained = status.nodes.iter().any(|seen| seen.id == status.node_id && seen.draining);
        (is_held && is_drained && status.leader_id == Some(status.node_id)).then_some(status)
    });
    let status = status.await;
    assert_eq!((status.node_id, status.voters), (id, vec![id]), "no id is used twice");
}
