//! The rows of blobs: quota, retention and holders.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    blobs::{BLOB_BYTES_MAX, BlobCommand, BlobError, BlobId},
    cluster::{
        members::{MembersCommand, Role},
        settings::Setting,
    },
    ids::NodeId,
    machine::{
        command::{Command, StoredCommand},
        encoding,
        rejection::Rejection,
        reply::Reply,
        rows::Table,
        versions,
    },
    placement::assignment::{ForeignReport, HostReport},
    requests::{
        command::{StopRequest, TryEnd, TryId},
        json::{JsonMap, JsonText},
        policy::RetryOf,
        steps::ARTIFACT,
    },
};

use crate::{
    golden_common::{compare, hex},
    steps_world::{World, request},
    workflow_common,
};

const MIB: u64 = 1 << 20;
const A: BlobId = BlobId { request: request(1), sha256: [0xaa; 32], bytes: 2 * MIB };
const B: BlobId = BlobId { request: request(1), sha256: [0xbb; 32], bytes: MIB + 1 };

/// Five servers, a quota of 3 MiB, and request 1.
fn world() -> World {
    let mut world = World::new();
    world.raise(versions::V5);
    world.push(&[("job.yaml".into(), "steps: {a: x}".into())].into()).unwrap();
    world.apply(Command::SetSetting(Setting::BlobQuotaMb(3))).unwrap();
    start(&mut world, 1, None);
    world
}

fn start(world: &mut World, number: u8, retry_of: Option<u8>) {
    let mut built = world.build("job", &JsonMap::new()).unwrap();
    built.policy.retry_of = retry_of.map(|number| RetryOf::new(request(number), BTreeSet::new()));
    world.apply(built.into_command(request(number), "".into())).unwrap();
}

