//! Compares stored bytes with `golden/members.txt` and `golden/workers.txt`. `CAPSTAN_GOLDEN=1` records the
//! files again.

use std::{fmt::Debug, iter::successors};

use capstan_model::{
    cluster::{
        labels::{Selector, SetLabels},
        members::{Invite, MembersCommand, Role},
        workers::WorkersCommand,
    },
    ids::NodeId,
    machine::{
        command::{Act, Command, Entry, StoredCommand},
        rows::Table,
        versions,
    },
    time::Timestamp,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    golden_common::{compare, hex},
    members::{
        World, admit, authority, invitation, invite,
        new_cluster::restored,
        raise, remove, set_role,
        workers::{admit_worker, invite_workers, remove_worker, worker_joined},
    },
};

#[test]
fn stored_bytes_of_members_are_as_shipped() {
    let special = Invite { learner: true, replaces: Some(NodeId(3)), ..invite(300, 2) };
    let mut lines: Vec<String> = successors(Some(MembersCommand::Invite(special)), command_after)
        .map(|command| {
            line("command", &StoredCommand::V1 { idempotency: None, command: Command::Members(command) })
        })
        .collect();
    let act = Act::Raise(Box::new(raise(versions::MEMBERS)));
    lines.push(line("entry", &Entry::V2 { time: Timestamp(1_700_000_000_000_000_000), act }));
    let act = Act::NewCluster(Box::new(restored()));
    lines.push(line("entry", &Entry::V2 { time: Timestamp(1_700_000_000_000_000_000), act }));

    let mut world = World::new();
    for command in [MembersCommand::Invite(invite(1, 2)), admit(1, 11)] {
        world.run(command).unwrap();
    }
    let leaves = [set_role(3, Role::Leaving, None), remove(3, None)].map(Command::Members);
    assert!(world.propose_all(1, None, leaves).replies.iter().all(|(_, reply)| reply.is_ok()));
    let ours = [Table::Cluster, Table::Setting, Table::Member, Table::Invitation, Table::Authority];
    let rows = world.replica.rows.iter().filter(|(key, _)| ours.map(Some).contains(&Table::of(key)));
    lines.extend(rows.map(|(key, value)| format!("row {} = {}", hex(key), hex(value))));
    world.begin_anew(restored());
    let held = world.replica.rows.iter().filter(|(key, _)| Table::of(key) == Some(Table::Unreleased));
    lines.extend(held.map(|(key, value)| format!("row {} = {}", hex(key), hex(value))));
    compare("members.txt", &(lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_workers_are_as_shipped() {
    let mut world = World::for_workers();
    let mut lines = vec![];
    for command in successors(Some(invite_workers(300, 2, "gpu=a100", true)), command_of_workers_after) {
        lines.push(line(
            "command",
            &StoredCommand::V1 { idempotency: None, command: Command::Workers(command.clone()) },
        ));
        if command != WorkersCommand::Forget {
            world.work(command).unwrap();
        }
    }
    lines.push(line("selector", &"gpu=a100|h100,role=db".parse::<Selector>().unwrap()));
    let ours = [Table::Invitation, Table::Worker, Table::HighestWorker, Table::Labels];
    let rows = world.replica.rows.iter().filter(|(key, _)| ours.map(Some).contains(&Table::of(key)));
    lines.extend(rows.map(|(key, value)| format!("row {} = {}", hex(key), hex(value))));
    compare("workers.txt", &(lines.join("\n") + "\n"));
}

fn command_of_workers_after(command: &WorkersCommand) -> Option<WorkersCommand> {
    Some(match command {
        WorkersCommand::Invite(_) => admit_worker(300, 21, "db-7"),
        WorkersCommand::Admit(_) => worker_joined(4, 1),
        WorkersCommand::Joined { .. } => remove_worker(4, true),
        WorkersCommand::Remove { .. } => WorkersCommand::Forget,
        WorkersCommand::Forget => WorkersCommand::SetLabels(Box::new(SetLabels {
            node: NodeId(4),
            name: Some("db-8".into()),
            is_reserved: Some(true),
            values: [("old".into(), None), ("rack".into(), Some("r7".into()))].into(),
        })),
        WorkersCommand::SetLabels(_) => WorkersCommand::NameServer { node: NodeId(1), name: "one".into() },
        WorkersCommand::NameServer { .. } => return None,
    })
}

/// The next variant, so that a new one must get its line.
fn command_after(command: &MembersCommand) -> Option<MembersCommand> {
    Some(match command {
        MembersCommand::Invite(_) => MembersCommand::Withdraw { id: invitation(300) },
        MembersCommand::Withdraw { .. } => admit(300, 11),
        MembersCommand::Admit(_) => set_role(3, Role::Any, None),
        MembersCommand::SetRole { role: Role::Any, .. } => set_role(3, Role::Learner, Some(300)),
        MembersCommand::SetRole { role: Role::Learner, .. } => set_role(3, Role::Leaving, None),
        MembersCommand::SetRole { role: Role::Leaving, .. } => remove(3, Some(300)),
        MembersCommand::Remove { .. } => MembersCommand::ReplaceAuthority(Box::new(authority(2))),
        MembersCommand::ReplaceAuthority(_) => return None,
    })
}

/// `kind debug = hex`. The bytes must decode to the value again.
fn line<T: Debug + PartialEq + Serialize + DeserializeOwned>(kind: &str, value: &T) -> String {
    let bytes = postcard::to_stdvec(value).unwrap();
    assert_eq!(postcard::from_bytes::<T>(&bytes).as_ref(), Ok(value));
    format!("{kind} {value:?} = {}", hex(&bytes))
}
