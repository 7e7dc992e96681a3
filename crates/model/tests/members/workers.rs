//! Workers: how they are admitted, run, and leave. And the limit of servers.

use capstan_model::{
    cluster::{
        labels::SetLabels,
        members::{SERVERS_MAX, free_id},
        settings::Setting,
        workers::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand, to_forget},
    },
    ids::DiskId,
    machine::{
        command::{NewCluster, NodeJoined},
        event::Event,
    },
    processes::{lrp::command::LrpCommand, volumes::VolumeCommand},
};

use super::{
    new_cluster::{desire_lrp, recovered, restored},
    *,
};
use crate::{common::incarnation, log_invariants};

impl World {
    pub(super) fn for_workers() -> Self {
        let mut world = Self::new();
        world.raise(raise(versions::V4));
        world
    }

    pub(super) fn work(&mut self, command: WorkersCommand) -> Reply {
        self.command(Command::Workers(command))
    }

    fn command(&mut self, command: Command) -> Reply {
        self.propose(1, None, command).replies.remove(0).1
    }

    /// Admits and starts a worker with its own invitation, and returns its id.
    pub(super) fn add_worker(&mut self, name: &str, labels: &str, is_reserved: bool) -> u64 {
        let node = free_id(&self.replica.state).unwrap().0;
        let number = u8::try_from(node + 100).unwrap();
        let invite = invite_workers(number.into(), 1, labels, is_reserved);
        let commands = [invite, admit_worker(number.into(), number, name), worker_joined(node, 1)];
        self.accept(1, commands.map(Command::Workers));
        node
    }

    fn lose(&mut self, node: u64) {
        let term = self.replica.state.term();
        self.accept(1, [Command::NodeLost { incarnation: incarnation(node, 1), term }]);
    }

    /// Lets the steward check, and returns the workers that remain.
    fn forget(&mut self) -> Vec<u64> {
        self.work(WorkersCommand::Forget).unwrap();
        let state = &self.replica.state;
        assert_eq!(to_forget(state, state.log_time()).next(), None);
        state.workers.iter().map(|(node, _)| node.0).collect()
    }
}

/// `labels` is such as `role=db rack=r7`.
pub(super) fn invite_workers(number: u16, uses: u32, labels: &str, is_reserved: bool) -> WorkersCommand {
    let labels = labels.split(' ').filter_map(|label| label.split_once('='));
    let labels = labels.map(|(key, value)| (key.into(), value.into())).collect();
    let id = invitation(number);
    let terms = WorkerTerms { labels, is_reserved };
    WorkersCommand::Invite(Box::new(InviteWorkers {
        id,
        hash: SECRET,
        lifetime_secs: 24 * HOUR,
        uses,
        terms,
    }))
}

pub(super) fn admit_worker(number: u16, of: u8, name: &str) -> WorkersCommand {
    let invitation = invitation(number);
    let admit = AdmitWorker { invitation, hash: SECRET, key: key(of), name: name.into(), newest: 4 };
    WorkersCommand::Admit(Box::new(admit))
}

pub(super) fn worker_joined(node: u64, boot: u64) -> WorkersCommand {
    with_facts(joined(node, boot))
}

fn with_facts(joined: NodeJoined) -> WorkersCommand {
    WorkersCommand::Joined { joined: Box::new(joined), newest: 5 }
}

pub(super) fn remove_worker(node: u64, revoke: bool) -> WorkersCommand {
    WorkersCommand::Remove { node: NodeId(node), revoke, lose_volumes: false }
}

/// `changes` is such as `role=db rack-`.
pub(super) fn label(node: u64, changes: &str) -> WorkersCommand {
    let values = changes.split(' ').map(|change| match change.split_once('=') {
        Some((key, value)) => (key.into(), Some(value.into())),
        None => (change.trim_end_matches('-').into(), None),
    });
    let set = SetLabels { node: NodeId(node), name: None, is_reserved: None, values: values.collect() };
    WorkersCommand::SetLabels(Box::new(set))
}