fn end(world: &mut World, number: u8) {
    world.apply(Command::StopRequest(StopRequest { request: request(number), force: true })).unwrap();
    assert!(world.state().requests.get(&request(number)).is_none());
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn reserve(world: &mut World, blob: BlobId) -> Reply {
    world.apply(Command::Blobs(BlobCommand::Reserve { blob }))
}

fn store(world: &mut World, blob: BlobId, holders: &[u64]) {
    reserve(world, blob).unwrap();
    let commit = BlobCommand::Commit { blob, holders: nodes(holders) };
    world.apply(Command::Blobs(commit)).unwrap();
}

fn report(world: &mut World, node: u64, held: Vec<BlobId>, missing: Vec<BlobId>) {
    world.apply(Command::Blobs(BlobCommand::Report { node: NodeId(node), held, missing })).unwrap();
}

fn holders(world: &World) -> Result<BTreeSet<NodeId>, BlobError> {
    world.state().blobs.stored(A).map(|blob| blob.holders.clone())
}

fn left_after(world: &mut World, days: u64) -> Vec<BlobId> {
    world.advance(Duration::from_secs(days * 24 * 3_600));
    world.apply(Command::Blobs(BlobCommand::Expire)).unwrap();
    world.state().blobs.iter().map(|(id, _)| id).collect()
}

#[test]
fn the_quota_counts_a_reserved_blob_once_and_a_lost_one_not_at_all() {
    let mut world = world();
    let full =
        Err(Rejection::TooLarge { what: "the blob store".into(), bytes: 3 * MIB + 1, bytes_max: 3 * MIB });
    reserve(&mut world, A).unwrap();
    assert_eq!(reserve(&mut world, B), full);
    store(&mut world, A, &[2]);
    report(&mut world, 2, vec![], vec![A]);
    assert_eq!(holders(&world), Err(BlobError::Lost));
    reserve(&mut world, B).unwrap();
    assert_eq!(reserve(&mut world, A), full);
    let huge = reserve(&mut world, BlobId { bytes: u64::MAX, ..A });
    assert!(matches!(huge, Err(Rejection::TooLarge { bytes_max: BLOB_BYTES_MAX, .. })));
    assert_eq!(
        reserve(&mut world, BlobId { request: request(9), ..B }),
        Err(Rejection::NotLive { request: request(9) })
    );
}

#[test]
fn retention_begins_at_the_end_of_the_last_retry() {
    let mut world = world();
    let unfinished = BlobId { bytes: 1, ..B };
    store(&mut world, A, &[1, 2, 3]);
    reserve(&mut world, unfinished).unwrap();
    assert_eq!(left_after(&mut world, 30), [A, unfinished]);
    end(&mut world, 1);
    assert_eq!(left_after(&mut world, 0), [A]);
    for retry in [2, 3] {
        start(&mut world, retry, Some(retry - 1));
        assert_eq!(left_after(&mut world, 30), [A]);
        end(&mut world, retry);
        assert_eq!(left_after(&mut world, 6), [A]);
    }
    assert_eq!(left_after(&mut world, 1), []);
    assert_eq!((holders(&world), world.state().blobs.bytes()), (Err(BlobError::Expired), 0));
}

#[test]
fn a_host_cannot_report_the_blob_of_another_request_as_its_artifact() {
    let mut world = world();
    end(&mut world, 1);
    world.join(2, 1);
    start(&mut world, 2, None);
    world.prepare_tries();
    let TryId { request, job, try_no, epoch, incarnation } = world.running().next().unwrap().id;
    let command = |blob| {
        let mut report = workflow_common::report(TryEnd::Complete, world.now());
        report.artifact = Some(Box::new(blob));
        report.job_data.insert(format!("a.{ARTIFACT}").into(), JsonText::string(&A.to_string()));
        let ended = HostReport::TryEnded { request, job, try_no, epoch, report: Box::new(report) };
        ended.into_command(world.state(), incarnation, 0)
    };
    assert_eq!(command(A), Err(ForeignReport::NotOwn));
    let own = BlobId { request, ..A };
    assert!(matches!(command(own), Ok(Command::FinishTry(finish)) if finish.report.job_data.is_empty()));
}

#[test]
fn a_leaving_server_is_needed_until_a_majority_of_the_others_has_its_blobs() {
    let mut world = world();
    let node = NodeId(2);
    let voters = nodes(&[1, 3, 4]);
    store(&mut world, A, &[1, 2]);
    let leave = MembersCommand::SetRole { node, role: Role::Leaving, seen: None, lose_volumes: false };
    world.apply(Command::Members(leave)).unwrap();
    store(&mut world, A, &[2, 4]);
    assert!(world.state().blobs.awaits_copy_from(node, &voters), "no commit counts on a leaving server");
    report(&mut world, 3, vec![A], vec![]);
    assert!(!world.state().blobs.awaits_copy_from(node, &voters));
    let remove = MembersCommand::Remove { node, seen: None, by: "".into(), lose_volumes: false };
    world.apply(Command::Members(remove)).unwrap();
    report(&mut world, 2, vec![A], vec![]);
    assert_eq!(holders(&world), Ok(nodes(&[1, 3])));
}

#[test]
fn stored_bytes_of_blobs_are_as_shipped() {
    let mut world = world();
    world.commands.clear();
    store(&mut world, A, &[1, 2]);
    report(&mut world, 3, vec![A], vec![B]);
    left_after(&mut world, 0);
    let commands =
        world.commands.iter().filter(|command| matches!(command, Command::Blobs(_))).map(|command| {
            assert_eq!(command.since(), versions::V5);
            let stored = StoredCommand::V1 { idempotency: None, command: command.clone() };
            format!("{command:?} = {}\n", hex(&encoding::encode(&stored)))
        });
    let rows = world.replica.rows.iter().filter(|(key, _)| Table::of(key) == Some(Table::Blob));
    let rows = rows.map(|(key, value)| format!("row Blob {} = {}\n", hex(key), hex(value)));
    compare("blobs.txt", &commands.chain(rows).collect::<String>());
}
