use std::ops::Range;

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{InvitationId, KeyHash, Raise},
        settings::PlainHttp,
        workers::{AdmitWorker, InviteWorkers, WorkersCommand},
    },
    ids::{ClusterId, CommandId, DiskId, Incarnation},
    machine::{
        apply::apply,
        command::{Act, Command, EncodedCommand, Entry, NodeJoined},
        versions,
    },
    processes::lrp::{cell::Announcement, command::LrpCommand},
    time::Timestamp,
};
use capstan_raft_store::{peer::NodeFacts, timing::Timing};

use super::*;
use crate::net::gateway::{Batch, heartbeats::RelayedHeartbeat};

const SERVER: Incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 7 };

/// A leader that polls ten times a second, and commits its steps at once.
struct Leader {
    state: State,
    table: RosterTable,
    judge: WorkerJudge,
    now: Duration,
    workers: Vec<Incarnation>,
    room: usize,
}

impl Leader {
    /// With this many workers, which are cells and have just sent heartbeats.
    fn new(count: u8) -> Self {
        let timing = Timing::default().workers();
        let table = RosterTable::new(1, timing);
        let judge = WorkerJudge::new(timing, Duration::ZERO);
        let mut leader =
            Self { state: founded(), table, judge, now: Duration::ZERO, workers: vec![], room: 512 };
        let invitation = InvitationId([1; 8]);
        let hash = SecretHash([2; 32]);
        let invite =
            InviteWorkers { id: invitation, hash, lifetime_secs: 60, uses: 255, terms: Default::default() };
        commit(&mut leader.state, Command::Workers(WorkersCommand::Invite(Box::new(invite))));
        for number in 0..count {
            let key = KeyHash([100 + number; 32]);
            let newest = versions::NEWEST;
            let admit = AdmitWorker { invitation, hash, key, name: format!("w{number}").into(), newest };
            commit(&mut leader.state, Command::Workers(WorkersCommand::Admit(Box::new(admit))));
        }
        leader.workers =
            leader.state.workers.iter().map(|(node, _)| Incarnation { node, ..SERVER }).collect();
        leader.run(2, 0..count.into());
        for incarnation in leader.workers.clone() {
            let (zone, capacity, rootfs, isolation) = Default::default();
            let announcement =
                Box::new(Announcement { incarnation, zone, capacity, rootfs, isolation, network: None });
            commit(&mut leader.state, Command::Lrp(LrpCommand::AnnounceCell(announcement)));
        }
        leader
    }

    /// Lets time pass, in which these workers send a heartbeat at the end of each second. Returns the numbers
    /// of silent cells and of lost workers afterwards.
    fn run(&mut self, seconds: u32, alive: Range<usize>) -> (usize, usize) {
        for poll in 1..=seconds * 10 {
            self.now += Duration::from_millis(100);
            if poll % 10 == 0 {
                let heartbeats = self.workers[alive.clone()].iter().copied().map(heartbeat).collect();
                self.table.receive(&self.state, SERVER.node, Batch { gone: vec![], heartbeats }, self.now);
            }
            let steps = self.judge.plan(&mut self.table, &self.state, self.now, self.room, &BTreeSet::new());
            assert!(steps.len() <= self.room);
            for step in steps {
                let term = self.state.term();
                commit(&mut self.state, step.into_command(term));
            }
        }
        let lost = self.state.records().filter(|record| record.lost).count();
        (self.state.lrps.cells().filter(|(_, cell)| cell.silent).count(), lost)
    }

    fn report_gone(&mut self, gateway: NodeId, workers: Range<usize>) {
        let batch = Batch { gone: self.workers[workers].to_vec(), heartbeats: vec![] };
        self.table.receive(&self.state, gateway, batch, self.now);
    }
}

fn heartbeat(incarnation: Incarnation) -> RelayedHeartbeat {
    let facts = NodeFacts { peer_address: "".into(), http_address: "".into(), slots: 1, job_types: vec![] };
    let joining = Some(Box::new((facts, versions::NEWEST)));
    RelayedHeartbeat { incarnation, disk: DiskId(1), has_alarm: false, has_other_binary: true, joining }
}

fn commit(state: &mut State, command: Command) {
    let index = state.index() + 1;
    let commands =
        vec![EncodedCommand::new(CommandId { incarnation: SERVER, seq: index }, None, command).unwrap()];
    let applied = apply(state, index, &Entry::V1 { time: Timestamp(index), settled: vec![], commands });
    applied.replies[0].1.as_ref().unwrap();
}

