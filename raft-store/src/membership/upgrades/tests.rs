use super::*;
use crate::storage::engine::volatile::VolatileDisk;

const ME: NodeId = NodeId(1);

fn open(disk: &VolatileDisk, boot: u64, newest: u32, now: u64) -> Upgrades {
    Upgrades::open(Arc::new(disk.clone()), ME, boot, newest, Timestamp(now)).unwrap()
}

/// A report that leaves no node out.
fn ready(node: NodeId, newest: u32, since: u64, choice: UpgradeChoice) -> UpgradeReadiness {
    UpgradeReadiness { node, newest, since: Timestamp(since), choice, without: vec![] }
}

fn peers(disk: &VolatileDisk) -> KnownPeers {
    KnownPeers::open(Arc::new(disk.clone()), ME, &[]).unwrap()
}

#[test]
fn the_first_run_of_a_program_is_remembered_with_the_wish() {
    let disk = VolatileDisk::default();
    open(&disk, 6, 2, 300).set_choice(UpgradeChoice::Hold).unwrap();
    assert_eq!(open(&disk, 7, 2, 900).own_report(), ready(ME, 2, 300, UpgradeChoice::Hold));
    let bytes = disk.read(FILE, 0, 100).unwrap();
    let hex = capstan_model::ids::hex(&bytes);
    assert_eq!(hex, "e282eca70002ac020107", "stored wishes must stay readable");
    let newer = open(&disk, 8, 3, 1_000).own_report();
    assert_eq!(
        newer,
        ready(ME, 3, 1_000, UpgradeChoice::Hold),
        "another program starts anew and keeps the hold"
    );
}

#[test]
fn after_a_return_to_the_old_program_the_time_starts_anew() {
    let disk = VolatileDisk::default();
    open(&disk, 1, 2, 300).set_choice(UpgradeChoice::Now).unwrap();
    assert_eq!(open(&disk, 2, 2, 400).own_report().choice, UpgradeChoice::Now);
    open(&disk, 3, versions::FIRST, 500);
    let anew = ready(ME, 2, 600, UpgradeChoice::Wait);
    assert_eq!(open(&disk, 4, 2, 600).own_report(), anew);
    assert_eq!(open(&disk, 5, 2, 700).own_report(), anew);
}

#[test]
fn a_program_of_the_first_release_leaves_no_file() {
    let disk = VolatileDisk::default();
    open(&disk, 1, versions::FIRST, 300);
    assert_eq!(disk.files(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_node_counts_as_ready_while_it_reports() {
    let disk = VolatileDisk::default();
    let upgrades = open(&disk, 1, 2, 300);
    let peers = peers(&disk);
    let other = ready(NodeId(2), 2, 400, UpgradeChoice::Wait);
    lock(&upgrades.reports).insert(other.node, (other.clone(), Instant::now()));
    assert_eq!(upgrades.ready(&peers), [upgrades.own_report(), other]);
    tokio::time::advance(REPORTED_WITHIN * 2).await;
    assert_eq!(upgrades.ready(&peers), [upgrades.own_report()]);
}

#[tokio::test(start_paused = true)]
async fn nodes_are_left_out_for_a_while() {
    let upgrades = open(&VolatileDisk::default(), 1, 2, 300);
    upgrades.leave_out(vec![NodeId(3)]);
    upgrades.set_choice(UpgradeChoice::Now).unwrap();
    assert_eq!(upgrades.own_report().without, [NodeId(3)]);
    tokio::time::advance(LEFT_OUT_FOR).await;
    assert_eq!(upgrades.own_report(), ready(ME, 2, 300, UpgradeChoice::Now), "it may have returned");
}