#[test]
fn a_token_admits_only_its_kind_and_as_often_as_it_says() {
    let mut world = World::for_workers();
    world.run(MembersCommand::Invite(invite(1, 9))).unwrap();
    world.work(invite_workers(2, 2, "role=db", true)).unwrap();
    assert_eq!(world.run(admit(2, 20)), Err(Rejection::OtherKind));
    assert_eq!(world.work(admit_worker(1, 20, "a")), Err(Rejection::OtherKind));
    assert_eq!(world.work(admit_worker(2, 3, "a")), Err(Rejection::OtherKind), "the key of a server");
    assert_eq!(world.work(admit_worker(2, 21, "a")), admitted(4));
    assert_eq!(world.run(admit(1, 21)), Err(Rejection::OtherKind), "the key of a worker");
    assert_eq!(world.run(admit(1, 22)), admitted(5));
    assert_eq!(world.work(admit_worker(2, 23, "b")), admitted(6));
    assert_eq!(world.work(admit_worker(2, 24, "c")), Err(Rejection::NotInvited));
    assert_eq!(world.work(admit_worker(2, 21, "other")), admitted(4), "a repeat needs no use");
    let labels = world.replica.state.labels.get(NodeId(4)).unwrap();
    assert_eq!((&*labels.name, &*labels.values["role"], labels.is_reserved), ("a", "db", true));
    assert_eq!(world.present(), [1, 2, 3, 5]);

    assert!(world.work(invite_workers(3, 100_001, "", false)).is_err());
    world.work(invite_workers(3, 100_000, "", false)).unwrap();
    world.run(MembersCommand::Withdraw { id: invitation(3) }).unwrap();
    assert_eq!(world.work(admit_worker(3, 25, "d")), Err(Rejection::NotInvited));
    log_invariants::check(&world.log);
}

#[test]
fn a_worker_has_incarnations_as_a_server_does_but_no_session() {
    let mut world = World::for_workers();
    let node = NodeId(world.add_worker("a", "", false));
    let state = &world.replica.state;
    assert!(!state.nodes.contains_key(&node) && state.sessions.of(incarnation(4, 1)).is_none());
    assert_eq!(state.workers.get(node).unwrap().newest, 5);

    world.accept(
        1,
        [Command::DrainNode { node, hold_alerts_secs: None }, Command::Workers(worker_joined(4, 2))],
    );
    assert!(world.replica.state.record(node).unwrap().draining);
    let mut copy = joined(4, 2);
    copy.incarnation.nonce = 9;
    assert!(matches!(world.work(with_facts(copy)), Err(Rejection::OldIncarnation { .. })));
    let wiped = NodeJoined { disk: DiskId(99), ..joined(4, 3) };
    assert!(matches!(world.work(with_facts(wiped)), Err(Rejection::OtherDisk { .. })));
    let boastful = NodeJoined { job_types: vec!["".into(); 20_000], ..joined(4, 3) };
    assert!(matches!(world.work(with_facts(boastful)), Err(Rejection::TooLarge { .. })));
    for other in [1, 9] {
        assert_eq!(world.work(worker_joined(other, 5)), Err(Rejection::NoSuchNode { node: NodeId(other) }));
    }
}

#[test]
fn a_revoked_worker_is_forgotten_after_its_work_and_its_id_is_never_used_again() {
    let mut world = World::for_workers();
    let node = NodeId(world.add_worker("a", "", false));
    world.add_cell(4);
    world.accept(1, [desire_lrp()]);
    world.place(1);
    world.work(remove_worker(4, true)).unwrap();
    assert_eq!(world.forget(), [4], "it has instances");
    let record = world.replica.state.record(node).unwrap();
    assert!(record.draining && !record.lost, "its lease may still last");
    assert_eq!(world.command(Command::UndrainNode { node }), Err(Rejection::BeingRemoved { node }));
    assert_eq!(world.work(worker_joined(4, 2)), removed(4));
    assert_eq!(world.work(admit_worker(104, 104, "a")), removed(4));

    world.lose(4);
    world.accept(1, [Command::Lrp(LrpCommand::Converge { draw: 1 })]);
    assert!(!world.replica.state.is_gone(node));
    assert_eq!(world.forget(), [0; 0]);
    assert!(world.replica.state.is_gone(node) && world.replica.state.labels.get(node).is_none());
    assert_eq!(world.command(Command::NodeJoined(joined(4, 2))), removed(4));
    assert_eq!(world.work(remove_worker(4, true)), Ok(CommandOutput::Done));
    assert_eq!(world.add_worker("a", "", false), 5);
    log_invariants::check(&world.log);
}

