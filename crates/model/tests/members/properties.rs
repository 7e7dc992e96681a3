//! Random commands about members. After each entry, `Replica::apply` compares the state with its rows, and
//! checks all invariants.

use capstan_model::{
    cluster::{
        members::{Invite, MembersCommand, Role},
        workers::WorkersCommand,
    },
    ids::NodeId,
    machine::command::Command,
};
use proptest::prelude::*;

use crate::{
    common::joined,
    log_invariants,
    members::{
        World, admit, authority, invitation, invite, remove, set_role,
        workers::{admit_worker, invite_workers, label, remove_worker, worker_joined},
    },
};

/// Few nodes, keys and invitations, so that they repeat.
fn any_command() -> impl Strategy<Value = Command> {
    let number = || 1..4_u16;
    let node = || 1..8_u64;
    // The log indexes of an early change, or any members.
    let seen = || prop::option::of(2..12_u64);
    let role = prop_oneof![Just(Role::Any), Just(Role::Learner), Just(Role::Leaving)];
    let invite = (number(), 1..3_u32, 1..4_u64, prop::option::of(node())).prop_map(
        |(number, uses, minutes, replaces)| {
            let lifetime_secs = minutes * 60;
            let replaces = replaces.map(NodeId);
            MembersCommand::Invite(Invite { lifetime_secs, replaces, ..invite(number, uses) })
        },
    );
    let of_members = prop_oneof![
        3 => invite,
        1 => number().prop_map(|number| MembersCommand::Withdraw { id: invitation(number) }),
        6 => (number(), 1..9_u8).prop_map(|(number, key)| admit(number, key)),
        2 => (node(), role, seen()).prop_map(|(node, role, seen)| set_role(node, role, seen)),
        2 => (node(), seen()).prop_map(|(node, seen)| remove(node, seen)),
        1 => (1..3_u8).prop_map(|number| MembersCommand::ReplaceAuthority(Box::new(authority(number)))),
    ];
    prop_oneof![
        8 => of_members.prop_map(Command::Members),
        2 => (node(), 1..4_u64).prop_map(|(node, boot)| Command::NodeJoined(joined(node, boot))),
        1 => node().prop_map(|node| Command::UndrainNode { node: NodeId(node) }),
    ]
}

/// Uses the ids, keys and invitations of [`any_command`].
fn any_of_workers() -> impl Strategy<Value = WorkersCommand> {
    let node = || 1..8_u64;
    let name = || prop::sample::select(vec!["a", "a-4", "a-5", "node-1", "node-5", ""]);
    prop_oneof![
        2 => (1..4_u16, 1..4_u32, any::<bool>()).prop_map(|(id, uses, is)| invite_workers(id, uses, "a=b", is)),
        5 => (1..4_u16, 1..9_u8, name()).prop_map(|(id, key, name)| admit_worker(id, key, name)),
        3 => (node(), 1..4_u64).prop_map(|(node, boot)| worker_joined(node, boot)),
        2 => (node(), any::<bool>()).prop_map(|(node, revoke)| remove_worker(node, revoke)),
        2 => Just(WorkersCommand::Forget),
        1 => (node(), "a=[bc]|a-|b=b").prop_map(|(node, change)| label(node, &change)),
        1 => (node(), name())
            .prop_map(|(node, name)| WorkersCommand::NameServer { node: NodeId(node), name: name.into() }),
    ]
}

/// The proposer, the seconds since the entry before, and the commands of an entry.
pub(crate) fn any_entry() -> impl Strategy<Value = (u64, u64, Vec<Command>)> {
    (1..4_u64, 0..90_u64, prop::collection::vec(any_command(), 1..5))
}

proptest! {
    #[test]
    fn members_keep_their_ids_and_tokens_their_uses(entries in prop::collection::vec(any_entry(), 1..20)) {
        let mut world = World::new();
        for (proposer, pause, commands) in entries {
            world.secs += pause;
            world.propose_all(proposer, None, commands);
        }
        log_invariants::check(&world.log);
    }

    #[test]
    fn servers_and_workers_share_no_id_key_token_or_name(
        commands in prop::collection::vec(
            prop_oneof![1 => any_command(), 2 => any_of_workers().prop_map(Command::Workers)],
            1..60,
        ),
    ) {
        let mut world = World::for_workers();
        for command in commands {
            // The leader records only servers that are members.
            let state = &world.replica.state;
            if !matches!(&command, Command::NodeJoined(joined) if state.members.get(joined.node()).is_none()) {
                world.propose(1, None, command);
            }
        }
        log_invariants::check(&world.log);
    }
}
