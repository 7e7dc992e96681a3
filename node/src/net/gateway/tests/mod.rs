//! A real gateway and real workers. `misbehaving` has ends that break the protocol.

mod misbehaving;
mod world;

use std::{sync::Arc, time::Duration};

use capstan_api::ports::SecretError;
use capstan_model::{
    cluster::workers::WorkersCommand,
    machine::command::Command,
    placement::assignment::{Assignment, ForeignReport},
    processes::task::definition::TaskDefinition,
    secrets::{SecretName, SecretsCommand},
};
use capstan_raft_store::peer::{Channel, Opaque, PeerError, PeerReply, PeerRequest};
use capstan_testing::alone::NoPeers;

use self::world::{assigned, run};
use crate::net::{
    link::{Link, ReportOutcome},
    worker::connection::DisconnectReason,
};

#[test]
fn a_worker_gets_only_its_own_work_and_a_report_returns_with_its_effect() {
    run(async |world| {
        let one = world.admit(1).await;
        let two = world.admit(2).await;
        let first = world.start_cell(one).await.link;
        let second = world.start_cell(two).await.link;
        let large = TaskDefinition { annotation: "x".repeat(100_000).into(), ..TaskDefinition::default() };
        let ended = world.place("t", large, one).await;
        assigned(&first, |assignment| assignment.tasks.len() == 1).await;
        let expected = Assignment::of(world.cluster.view().state(), one.incarnation);
        assert_eq!(*first.assignment(), expected);

        assert_eq!(second.report(ended.clone()).await, Ok(ReportOutcome::Foreign(ForeignReport::NotOwn)));
        assert!(second.assignment().tasks.is_empty());
        assert_eq!(first.report(ended.clone()).await, Ok(ReportOutcome::Accepted));
        assert!(first.assignment().tasks.is_empty(), "the cell would start it again");
        assert!(matches!(first.report(ended).await, Ok(ReportOutcome::Rejected(_))));
        assert_eq!(first.assignment().index, world.cluster.view().index());
    });
}

#[test]
fn a_worker_without_a_connection_keeps_its_work_and_gets_no_lease_until_it_returns() {
    run(async |world| {
        let machine = world.admit(1).await;
        let worker = world.start_cell(machine).await;
        let ended = world.place("before", TaskDefinition::default(), machine).await;
        assigned(&worker.link, |assignment| assignment.tasks.len() == 1).await;
        worker.cable.set_cut(true);
        worker.link.is_connected().wait_for(|is| !is).await.unwrap();
        let lease = worker.link.lease().borrow().unwrap();
        world.place("meanwhile", TaskDefinition::default(), machine).await;
        assert!(worker.link.report(ended).await.is_err());
        assert_eq!((*worker.link.lease().borrow(), worker.link.assignment().tasks.len()), (Some(lease), 1));

        worker.cable.set_cut(false);
        assigned(&worker.link, |assignment| assignment.tasks.len() == 2).await;
        assert!(*worker.link.lease().borrow() > Some(lease));
        assert_eq!(world.gateway.connections(), 1);
    });
}

#[test]
fn a_worker_gets_a_secret_only_while_its_work_uses_it() {
    run(async |world| {
        let name: SecretName = "db".parse().unwrap();
        let key = world.keys.create().await.unwrap();
        world.commit(Command::Secrets(SecretsCommand::UseKey { key: key.id(), replaces: None })).await;
        let sealed = key.seal(&name, 1, b"value", Default::default());
        let put = SecretsCommand::Put { name: name.clone(), revision: 1, key: key.id(), sealed };
        world.commit(Command::Secrets(put)).await;
        let one = world.admit(1).await;
        let two = world.admit(2).await;
        let first = world.start_cell(one).await.link;
        let second = world.start_cell(two).await.link;
        let definition =
            TaskDefinition { secrets: [("DB".into(), name.clone())].into(), ..Default::default() };
        let ended = world.place("t", definition, one).await;

        assert_eq!(first.secret(name.clone()).await, Ok(b"value".to_vec()));
        let is_refused =
            |value| matches!(value, Err(SecretError::NoKey(why)) if why.contains("no work of worker"));
        assert!(is_refused(second.secret(name.clone()).await));
        first.report(ended).await.unwrap();
        assert!(is_refused(first.secret(name).await));
    });
}

#[test]
fn a_call_reaches_a_connected_worker_and_fails_for_another() {
    run(async |world| {
        let connected = world.admit(1).await;
        let absent = world.admit(2).await;
        world.start_cell(connected).await;
        let transport = world.gateway.transport(Arc::new(NoPeers));
        let message = Opaque { number: 9, content: vec![7; 1_000_000].into() };
        let call = |node| {
            transport.call(
                node,
                Channel::Forward,
                PeerRequest::Application(message.clone()),
                Duration::from_secs(1),
            )
        };
        assert_eq!(call(connected.incarnation.node).await, Ok(PeerReply::Application(message.clone())));
        let node = absent.incarnation.node;
        let reason = "the worker is not connected".to_owned();
        assert_eq!(call(node).await, Err(PeerError::Unreachable { node, reason }));
    });
}

#[test]
fn a_copy_is_refused_while_the_original_is_connected_and_a_restart_is_not() {
    run(async |world| {
        let machine = world.admit(1).await;
        let original = world.start_cell(machine).await;
        let copy = world.start_worker(machine.restarted());
        let ended = copy.task.await.unwrap();
        assert!(ended.to_string().contains("its data directory is a copy"), "{ended}");
        assert_eq!(*copy.link.lease().borrow(), None);
        assert!(original.link.assignment().status.is_admitted && *original.link.is_connected().borrow());

        original.task.abort();
        let killed = world.clock.monotonic();
        world.start_cell(machine.restarted()).await;
        assert!(world.clock.monotonic() - killed < Duration::from_secs(1));
        let older = world.start_worker(machine).task.await.unwrap();
        assert!(older.to_string().contains("another copy of this data directory"), "{older}");
    });
}

#[test]
fn a_lost_incarnation_and_a_revoked_key_end_the_link() {
    run(async |world| {
        let one = world.admit(1).await;
        let two = world.admit(2).await;
        let three = world.admit(3).await;
        let lost = world.start_cell(one).await;
        let given_up = world.start_cell(two).await;
        let term = world.cluster.view().state().term();
        world.commit(Command::NodeLost { incarnation: one.incarnation, term }).await;
        world.gateway.roster().table_of_term(term).unwrap().give_up(two.incarnation);
        assert_eq!(
            (lost.task.await.unwrap(), given_up.task.await.unwrap()),
            (DisconnectReason::Lost, DisconnectReason::Lost)
        );

        let revoked = world.start_cell(three).await;
        let remove =
            WorkersCommand::Remove { node: three.incarnation.node, revoke: true, lose_volumes: false };
        world.commit(Command::Workers(remove)).await;
        let committed = world.clock.monotonic();
        assert_eq!(revoked.task.await.unwrap(), DisconnectReason::Revoked);
        assert!(world.clock.monotonic() - committed < Duration::from_millis(100));
        assert_eq!(world.start_worker(three.restarted()).task.await.unwrap(), DisconnectReason::Revoked);
    });
}
