//! The entries that a running node has applied, as it writes them beside its backups.

use capstan_model::machine::{
    apply::{apply, apply_blank},
    state::State,
};
use capstan_raft_store::entry_log::{EntryReader, FileHeader, LoggedEntry};
use capstan_testing::three_nodes::{Cluster, put};

#[tokio::test]
async fn applied_entries_make_the_same_state_elsewhere() {
    let cluster = Cluster::start().await;
    for number in 0..20 {
        put(cluster.node(2), &format!("v{number}"), 1_000).await.unwrap();
    }
    let node = cluster.node(1);
    let beginning = FileHeader { cluster: node.cluster_id().unwrap(), after: 0 };
    let mut file = beginning.encode();
    let mut last = 0;
    let view = loop {
        let entries = node.applied_entries(last).await.unwrap();
        assert_eq!(entries.first, last + 1, "nothing was purged");
        let view = node.view();
        if entries.last == last && view.index() == last {
            break view;
        }
        file.extend(entries.bytes);
        last = entries.last;
    };

    let mut state = State::default();
    let reader = EntryReader::open(&file[..]).unwrap().unwrap();
    assert_eq!(reader.beginning(), beginning);
    for entry in reader {
        let LoggedEntry { index, term, entry } = entry.unwrap();
        match entry {
            Some(commands) => drop(apply(&mut state, index, &commands)),
            None => drop(apply_blank(&mut state, index, term)),
        }
    }
    assert_eq!((state.index(), state.checksum()), (last, view.state().checksum()));
}
