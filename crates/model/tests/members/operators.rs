//! Operators that change members or the certificate authority, and their permissions.

use capstan_model::{
    auth::{
        AuthCommand, Author, CreateToken, Credential, DeniedBecause, PolicyChange,
        audit::{self, AuditFilter},
        token::TokenId,
    },
    cluster::{
        members::{Authority, Invite, MembersCommand, Role},
        workers::WorkersCommand,
    },
    ids::NodeId,
    machine::{command::Command, rejection::Rejection, reply::CommandOutput, versions},
};

use crate::{
    common::memory_rows::MemoryRows,
    members::{
        SECRET, World, admit, authority, invitation, invite, key, raise, remove, set_role,
        workers::{admit_worker, invite_workers, label, remove_worker},
    },
};

#[test]
fn of_two_operators_the_second_sees_the_change_of_the_first() {
    let mut world = World::new();
    for node in [2, 3] {
        world.run(set_role(node, Role::Leaving, None)).unwrap();
    }
    let seen = world.replica.state.members.revision();
    let both = [remove(2, Some(seen)), remove(3, Some(seen))].map(Command::Members);
    let replies: Vec<_> =
        world.propose_all(1, None, both).replies.into_iter().map(|(_, reply)| reply).collect();
    let revision = world.replica.state.members.revision();
    assert_eq!(replies, [Ok(CommandOutput::Done), Err(Rejection::MembersChanged { revision })]);
    assert_eq!(
        world.run(set_role(3, Role::Learner, Some(seen))),
        Err(Rejection::MembersChanged { revision })
    );
    assert_eq!(world.run(set_role(3, Role::Learner, Some(revision))), Ok(CommandOutput::Done));
    assert!(world.replica.state.members.revision() > revision);
}

#[test]
fn of_two_rotations_at_once_the_second_is_refused() {
    let mut world = World::new();
    let rotate = |to: Authority| Command::Members(MembersCommand::ReplaceAuthority(Box::new(to)));
    // Both callers have seen the first authority.
    let other = Authority { certificate: vec![9; 2].into(), hash: key(9), ..authority(2) };
    let replies = world.propose_all(1, None, [authority(2), other].map(rotate)).replies;
    let replies: Vec<_> = replies.into_iter().map(|(_, reply)| reply).collect();
    assert_eq!(replies, [Ok(CommandOutput::Done), Err(Rejection::AuthorityChanged)]);
    assert_eq!(world.replica.state.members.authority().map(|it| &**it), Some(&authority(2)));
    for (next, events) in [(2, 0), (3, 1)] {
        let applied = world.propose(1, None, rotate(authority(next)));
        assert_eq!((&applied.replies[0].1, applied.events.len()), (&Ok(CommandOutput::Done), events));
    }
}

#[test]
fn only_administrators_change_members_and_the_audit_names_them() {
    let mut world = World::new();
    let token = |id| TokenId([id; 8]);
    for (id, role) in [(1, "admin"), (2, "operator")] {
        let create = CreateToken {
            id: token(id),
            caller: role.into(),
            roles: vec![role.into()],
            hash: SECRET,
            created_by: "".into(),
            lifetime_secs: None,
        };
        world.propose(1, None, Command::Auth(AuthCommand::CreateToken(Box::new(create))));
    }
    let require = PolicyChange { required: Some(true), ..PolicyChange::default() };
    world.propose(1, None, Command::Auth(AuthCommand::ChangePolicy(require)));

    let author = |id, name: &str| Author {
        name: name.into(),
        credential: Credential::Token(token(id)),
        acl: None,
        project: None,
    };
    let admin = author(1, "admin");
    let operator = author(2, "operator");
    let changes = [
        MembersCommand::Invite(Invite { replaces: Some(NodeId(3)), ..invite(1, 1) }),
        MembersCommand::Withdraw { id: invitation(1) },
        set_role(3, Role::Leaving, None),
        remove(3, None),
        MembersCommand::ReplaceAuthority(Box::new(authority(2))),
    ];
    for change in &changes {
        let reply = &world.propose(1, Some(&operator), Command::Members(change.clone())).replies[0].1;
        assert!(matches!(reply, Err(Rejection::Denied(_))), "{change:?}: {reply:?}");
        let reply = &world.propose(1, Some(&admin), Command::Members(change.clone())).replies[0].1;
        assert!(reply.is_ok(), "{change:?}: {reply:?}");
    }
    let admitted = &world.propose(1, Some(&admin), Command::Members(admit(1, 11))).replies[0].1;
    let Err(Rejection::Denied(denied)) = admitted else { panic!("{admitted:?}") };
    assert_eq!(denied.because, DeniedBecause::Internal, "only the cluster admits nodes");

    world.raise(raise(versions::V4));
    let mut by = |author: &Author, command| {
        world.propose(1, Some(author), Command::Workers(command)).replies.remove(0).1
    };
    let invite = invite_workers(2, 1, "gpu=a100", true);
    assert!(matches!(by(&operator, invite.clone()), Err(Rejection::Denied(_))));
    by(&admin, invite).unwrap();
    for internal in [admit_worker(2, 21, "a"), WorkersCommand::Forget] {
        assert!(matches!(by(&admin, internal), Err(Rejection::Denied(_))));
    }
    world.work(admit_worker(2, 21, "a")).unwrap();
    for change in [label(4, "rack=r7 gpu-"), remove_worker(4, false), remove_worker(4, true)] {
        let reply = &world.propose(1, Some(&operator), Command::Workers(change.clone())).replies[0].1;
        assert!(matches!(reply, Err(Rejection::Denied(_))), "{change:?}: {reply:?}");
        world.propose(1, Some(&admin), Command::Workers(change)).replies.remove(0).1.unwrap();
    }

    let page = audit::page(&MemoryRows(&world.replica.rows), &AuditFilter::default(), 100).unwrap();
    let records: Vec<_> = page.records.iter().rev().map(|record| &*record.what).collect();
    let authority = format!("replaced the certificate authority by sha256:{}", "02".repeat(32));
    let expected = [
        "made join token 0000000000000001 to replace node 3",
        "withdrew join token 0000000000000001",
        "asked node 3 to leave",
        "removed node 3",
        &authority,
        "made join token 0000000000000002 for reserved workers gpu=a100",
        "labelled node 4: gpu- rack=r7",
        "asked node 4 to leave",
        "revoked the key of node 4",
    ];
    assert_eq!(records, expected);
    assert!(page.records.iter().all(|record| record.with_names.is_none()));

    world.raise(raise(versions::V5));
    let node = world.add_worker("db-7", "", false);
    world.propose(1, Some(&admin), Command::DrainNode { node: NodeId(node), hold_alerts_secs: None });
    let page = audit::page(&MemoryRows(&world.replica.rows), &AuditFilter::default(), 1).unwrap();
    assert_eq!(&*page.records[0].what, "drained node 5");
    assert_eq!(page.records[0].with_names.as_deref(), Some("drained node db-7"));
    let (_, row) = world.replica.rows.iter().rfind(|(key, _)| key[0] == 0xa8).unwrap();
    crate::golden_common::compare("audit_v5.txt", &format!("row = {}\n", crate::golden_common::hex(row)));
    assert_eq!(world.replica.state.members.authority().map(|it| &**it), Some(&self::authority(2)));
}
