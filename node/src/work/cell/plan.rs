//! Compares the assignment with the instances and tasks on this cell, and lists the steps that remove the difference.
//! A pure function.

use std::collections::{BTreeMap, BTreeSet};

use capstan_api::ports::UnitName;
use capstan_model::{
    ids::Incarnation,
    mutant,
    placement::assignment::{Assignment, DesiredState, IncarnationStatus},
    processes::lrp::{
        actual::{ActualKey, InstanceKey},
        guid::Guid,
    },
    time::Timestamp,
};
use tracing::{Span, error_span};

/// An instance, or one run of a task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unit {
    Instance {
        key: ActualKey,
        instance: InstanceKey,
    },
    /// If a task is deleted and created again, the new one is another unit.
    Task {
        guid: Guid,
        created_at: Timestamp,
    },
}

impl Unit {
    pub(crate) fn name(&self) -> UnitName {
        match self {
            Self::Instance { key, .. } => UnitName::Instance { guid: key.guid.to_string(), index: key.index },
            Self::Task { guid, .. } => UnitName::Task { guid: guid.to_string() },
        }
    }

    /// Returns the tracing span that identifies this instance or task in log lines.
    pub(crate) fn span(&self) -> Span {
        match self {
            Self::Instance { key, .. } => {
                error_span!(parent: None, "instance", lrp = %key.guid, index = key.index)
            }
            Self::Task { guid, .. } => error_span!(parent: None, "task", %guid),
        }
    }
}

/// An action that brings the instances and tasks on this machine in line with its assignment. It is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CellAction {
    Announce,
    Start(Unit),
    /// The guardian has kept the unit while the node restarted.
    Continue(Unit),
    Stop(Unit),
    /// The cluster lists the unit on this cell, but the cell does not have it; or the guardian has kept it, and it
    /// has to stop. The cell does not continue such a unit first: another LRP with the same guid may have
    /// replaced its LRP.
    Disown(Unit),
    /// The guardian has kept the unit of this guid, but the cluster has replaced it.
    EndKept(u128),
}

/// The stage of a unit on this cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnitStage {
    /// It starts or runs, or its end is being reported.
    Active,
    /// The cell has asked it to stop.
    Stopping,
}

/// A unit that the cluster gives to this cell.
struct AssignedUnit {
    desired: DesiredState,
    /// The name of its processes for the guardian.
    guid: u128,
}

/// Lists the actions that bring the units `held` on this cell in line with the assignment. `kept` has the guids of the
/// units that the guardian has kept and that do not run here yet.
pub(crate) fn plan(
    assignment: &Assignment,
    me: Incarnation,
    held: &BTreeMap<Unit, UnitStage>,
    kept: &BTreeSet<u128>,
) -> Vec<CellAction> {
    let assigned = assigned_units(assignment, me);
    let announce = needs_announcement(assignment.status).then_some(CellAction::Announce);

    let mut changes: Vec<CellAction> = assigned
        .iter()
        .filter_map(|(unit, AssignedUnit { desired, guid })| match (desired, held.get(unit)) {
            (DesiredState::Run | DesiredState::Keep, None) if kept.contains(guid) => {
                Some(CellAction::Continue(unit.clone()))
            }
            (DesiredState::Run, None) => Some(CellAction::Start(unit.clone())),
            (DesiredState::Keep | DesiredState::End, None) => Some(CellAction::Disown(unit.clone())),
            (DesiredState::End, Some(UnitStage::Active)) => Some(CellAction::Stop(unit.clone())),
            (DesiredState::Run | DesiredState::Keep, Some(_))
            | (DesiredState::End, Some(UnitStage::Stopping)) => None,
        })
        .collect();
    mutant!("cell-stop-not-passed-on", changes.retain(|step| !matches!(step, CellAction::Stop(_))));

    let unassigned =
        held.iter().filter(|(unit, stage)| **stage == UnitStage::Active && !assigned.contains_key(unit));
    let mut stops: Vec<CellAction> = unassigned.map(|(unit, _)| CellAction::Stop(unit.clone())).collect();
    mutant!("unwanted-work-kept", stops.clear());

    let replaced = replaced(assignment.status, kept, &assigned).map(CellAction::EndKept);
    announce.into_iter().chain(changes).chain(stops).chain(replaced).collect()
}