#[test]
fn a_worker_without_work_leaves_at_once() {
    let mut world = World::for_workers();
    let incarnation = incarnation(world.add_worker("a", "", false), 1);
    world.add_cell(4);
    world.work(remove_worker(4, false)).unwrap();
    let events = world.propose(1, None, Command::Workers(WorkersCommand::Forget)).events;
    let position = |wanted| events.iter().position(|event| *event == wanted).unwrap();
    assert!(position(Event::NodeLeaving { incarnation }) < position(Event::NodeLost { incarnation }));
    let state = &world.replica.state;
    assert!(state.is_gone(incarnation.node) && state.lrps.cell_on(incarnation.node).is_none());
}

#[test]
fn absent_workers_are_forgotten_unless_they_have_volumes() {
    let mut world = World::for_workers();
    for name in ["lost", "with-volume", "returns"] {
        world.add_worker(name, "", false);
    }
    world.add_cell(5);
    world.accept(
        1,
        [Command::Volume(VolumeCommand::Create { name: "data".parse().unwrap(), node: NodeId(5) })],
    );
    world.accept(1, [invite_workers(1, 1, "", false), admit_worker(1, 21, "never")].map(Command::Workers));
    for node in 4..=6 {
        world.lose(node);
    }
    world.work(worker_joined(6, 2)).unwrap();
    assert_eq!(world.forget(), [4, 5, 6, 7]);
    world.secs += HOUR;
    assert_eq!(world.forget(), [4, 5, 6]);
    world.accept(1, [Command::SetSetting(Setting::ForgetAfterHours(2))]);
    assert_eq!(world.forget(), [4, 5, 6]);
    world.secs += HOUR;
    assert_eq!(world.forget(), [5, 6]);

    assert!(matches!(world.work(remove_worker(5, false)), Err(Rejection::NodeHasVolumes { .. })));
    world.work(WorkersCommand::Remove { node: NodeId(5), revoke: false, lose_volumes: true }).unwrap();
    assert_eq!(world.forget(), [6]);
}

#[test]
fn workers_stay_in_a_new_cluster_and_take_work_with_their_next_incarnation() {
    for new in [NewCluster { node: NodeId(5), ..restored() }, recovered()] {
        let mut world = World::for_workers();
        let worker = NodeId(world.add_worker("a", "role=db", false));
        let server = new.node.0;
        world.work(label(2, "rack=r1")).unwrap();
        world.begin_anew(NewCluster { node: worker, ..new.clone() });
        assert_eq!(world.present(), [1, 2, 3], "a server cannot take the id of a worker");
        world.begin_anew(new);
        let state = &world.replica.state;
        assert_eq!(state.labels.iter().map(|(node, _)| node).collect::<Vec<_>>(), [worker]);
        assert!(
            !state.record(worker).unwrap().is_available()
                && state.members.invitation(invitation(104)).is_none()
        );

        world.accept(server, [Command::NodeJoined(joined(server, 2)), Command::Workers(worker_joined(4, 2))]);
        let state = &world.replica.state;
        assert_eq!(state.record(worker).unwrap().is_available(), !state.is_held());
        world.secs += 1;
        let release = sealed(command_id(server, 2, 1), None, Command::Release);
        world.take(entry(world.secs, vec![], vec![release])).replies.remove(0).1.unwrap();
        assert!(world.replica.state.record(worker).unwrap().is_available());
    }
}

#[test]
fn a_server_beyond_the_limit_is_refused_unless_it_replaces_a_lost_one() {
    let mut world = World::for_workers();
    world.run(MembersCommand::Invite(invite(1, 100))).unwrap();
    world.run(MembersCommand::Invite(Invite { replaces: Some(NodeId(3)), ..invite(2, 9) })).unwrap();
    let last = u8::try_from(SERVERS_MAX).unwrap();
    world.accept(1, (4..=last).map(|key| Command::Members(admit(1, key))));
    assert_eq!(world.run(admit(1, 200)), Err(Rejection::TooManyServers));
    assert_eq!(world.run(admit(2, 200)), Err(Rejection::TooManyServers));
    assert_eq!(world.run(admit(1, last)), admitted(last.into()), "a repeat");
    world.lose(3);
    assert_eq!(world.run(admit(2, 200)), admitted(66));
    assert_eq!(world.run(admit(2, 201)), Err(Rejection::TooManyServers));
    assert_eq!(world.add_worker("a", "", false), 67);
}
