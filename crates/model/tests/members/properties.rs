//! Random commands about members. After each entry, `Replica::apply` compares the state with its rows, and
//! checks all invariants.

use capstan_model::{
    command::Command,
    ids::NodeId,
    members::{Invite, MembersCommand, Role},
};
use proptest::prelude::*;

use crate::{
    common::joined,
    log_invariants,
    members::{World, admit, authority, invitation, invite, remove, set_role},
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
            let (lifetime_secs, replaces) = (minutes * 60, replaces.map(NodeId));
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
}