/// Returns the instances and tasks that the guardian has kept across a restart, but that are no longer assigned to
/// this cell. Returns none until the cluster has registered the cell.
fn replaced(
    status: IncarnationStatus,
    kept: &BTreeSet<u128>,
    assigned: &BTreeMap<Unit, AssignedUnit>,
) -> impl Iterator<Item = u128> {
    let assigned: BTreeSet<u128> = assigned.values().map(|assigned| assigned.guid).collect();
    kept.iter().copied().filter(move |guid| status.is_cell && !assigned.contains(guid))
}

/// Whether this incarnation of the node was admitted, but has announced no cell. A cell that is away has left
/// its work to the next incarnation, and never returns.
fn needs_announcement(status: IncarnationStatus) -> bool {
    status.is_admitted && !status.is_cell && !status.is_away
}

fn assigned_units(assignment: &Assignment, me: Incarnation) -> BTreeMap<Unit, AssignedUnit> {
    let instances = assignment.instances.iter().map(|(&guid, assigned)| {
        let instance = InstanceKey { instance_guid: guid, cell: me };
        (
            Unit::Instance { key: assigned.key.clone(), instance },
            AssignedUnit { desired: assigned.desired, guid },
        )
    });
    let tasks = assignment.tasks.values().map(|task| {
        let unit = Unit::Task { guid: task.guid.clone(), created_at: task.created_at };
        (unit, AssignedUnit { desired: DesiredState::Run, guid: task.instance_guid() })
    });
    instances.chain(tasks).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        cluster::{members::Raise, settings::PlainHttp},
        ids::{ClusterId, CommandId, DiskId, NodeId},
        machine::{
            apply::apply,
            command::{Act, Command, EncodedCommand, Entry, NodeJoined},
            state::State,
            versions,
        },
        processes::{
            lrp::{
                actual::NetInfo,
                cell::{Announcement, Capacity},
                command::{AuctionResults, Desire, LrpCommand, Placement},
                definition::MutableFields,
            },
            task::command::{DesireTask, PlaceTasks, TaskCommand, TaskPlacement},
        },
    };

    use super::*;

    const ME: Incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 7 };
    const INSTANCE: InstanceKey = InstanceKey { instance_guid: 5, cell: ME };

    /// A state that commands have built.
    struct World(State);

    impl World {
        /// With one admitted node.
        fn new() -> Self {
            let mut world = Self(State::default());
            world.join(ME);
            world
        }

        fn join(&mut self, incarnation: Incarnation) {
            self.commit(Command::NodeJoined(NodeJoined {
                incarnation,
                disk: DiskId(1),
                peer_address: "p".into(),
                http_address: "h".into(),
                slots: 1,
                job_types: vec![],
            }));
        }

        fn raise_to(&mut self, to: u32) {
            self.commit(Command::FoundCluster { cluster: ClusterId(1) });
            let raise = Raise { to, keys: vec![], authority: None, plain_http: PlainHttp::Loopback };
            let index = self.0.index() + 1;
            let entry = Entry::V2 { time: Timestamp(index), act: Act::Raise(Box::new(raise)) };
            apply(&mut self.0, index, &entry);
        }

        /// The same with a cell that has one index of an LRP, and a task.
        fn with_work() -> Self {
            let mut world = Self::new();
            world.lrp(LrpCommand::AnnounceCell(announcement(ME)));
            world.lrp(LrpCommand::Desire(Arc::new(Desire {
                guid: guid("lrp"),
                definition: Default::default(),
                changeable: MutableFields { instances: 1, ..MutableFields::default() },
                draw: 1,
            })));
            let group = world.0.lrps.group(&key()).unwrap();
            let tag = group.instance.as_ref().unwrap().tag;
            let placements = vec![Placement { key: key(), tag, instance: INSTANCE }];
            world.lrp(LrpCommand::Place(Box::new(AuctionResults { placements, failures: vec![] })));
            let desire = DesireTask { guid: guid("task"), definition: Default::default() };
            world.commit(Command::Task(TaskCommand::Desire(Arc::new(desire))));
            let updated_at = world.0.tasks.get("task").unwrap().updated_at;
            let placements = vec![TaskPlacement { guid: guid("task"), updated_at, cell: ME }];
            let place = PlaceTasks { placements, failures: vec![] };
            world.commit(Command::Task(TaskCommand::Place(Box::new(place))));
            world
        }

        fn lrp(&mut self, command: LrpCommand) {
            self.commit(Command::Lrp(command));
        }

        fn commit(&mut self, command: Command) {
            let index = self.0.index() + 1;
            let id = CommandId { incarnation: ME, seq: index };
            let commands = vec![EncodedCommand::new(id, None, command).unwrap()];
            let entry = Entry::V1 { time: Timestamp(index), settled: vec![], commands };
            let applied = apply(&mut self.0, index, &entry);
            assert!(applied.replies.iter().all(|(_, reply)| reply.is_ok()), "{:?}", applied.replies);
        }

        fn plan(&self, held: impl IntoIterator<Item = (Unit, UnitStage)>) -> Vec<CellAction> {
            self.plan_with([], held)
        }

        /// The plan if the guardian has kept the units with these guids.
        fn plan_with<const N: usize>(
            &self,
            kept: [u128; N],
            held: impl IntoIterator<Item = (Unit, UnitStage)>,
        ) -> Vec<CellAction> {
            plan(&Assignment::of(&self.0, ME), ME, &held.into_iter().collect(), &kept.into())
        }

        fn task(&self) -> Unit {
            Unit::Task { guid: guid("task"), created_at: self.0.tasks.get("task").unwrap().created_at }
        }
    }

    fn guid(text: &str) -> Guid {
        text.parse().unwrap()
    }

    fn announcement(incarnation: Incarnation) -> Box<Announcement> {
        Box::new(Announcement {
            incarnation,
            zone: "z".into(),
            capacity: Capacity { memory_mb: 1, disk_mb: 1, containers: 9 },
            rootfs: Default::default(),
            isolation: Default::default(),
            network: None,
        })
    }

    fn key() -> ActualKey {
        ActualKey::new(&guid("lrp"), 0)
    }

    fn instance() -> Unit {
        Unit::Instance { key: key(), instance: INSTANCE }
    }

    #[test]
    fn a_cell_announces_itself_once_its_node_is_admitted() {
        assert_eq!(plan(&Assignment::default(), ME, &BTreeMap::new(), &BTreeSet::new()), []);
        assert_eq!(World::new().plan([]), [CellAction::Announce]);
        let next_incarnation = Incarnation { boot: 2, ..ME };
        let assignment = Assignment::of(&World::new().0, next_incarnation);
        assert_eq!(
            plan(&assignment, next_incarnation, &BTreeMap::new(), &BTreeSet::new()),
            [],
            "not before the incarnation is admitted"
        );
    }

    #[test]
    fn a_cell_starts_its_work_once() {
        let world = World::with_work();
        let task = world.task();
        assert_eq!(world.plan([]), [CellAction::Start(instance()), CellAction::Start(task.clone())]);
        assert_eq!(world.plan([(instance(), UnitStage::Active), (task, UnitStage::Active)]), []);
    }

    #[test]
    fn a_cell_stops_other_work_once() {
        let world = World::new();
        assert_eq!(
            world.plan([(instance(), UnitStage::Active)]),
            [CellAction::Announce, CellAction::Stop(instance())]
        );
        assert_eq!(world.plan([(instance(), UnitStage::Stopping)]), [CellAction::Announce]);
        let mut world = World::with_work();
        let task = world.task();
        world.commit(Command::Task(TaskCommand::Cancel { guid: guid("task") }));
        let held = [(instance(), UnitStage::Active), (task.clone(), UnitStage::Active)];
        assert_eq!(world.plan(held), [CellAction::Stop(task)]);
    }

    #[test]
    fn an_instance_that_is_to_end_is_stopped_or_was_never_here() {
        let mut world = World::with_work();
        let task = (world.task(), UnitStage::Active);
        world.lrp(LrpCommand::Kill { key: key(), draw: 2 });
        assert_eq!(
            world.plan([task.clone(), (instance(), UnitStage::Active)]),
            [CellAction::Stop(instance())]
        );
        assert_eq!(world.plan([task.clone(), (instance(), UnitStage::Stopping)]), []);
        assert_eq!(world.plan([task]), [CellAction::Disown(instance())], "it was stopped before its start");
    }

    #[test]
    fn an_instance_that_runs_is_never_started_again() {
        let mut world = World::with_work();
        let task = (world.task(), UnitStage::Active);
        let net = Arc::new(NetInfo { address: "a".into(), ..NetInfo::default() });
        world.lrp(LrpCommand::Running { key: key(), instance: INSTANCE, net });
        assert_eq!(world.plan([task.clone(), (instance(), UnitStage::Active)]), []);
        assert_eq!(world.plan([task]), [CellAction::Disown(instance())]);
    }

    #[test]
    fn an_idle_instance_keeps_its_record_until_it_has_to_stop() {
        let mut world = World::with_work();
        let task = (world.task(), UnitStage::Active);
        world.raise_to(versions::V4);
        let net = Arc::new(NetInfo { is_idle: true, ..NetInfo::default() });
        world.lrp(LrpCommand::Running { key: key(), instance: INSTANCE, net });
        assert_eq!(world.plan([task.clone()]), []);
        world.lrp(LrpCommand::Kill { key: key(), draw: 2 });
        assert_eq!(world.plan([task]), [CellAction::Disown(instance())]);
    }

    #[test]
    fn a_kept_unit_continues_unless_it_has_to_stop() {
        const KEPT: [u128; 1] = [INSTANCE.instance_guid];
        let mut world = World::with_work();
        let task = world.task();
        let task_guid = world.0.tasks.get("task").unwrap().instance_guid();
        let both = [KEPT[0], task_guid];
        assert_eq!(
            world.plan_with(both, []),
            [CellAction::Continue(instance()), CellAction::Continue(task.clone())]
        );
        assert_eq!(
            world.plan_with([task_guid], []),
            [CellAction::Start(instance()), CellAction::Continue(task.clone())]
        );
        let held = [(instance(), UnitStage::Active), (task.clone(), UnitStage::Active)];
        assert_eq!(world.plan(held), [], "both run here now");

        let task = (task, UnitStage::Active);
        let net = Arc::new(NetInfo { address: "a".into(), ..NetInfo::default() });
        world.lrp(LrpCommand::Running { key: key(), instance: INSTANCE, net });
        assert_eq!(world.plan_with(KEPT, [task.clone()]), [CellAction::Continue(instance())]);

        world.lrp(LrpCommand::Kill { key: key(), draw: 2 });
        assert_eq!(world.plan_with(KEPT, [task.clone()]), [CellAction::Disown(instance())]);
        assert_eq!(world.plan([task, (instance(), UnitStage::Active)]), [CellAction::Stop(instance())]);
    }

    #[test]
    fn a_node_leaves_its_units_to_its_next_incarnation() {
        let mut world = World::with_work();
        let held = [(instance(), UnitStage::Active), (world.task(), UnitStage::Active)];
        world.raise_to(versions::UPDATES);
        world.lrp(LrpCommand::CellAway { incarnation: ME });
        assert_eq!(world.plan(held), [], "it neither ends them nor announces itself again");

        let next = Incarnation { boot: 2, ..ME };
        world.join(next);
        let kept = [INSTANCE.instance_guid, 7];
        let plan =
            |world: &World| plan(&Assignment::of(&world.0, next), next, &BTreeMap::new(), &kept.into());
        assert_eq!(plan(&world), [CellAction::Announce]);
        let announcement = announcement(next);
        world.lrp(LrpCommand::AnnounceKept { announcement, kept: kept.to_vec() });
        let adopted = Unit::Instance { key: key(), instance: InstanceKey { cell: next, ..INSTANCE } };
        assert_eq!(plan(&world), [CellAction::Continue(adopted), CellAction::EndKept(7)]);
    }

    #[test]
    fn a_kept_unit_that_was_replaced_ends_once_the_cluster_knows_the_cell() {
        let held = [];
        assert_eq!(
            World::new().plan_with([7], held),
            [CellAction::Announce],
            "the cluster may still give it back"
        );
        let world = World::with_work();
        let held = [(instance(), UnitStage::Active), (world.task(), UnitStage::Active)];
        assert_eq!(world.plan_with([7, 8], held), [CellAction::EndKept(7), CellAction::EndKept(8)]);
    }
}