/// A cluster of the newest version, with one server.
fn founded() -> State {
    let mut state = State::default();
    commit(&mut state, Command::FoundCluster { cluster: ClusterId(1) });
    let (peer_address, http_address, slots, job_types) = Default::default();
    let joined =
        NodeJoined { incarnation: SERVER, disk: DiskId(1), peer_address, http_address, slots, job_types };
    commit(&mut state, Command::NodeJoined(joined));
    let keys = vec![(SERVER.node, KeyHash([1; 32]))];
    let raise = Raise { to: versions::NEWEST, keys, authority: None, plain_http: PlainHttp::Anywhere };
    apply(&mut state, 3, &Entry::V2 { time: Timestamp(3), act: Act::Raise(Box::new(raise)) });
    state
}

#[test]
fn instances_move_after_10_s_if_the_gateway_saw_the_worker_fail_and_otherwise_after_20_s() {
    let mut leader = Leader::new(4);
    leader.report_gone(SERVER.node, 0..1);
    leader.report_gone(NodeId(99), 1..2);
    assert_eq!(leader.run(10, 2..4), (0, 0));
    assert_eq!(leader.run(1, 2..4), (1, 0));
    assert_eq!(leader.run(9, 2..4), (1, 0));
    assert_eq!(leader.run(1, 2..4), (2, 0));
    assert_eq!(leader.table.summary.unreachable.names, ["w0", "w1"]);
    assert_eq!(leader.table.summary.other_binary.names, ["w2", "w3"]);
    assert_eq!(leader.run(9, 1..4), (1, 0), "one has returned");
    assert_eq!(leader.run(1, 1..4).1, 1);
}

#[test]
fn an_incarnation_is_refused_from_the_moment_at_which_its_loss_is_planned() {
    let mut leader = Leader::new(1);
    leader.run(30, 0..0);
    let now = leader.now + Duration::from_secs(1);
    let worker = leader.workers[0];
    let steps = leader.judge.plan(&mut leader.table, &leader.state, now, 1, &BTreeSet::new());
    assert_eq!(steps, [LivenessChange::Lose(worker)]);
    let batch = Batch { gone: vec![], heartbeats: vec![heartbeat(worker)] };
    assert!(leader.table.receive(&leader.state, SERVER.node, batch, now)[0].is_err());
    leader.now += Duration::from_secs(60);
    assert_eq!(leader.run(1, 0..1).1, 1, "the loss is proposed again, also after a break");
}

#[test]
fn silence_counts_anew_for_a_new_leader_and_after_a_break() {
    let mut leader = Leader::new(2);
    leader.report_gone(SERVER.node, 0..1);
    leader.run(9, 1..2);
    leader.now += Duration::from_secs(60);
    assert_eq!(leader.run(20, 1..2), (0, 0));
    let timing = Timing::default().workers();
    leader.table = RosterTable::new(2, timing);
    leader.judge = WorkerJudge::new(timing, leader.now);
    assert_eq!(leader.run(20, 1..2), (0, 0));
    assert_eq!(leader.run(10, 1..2), (1, 0));
    assert_eq!(leader.run(1, 1..2).1, 1);
}

#[test]
fn an_outage_of_two_minutes_moves_nothing_even_if_the_workers_return_slowly() {
    for count in [3, 40] {
        let mut leader = Leader::new(count);
        leader.report_gone(SERVER.node, 0..count.into());
        assert_eq!(leader.run(120, 0..0), (0, 0));
        let summary = &leader.table.summary;
        assert!(
            summary.brake
                && summary.unreachable.count == u64::from(count)
                && summary.unreachable.names.len() <= 10
        );
        for returned in 1..=count.into() {
            assert_eq!(leader.run(2, 0..returned), (0, 0));
        }
        assert_eq!((leader.run(60, 0..count.into()), leader.table.summary.brake), ((0, 0), false));
    }
}

#[test]
fn the_brake_needs_more_than_half_and_ends_after_five_minutes() {
    assert_eq!(Leader::new(10).run(31, 0..5).1, 5);
    assert_eq!(Leader::new(9).run(31, 0..1).1, 8);
    let mut leader = Leader::new(10);
    leader.room = 2;
    assert_eq!(leader.run(320, 0..4), (0, 0));
    assert_eq!(leader.run(20, 0..4).1, 6);
}
