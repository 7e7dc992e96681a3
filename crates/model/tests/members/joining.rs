//! Join tokens, and the nodes that join with them.

use capstan_model::{
    auth::token::{SecretHash, TokenId},
    cluster::members::{Admit, Invite, Member, MembersCommand, Role},
    ids::NodeId,
    machine::{command::Command, rejection::Rejection, reply::CommandOutput},
};

use crate::members::{HOUR, World, admit, admitted, invitation, invite, key, remove, removed, set_role};

#[test]
fn a_join_token_admits_as_many_nodes_as_it_has_uses() {
    let mut world = World::new();
    assert_eq!(
        world.run(MembersCommand::Invite(invite(1, 2))),
        Ok(CommandOutput::Invited { id: invitation(1) })
    );
    assert_eq!(world.run(admit(1, 11)), admitted(4));
    assert_eq!(world.run(admit(1, 11)), admitted(4), "its first answer was lost");
    assert_eq!(world.run(admit(1, 12)), admitted(5));
    assert_eq!(world.run(admit(1, 13)), Err(Rejection::NotInvited), "used up");
    assert_eq!(world.run(admit(1, 12)), admitted(5), "its first answer was lost");
    assert_eq!(world.run(admit(2, 13)), Err(Rejection::NotInvited), "unknown");

    world.run(MembersCommand::Invite(Invite { lifetime_secs: 60, ..invite(2, 9) })).unwrap();
    let guess =
        Admit { invitation: invitation(2), hash: SecretHash([8; 32]), key: key(13), address: "".into() };
    assert_eq!(world.run(MembersCommand::Admit(Box::new(guess))), Err(Rejection::NotInvited), "wrong secret");
    assert_eq!(world.run(admit(2, 13)), admitted(6));
    world.secs += 60;
    assert_eq!(world.run(admit(2, 14)), Err(Rejection::NotInvited), "expired");
    assert_eq!(world.present(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_join_token_carries_the_role_of_its_nodes() {
    let mut world = World::new();
    let special = Invite { learner: true, replaces: Some(NodeId(3)), ..invite(1, 1) };
    world.run(MembersCommand::Invite(special)).unwrap();
    world.run(admit(1, 11)).unwrap();
    let Some(Member::Present(member)) = world.replica.state.members.get(NodeId(4)) else {
        panic!("a member")
    };
    assert_eq!((member.role, member.replaces), (Role::Learner, Some(NodeId(3))));

    world.run(set_role(3, Role::Leaving, None)).unwrap();
    world.run(remove(3, None)).unwrap();
    let replaces = |node| MembersCommand::Invite(Invite { replaces: Some(NodeId(node)), ..invite(2, 1) });
    assert_eq!(world.run(replaces(3)), removed(3));
    assert_eq!(world.run(replaces(9)), Err(Rejection::NoSuchNode { node: NodeId(9) }));
}

#[test]
fn join_tokens_are_bounded_and_make_room_when_they_end() {
    let mut world = World::new();
    let odd = [
        Invite { lifetime_secs: 59, ..invite(1, 1) },
        Invite { lifetime_secs: 365 * 24 * HOUR + 1, ..invite(1, 1) },
        invite(1, 0),
        invite(1, 1_001),
    ];
    for invite in odd {
        let reply = world.run(MembersCommand::Invite(invite.clone()));
        assert!(matches!(reply, Err(Rejection::InvalidAuth { .. })), "{invite:?}: {reply:?}");
    }
    let all = (1..=1_000).map(|number| {
        let lifetime_secs = if number <= 10 { 60 } else { 24 * HOUR };
        Command::Members(MembersCommand::Invite(Invite { lifetime_secs, ..invite(number, 1) }))
    });
    assert!(world.propose_all(1, None, all).replies.iter().all(|(_, reply)| reply.is_ok()));
    let more = |number| MembersCommand::Invite(invite(number, 1));
    let full = Err(Rejection::TooMany { what: "join tokens".to_owned(), count_max: 1_000 });
    assert_eq!(world.run(more(1_001)), full);
    assert_eq!(world.run(more(1_000)), Err(Rejection::TokenExists { id: TokenId(invitation(1_000).0) }));

    assert_eq!(world.run(MembersCommand::Withdraw { id: invitation(1_000) }), Ok(CommandOutput::Done));
    let unknown = Rejection::NoSuchToken { id: TokenId(invitation(1_000).0) };
    assert_eq!(world.run(MembersCommand::Withdraw { id: invitation(1_000) }), Err(unknown));
    assert!(world.run(more(1_001)).is_ok());
    assert_eq!(world.run(more(1_002)), full);
    // The first ten expire, and a used-up one after an hour at the latest.
    world.run(admit(11, 11)).unwrap();
    world.secs += 60;
    assert!(world.run(more(1_002)).is_ok());
    assert!(world.replica.state.members.invitation(invitation(10)).is_none());
    assert!(world.replica.state.members.invitation(invitation(11)).is_some());
    world.secs += HOUR;
    assert!(world.run(more(1_003)).is_ok());
    assert!(world.replica.state.members.invitation(invitation(11)).is_none());
}
