//! The budget of State, which the members report.

use bytes::Bytes;
use capstan_model::{
    ids::Incarnation,
    machine::{
        budget::{Budget, StatePart},
        command::WriteCondition,
    },
    processes::{
        lrp::{
            command::{Desire, LrpCommand, UpdateDesired},
            definition::{MutableFields, Update},
        },
        task::command::{DesireTask, TaskCommand},
        volumes::VolumeCommand,
    },
    requests::{
        command::StopRequest,
        spec_store::{PushSpecs, SpecFile},
    },
};

use super::*;
use crate::common::incarnation;

const MIB: u64 = 1024 * 1024;
const VALUE_BYTES: usize = 64 * 1024;

impl World {
    /// Node 2 has the smallest budget, 1 MiB.
    fn with_budgets() -> Self {
        let mut world = Self::new();
        world.raise(raise(versions::V4));
        for (node, bytes_max) in [(1, 3 * MIB), (2, MIB), (3, 2 * MIB)] {
            world.reply(report(incarnation(node, 1), bytes_max)).unwrap();
        }
        world
    }

    fn reply(&mut self, command: Command) -> Reply {
        self.propose(1, None, command).replies.remove(0).1
    }

    /// Writes 20 large variables in one entry, and returns how many were stored.
    fn fill(&mut self) -> usize {
        let replies = self.propose_all(1, None, (0..20).map(|n| put(&format!("v{n}"), VALUE_BYTES))).replies;
        replies.iter().filter(|(_, reply)| reply.is_ok()).count()
    }
}

fn report(incarnation: Incarnation, bytes_max: u64) -> Command {
    Command::ReportBudget { incarnation, bytes_max }
}

fn put(name: &str, bytes: usize) -> Command {
    Command::PutVariable {
        name: name.parse().unwrap(),
        value: Bytes::from(vec![0; bytes]),
        condition: WriteCondition::Any,
    }
}

fn delete(name: &str) -> Command {
    Command::DeleteVariable { name: name.parse().unwrap(), condition: WriteCondition::Any }
}

fn desire(guid: &str) -> Command {
    let changeable = MutableFields { instances: 2, ..MutableFields::default() };
    let desire = Desire { guid: guid.parse().unwrap(), definition: Arc::default(), changeable, draw: 1 };
    Command::Lrp(LrpCommand::Desire(Arc::new(desire)))
}

fn update(update: Update) -> Command {
    let guid = "web".parse().unwrap();
    Command::Lrp(LrpCommand::Update(Box::new(UpdateDesired { guid, update, draw: 2, if_tag: None })))
}

fn push(text: &str) -> Command {
    let files = vec![SpecFile { path: "a.yaml".into(), text: text.into() }];
    Command::PushSpecs(Arc::new(PushSpecs { files, expected: None, by: "ann".into(), ..Default::default() }))
}

#[test]
fn a_full_state_refuses_growth_and_nothing_else() {
    let mut world = World::with_budgets();
    world.reply(desire("web")).unwrap();
    world.reply(Command::CreateRequest(request())).unwrap();
    assert_eq!(world.fill(), 16, "earlier commands of the entry count");

    let task = DesireTask { guid: "t".parse().unwrap(), definition: Arc::default() };
    let growth = [
        put("new", 1),
        Command::CreateRequest(request_with(2, "{category: job, type: sleep}")),
        Command::Task(TaskCommand::Desire(Arc::new(task))),
        desire("other"),
        update(Update { instances: Some(3), ..Update::default() }),
        update(Update { annotation: Some("longer".into()), ..Update::default() }),
        push("sequences: {}"),
    ];
    for command in growth {
        let refusal = world.reply(command.clone()).unwrap_err().to_string();
        let expected = "the cluster state has reached its budget of 1 MiB (variables 2 MiB): delete variables, or \
                        give node 2 more memory";
        assert_eq!(refusal, expected, "{command:?}");
    }
    let others = [
        put("v0", VALUE_BYTES),
        update(Update { instances: Some(1), ..Update::default() }),
        Command::StopRequest(StopRequest { request: request().id, force: false }),
        Command::Lrp(LrpCommand::Remove { guid: "web".parse().unwrap(), if_tag: None }),
        Command::DrainNode { node: NodeId(3), hold_alerts_secs: None },
        Command::Members(MembersCommand::Invite(invite(1, 1))),
    ];
    for command in others {
        assert!(world.reply(command.clone()).is_ok(), "{command:?}");
        assert!(world.replica.state.usage().total() >= MIB);
    }
    world.reply(delete("v0")).unwrap();
    world.reply(put("new", 1)).unwrap();
}

#[test]
fn a_full_state_takes_no_new_volume() {
    let mut world = World::with_budgets();
    world.add_cell(1);
    let create =
        |name: &str| Command::Volume(VolumeCommand::Create { name: name.parse().unwrap(), node: NodeId(1) });
    world.reply(create("old")).unwrap();
    world.fill();
    assert!(matches!(world.reply(create("new")), Err(Rejection::StateFull(_))));
    assert_eq!(world.reply(create("old")), Ok(CommandOutput::Done));
}

#[test]
fn smaller_specs_make_room_in_a_state_that_old_specs_fill() {
    let mut world = World::with_budgets();
    world.reply(push(&"#".repeat(MIB as usize))).unwrap();
    assert!(matches!(world.reply(put("new", 1)), Err(Rejection::StateFull(_))));

    let files = vec![SpecFile { path: "a.yaml".into(), text: "sequences: {}".into() }];
    let expected = world.replica.state.specs.current_id();
    world
        .reply(Command::PushSpecs(Arc::new(PushSpecs {
            files,
            expected,
            by: "ann".into(),
            ..Default::default()
        })))
        .unwrap();
    world.reply(put("new", 1)).unwrap();
}

#[test]
fn deleting_returns_all_that_was_used() {
    let mut world = World::with_budgets();
    let stored = world.fill();
    assert!(world.replica.state.usage().of(StatePart::Variables) > (stored * VALUE_BYTES) as u64);
    world.propose_all(1, None, (0..stored).map(|n| delete(&format!("v{n}"))));
    assert_eq!(world.replica.state.usage().of(StatePart::Variables), 0);
}

#[test]
fn the_smallest_member_sets_the_budget_until_it_grows_or_is_removed() {
    let budget = |bytes, node| Some(Budget { bytes, node: NodeId(node) });
    assert_eq!(World::new().replica.state.budget(), None);
    let mut world = World::with_budgets();
    world.reply(Command::NodeJoined(joined(2, 2))).unwrap();
    world.reply(report(incarnation(2, 1), 9 * MIB)).unwrap();
    assert_eq!(world.replica.state.budget(), budget(MIB, 2), "a restart keeps it; old reports do not count");
    world.reply(report(incarnation(2, 2), 9 * MIB)).unwrap();
    assert_eq!(world.replica.state.budget(), budget(2 * MIB, 3));

    world.reply(Command::NodeLost { incarnation: incarnation(3, 1), term: 0 }).unwrap();
    assert_eq!(world.replica.state.budget(), budget(2 * MIB, 3), "it may return");
    world.run(remove(3, None)).unwrap();
    assert_eq!(world.replica.state.budget(), budget(3 * MIB, 1));
}
