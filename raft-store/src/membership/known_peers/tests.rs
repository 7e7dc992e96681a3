use capstan_model::{
    cluster::{
        members::{MembersCommand, Raise, Role},
        settings::PlainHttp,
    },
    ids::{CommandId, DiskId, Incarnation},
    machine::{
        apply::apply,
        command::{Act, Command, EncodedCommand, Entry, NodeJoined},
        versions::FIRST,
    },
    time::Timestamp,
};

use super::*;
use crate::{
    peer::{JoinResult, PeerIdentity},
    storage::{
        engine::volatile::VolatileDisk,
        identity::{Identity, adopt, identity_of},
    },
};

const CLUSTER: ClusterId = ClusterId(0xc1);

fn incarnation(node: u64, boot: u64) -> Incarnation {
    Incarnation { node: NodeId(node), boot, nonce: 7 }
}

fn joined(node: u64, boot: u64, address: &str) -> Command {
    Command::NodeJoined(NodeJoined {
        incarnation: incarnation(node, boot),
        disk: DiskId(u128::from(node)),
        peer_address: address.into(),
        http_address: "n:8641".into(),
        slots: 4,
        job_types: vec![],
    })
}

fn commands(commands: impl IntoIterator<Item = Command>) -> Entry {
    let id = |seq| CommandId { incarnation: incarnation(1, 1), seq };
    let commands =
        (1..).zip(commands).map(|(seq, command)| EncodedCommand::new(id(seq), None, command).unwrap());
    Entry::V1 { time: Timestamp(1), settled: vec![], commands: commands.collect() }
}

/// The State after these entries.
fn state(entries: impl IntoIterator<Item = Entry>) -> State {
    let mut state = State::default();
    for (index, entry) in (1..).zip(entries) {
        for (_, reply) in apply(&mut state, index, &entry).replies {
            reply.unwrap();
        }
    }
    state
}

fn founded(nodes: impl IntoIterator<Item = Command>) -> Entry {
    commands([Command::FoundCluster { cluster: CLUSTER }].into_iter().chain(nodes))
}

fn raise(keys: &[(u64, u8)]) -> Entry {
    let keys = keys.iter().map(|(node, key)| (NodeId(*node), KeyHash([*key; 32]))).collect();
    let raise = Raise { to: versions::MEMBERS, keys, authority: None, plain_http: PlainHttp::Anywhere };
    Entry::V2 { time: Timestamp(1), act: Act::Raise(Box::new(raise)) }
}

fn introduction(node: u64, boot: u64, address: Option<&str>) -> Introduction {
    Introduction {
        identity: PeerIdentity {
            cluster: Some(CLUSTER),
            node: NodeId(node),
            disk: DiskId(u128::from(node)),
            incarnation: incarnation(node, boot),
            cluster_version: FIRST,
        },
        key: address.map(|_| KeyHash([9; 32])),
        newest: if address.is_some() { versions::MEMBERS } else { FIRST },
        address: address.map(Into::into),
    }
}

fn known(node: u64, key: Option<u8>, address: &str) -> KnownPeer {
    KnownPeer { node: NodeId(node), key: key.map(|key| KeyHash([key; 32])), address: address.into() }
}

fn open(disk: &VolatileDisk) -> KnownPeers {
    KnownPeers::open(Arc::new(disk.clone()), NodeId(1), &[known(8, None, "configured:1")]).unwrap()
}

fn address(peers: &KnownPeers, state: &State, node: u64) -> Option<String> {
    peers.address_of(state, NodeId(node)).map(|address| address.to_string())
}

/// Writes the list as the task does.
fn save(peers: &KnownPeers) {
    if let Some(list) = peers.take_unsaved() {
        list.write(&*peers.disk).unwrap();
    }
}

#[test]
fn the_address_of_the_newest_incarnation_counts() {
    let peers = open(&VolatileDisk::default());
    let old = state([founded([joined(2, 3, "old:1"), joined(8, 3, "other:1")])]);
    assert_eq!(address(&peers, &old, 2).as_deref(), Some("old:1"));
    assert_eq!(address(&peers, &old, 5), None);
    assert_eq!(address(&peers, &old, 8).as_deref(), Some("configured:1"));
    peers.remember(&introduction(2, 4, Some("new:1")));
    peers.remember(&introduction(2, 3, Some("late:1")));
    peers.remember(&introduction(2, 4, None));
    assert_eq!(address(&peers, &old, 2).as_deref(), Some("new:1"));
    assert_eq!(peers.newest(NodeId(2)), Some(versions::MEMBERS), "a plain connection shows less");
    assert_eq!(peers.keys(), [(NodeId(2), KeyHash([9; 32]))].into());
    let newer = state([founded([joined(2, 5, "newest:1")])]);
    assert_eq!(address(&peers, &newer, 2).as_deref(), Some("newest:1"));
    peers.remember(&introduction(2, 6, None));
    assert_eq!((peers.newest(NodeId(2)), peers.keys().len()), (Some(FIRST), 0), "it went back");
    assert_eq!(address(&peers, &newer, 2).as_deref(), Some("newest:1"));
}

#[test]
fn reported_addresses_are_tried_until_the_node_connects() {
    let peers = open(&VolatileDisk::default());
    let state = state([founded([joined(2, 3, "old:1")])]);
    peers.merge(&state, vec![known(2, None, "new:1"), known(1, None, "myself:1"), known(3, None, "three:1")]);
    let tried: BTreeSet<_> = (0..4).map(|_| address(&peers, &state, 2).unwrap()).collect();
    assert_eq!(tried, ["new:1".to_owned(), "old:1".to_owned()].into());
    assert_eq!(address(&peers, &state, 3).as_deref(), Some("three:1"), "there is no other");
    assert_eq!(address(&peers, &state, 1), None, "this node does not call itself");
    peers.remember(&introduction(2, 4, Some("new:1")));
    assert!((0..4).all(|_| address(&peers, &state, 2).as_deref() == Some("new:1")));
}

#[test]
fn a_member_that_has_moved_is_not_sought_at_its_configured_address() {
    let peers = open(&VolatileDisk::default());
    let state = state([founded([joined(8, 3, "old:1")]), raise(&[(8, 8)])]);
    let tried: BTreeSet<_> = (0..4).map(|_| address(&peers, &state, 8).unwrap()).collect();
    assert_eq!(tried, ["configured:1".to_owned(), "old:1".to_owned()].into());
    peers.remember(&introduction(8, 4, Some("moved:1")));
    assert!((0..4).all(|_| address(&peers, &state, 8).as_deref() == Some("moved:1")));
}

#[test]
fn the_list_follows_the_members_and_survives_a_restart() {
    let disk = VolatileDisk::default();
    let peers = open(&disk);
    let nodes = || founded([joined(1, 1, "one:1"), joined(2, 1, "two:1"), joined(3, 1, "three:1")]);
    peers.follow(&state([nodes()]));
    save(&peers);
    assert!(peers.take_unsaved().is_none(), "nothing has changed since");
    assert!(!peers.have_keys());
    let reopened = open(&disk);
    assert_eq!(reopened.cluster(), Some(CLUSTER));
    assert_eq!(reopened.nodes(), [2, 3, 8].map(NodeId).into());

    let members = [nodes(), raise(&[(1, 1), (2, 2), (3, 3)])];
    reopened.follow(&state(members.clone()));
    assert_eq!(reopened.key_of(NodeId(3)), Some(KeyHash([3; 32])));
    let leave =
        MembersCommand::SetRole { node: NodeId(3), role: Role::Leaving, seen: None, lose_volumes: false };
    let remove =
        MembersCommand::Remove { node: NodeId(3), seen: None, by: "ann".into(), lose_volumes: false };
    let removed = state(members.into_iter().chain([commands([leave, remove].map(Command::Members))]));
    reopened.merge(&removed, vec![known(3, Some(3), "three:1"), known(4, Some(4), "four:1")]);
    let me = known(1, Some(1), "one:1");
    let list = [known(2, Some(2), "two:1"), known(4, Some(4), "four:1"), me.clone()];
    assert_eq!(reopened.list(&removed, me), list, "node 3 was removed, node 4 is newer than this State");
    save(&reopened);
    assert_eq!(open(&disk).key_of(NodeId(4)), Some(KeyHash([4; 32])));
}

#[test]
fn a_directory_is_adopted_once_and_renewed_later() {
    let disk = VolatileDisk::default();
    let joined = |node, address| JoinResult {
        cluster: CLUSTER,
        node: NodeId(node),
        peers: vec![known(1, Some(7), address), known(2, None, "n2:1")],
        learner: false,
    };
    adopt(&disk, &joined(4, "n1:1"), DiskId(5)).unwrap();
    let adopted = Identity { cluster: None, node: NodeId(4), disk: DiskId(5), boot: 0 };
    assert_eq!(identity_of(&disk).unwrap(), Some(adopted));
    let bytes = disk.read(FILE, 0, 1_000).unwrap();
    let hex = capstan_model::ids::hex(&bytes);
    let key = "07".repeat(32);
    let stored = format!("c2f489b70001c101020101{key}046e313a310200046e323a31");
    assert_eq!(hex, stored, "stored lists must stay readable");

    adopt(&disk, &joined(4, "moved:1"), DiskId(6)).unwrap();
    assert_eq!(identity_of(&disk).unwrap(), Some(adopted), "it keeps its disk");
    let peers = KnownPeers::open(Arc::new(disk.clone()), NodeId(4), &[]).unwrap();
    assert_eq!(address(&peers, &State::default(), 1).as_deref(), Some("moved:1"));
    let refused = adopt(&disk, &joined(5, "n1:1"), DiskId(7)).unwrap_err().to_string();
    assert!(refused.starts_with("the data directory belongs to node 4, not to node 5"), "{refused}");
}
