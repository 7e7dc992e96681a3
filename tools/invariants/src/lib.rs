//! Invariants of every committed log, for property tests of the model and for the simulator.
//!
//! Each file holds one. An invariant keeps its own counts, from the log alone, and never calls the code that
//! it checks.

mod capacity_is_kept;
pub mod claims;
mod complete_is_kept;
mod crashes_back_off;
mod data_is_passed_on;
mod domains_follow_log_time;
mod ends_are_recorded_once;
mod ends_follow_jobs;
mod epochs_fence;
mod expansions_are_bounded;
mod first_copies;
mod hosts_are_kept;
mod instances_are_spread;
mod kept_work_continues;
mod labels_are_kept;
mod members_are_unique;
mod parents_first;
mod parts_stay_on_hosts;
mod paused_start_nothing;
mod pinned_stay;
mod records_are_unique;
mod records_change_legally;
mod restarts_are_awaited;
mod resumed_after_drain;
mod retries_are_used;
mod sequences_retry;
mod silent_cells;
pub mod steps;
mod stops_are_final;
mod system_lrps_follow_cells;
mod timeouts_are_kept;
mod trimmed_leave_nothing;
mod unavailable_get_nothing;
pub mod verdicts;
mod workers_are_forgotten_by_rule;

use capstan_model::{
    auth::Author,
    ids::{CommandId, NodeId},
    machine::{
        apply::ApplyOutput,
        command::{Command, DecodedCommand, EncodedCommand, Idempotency},
        event::Event,
        reply::Reply,
        rows::RowChange,
        state::State,
    },
    processes::{
        lrp::{
            actual::{ActualKey, ActualRecord},
            cell::{Cell, UsedResources},
            network_policy,
        },
        task,
        volumes::instance,
    },
    requests::event::WorkflowEvent,
};

pub use self::{
    first_copies::FirstCopies,
    labels_are_kept::{has_data_on, may_run},
};

pub trait Invariant: Send {
    /// The rule, as a sentence.
    fn name(&self) -> &'static str;

    /// Takes the next entry. The error describes the violation.
    fn observe(&mut self, committed: &Committed) -> Result<(), String>;
}

/// Every invariant, ready for the first entry of a log.
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<ends_are_recorded_once::EndsAreRecordedOnce>::default(),
        Box::<epochs_fence::EpochsFence>::default(),
        Box::<parents_first::ParentsFirst>::default(),
        Box::<sequences_retry::SequencesRetry>::default(),
        Box::<expansions_are_bounded::ExpansionsAreBounded>::default(),
        Box::<unavailable_get_nothing::UnavailableGetNothing>::default(),
        Box::<parts_stay_on_hosts::PartsStayOnHosts>::default(),
        Box::<retries_are_used::RetriesAreUsed>::default(),
        Box::<resumed_after_drain::ResumedAfterDrain>::default(),
        Box::<ends_follow_jobs::EndsFollowJobs>::default(),
        Box::<data_is_passed_on::DataIsPassedOn>::default(),
        Box::<paused_start_nothing::PausedStartNothing>::default(),
        Box::<timeouts_are_kept::TimeoutsAreKept>::default(),
        Box::<complete_is_kept::CompleteIsKept>::default(),
        Box::<records_are_unique::RecordsAreUnique>::default(),
        Box::<capacity_is_kept::CapacityIsKept>::default(),
        Box::<instances_are_spread::InstancesAreSpread>::default(),
        Box::<records_change_legally::RecordsChangeLegally>::default(),
        Box::<domains_follow_log_time::DomainsFollowLogTime>::default(),
        Box::<crashes_back_off::CrashesBackOff>::default(),
        Box::<silent_cells::SilentCells>::default(),
        Box::<trimmed_leave_nothing::TrimmedLeaveNothing>::default(),
        Box::<members_are_unique::MembersAreUnique>::default(),
        Box::<restarts_are_awaited::RestartsAreAwaited>::default(),
        Box::<labels_are_kept::LabelsAreKept>::default(),
        Box::<system_lrps_follow_cells::SystemLrpsFollowCells>::default(),
        Box::<hosts_are_kept::HostsAreKept>::default(),
        Box::<pinned_stay::PinnedStay>::default(),
        Box::<kept_work_continues::KeptWorkContinues>::default(),
        Box::<stops_are_final::StopsAreFinal>::default(),
        Box::<workers_are_forgotten_by_rule::WorkersAreForgottenByRule>::default(),
    ]
}

/// The entry at one index, and its effects.
pub struct Committed {
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// One item for each command.
    pub sent: Vec<Sent>,
    /// Its commands with their replies. A repeat has the reply of its first copy.
    pub commands: Vec<(Command, Reply)>,
    /// In the order in which they happened.
    pub events: Vec<Event>,
    /// In the order in which they changed.
    pub rows: Vec<RowChange>,
    pub before: State,
    pub after: State,
    /// Whether the brake has kept an auction from the workers since the entry before. The log does not show the
    /// brake, so the simulator sets this.
    pub follows_brake: bool,
}

/// The sender of a command, and the keys that make its repeats harmless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sent {
    pub id: CommandId,
    pub idempotency: Option<Idempotency>,
    /// `None` if the cluster itself proposed it.
    pub author: Option<Author>,
}

impl Committed {
    /// The effects of an entry of these commands, which led from `before` to `after`.
    ///
    /// # Panics
    /// One of its commands cannot be decoded.
    pub fn new(
        term: u64,
        sealed: &[EncodedCommand],
        applied: ApplyOutput,
        before: State,
        after: State,
    ) -> Self {
        let ApplyOutput { replies, events, rows } = applied;
        let mut sent = Vec::new();
        let mut commands = Vec::new();
        for (sealed, (_, reply)) in sealed.iter().zip(replies) {
            let opened = sealed.open().expect("a command in the log can be decoded");
            let DecodedCommand { author, idempotency, command } = opened;
            sent.push(Sent { id: sealed.id, idempotency, author });
            commands.push((command, reply));
        }
        Self { index: after.index(), term, sent, commands, events, rows, before, after, follows_brake: false }
    }

    /// The events of requests, in order.
    pub fn workflow_events(&self) -> impl Iterator<Item = &WorkflowEvent> {
        self.events.iter().filter_map(|event| match event {
            Event::Workflow(event) => Some(event),
            _ => None,
        })
    }
}

/// The resources that instances and tasks take of a cell, counted one by one.
pub fn used(state: &State, cell: &Cell) -> UsedResources {
    let mut used = UsedResources::default();
    for (_, group) in state.lrps.groups() {
        for (_, actual) in group.records() {
            if actual.instance().is_some_and(|instance| instance.cell == cell.incarnation) {
                used.take(actual.needs);
            }
        }
    }
    for task in state.tasks.iter() {
        if task.phase == (task::TaskPhase::Running { cell: cell.incarnation }) {
            used.take(task.definition.needs());
        }
    }
    used
}

/// Whether the labels, pins, egress rules and fixed ports of a waiting record allow a cell. Reads every record.
pub fn satisfies_constraints(state: &State, key: &ActualKey, actual: &ActualRecord, cell: &Cell) -> bool {
    let node = cell.incarnation.node;
    // An index with a home node must go there, whatever the labels say.
    let home = match state.lrps.program(&key.guid, actual.version) {
        Some(program) if !actual.is_pinned() => instance::home(state, key, &program.definition),
        _ => None,
    };
    let is_right_node = match home {
        Some(home) => home == node,
        None => may_run(state, key, actual, node),
    };
    if !is_right_node
        || !labels_are_kept::is_below_per_cell(state, key, actual, cell.incarnation)
        || cannot_enforce(state, key, actual, node)
    {
        return false;
    }

    let Some(bindings) = &actual.bindings else { return true };
    let attached = instance::attached(&state.volumes, key);
    let can_stay_on = |home| {
        state.lrps.cell_on(home).is_some_and(|cell| !cell.evacuating) && may_run(state, key, actual, home)
    };
    let is_held_elsewhere = bindings.has_own_volume
        && attached.is_some_and(|(_, volume)| volume.node != node && can_stay_on(volume.node))
        && !bindings.is_pinned();
    let is_worker_before_v5 =
        state.workers.get(node).is_some_and(|worker| worker.newest < capstan_model::machine::versions::V5);
    let lacks_restart_rules = is_worker_before_v5 && bindings.restarts.is_some();
    if is_held_elsewhere || lacks_restart_rules {
        return false;
    }

    let mut volumes = bindings.volumes.iter().map(|name| state.volumes.get(name.as_str()));
    let has_volumes = volumes.all(|volume| {
        let Some(volume) = volume else { return false };
        key.index == 0 && volume.node == node && !volume.is_removing && !volume.is_held()
    });
    let records = state.lrps.groups().flat_map(|(_, group)| group.records()).map(|(_, actual)| actual);
    let on_node = records.filter(|other| other.instance().is_some_and(|instance| instance.cell.node == node));
    let mut taken_ports = on_node.flat_map(|other| other.fixed_ports());
    let are_ports_free =
        !taken_ports.any(|taken| bindings.ports.iter().any(|port| port.collides_with(taken)));
    has_volumes && are_ports_free && bindings.cell.is_none_or(|pinned| pinned == node)
}

/// Whether the record needs an egress filter or a disk limit that the node cannot provide.
fn cannot_enforce(state: &State, key: &ActualKey, actual: &ActualRecord, node: NodeId) -> bool {
    let Some(program) = state.lrps.program(&key.guid, actual.version) else { return false };
    let lrp = &program.definition;
    let scope = network_policy::scope(state, network_policy::project_of(state, key.guid.as_str()));
    let lacks_filter = network_policy::needs_filter(&scope, &lrp.rootfs, &lrp.sandbox, &lrp.egress_rules)
        && !network_policy::can_filter(state, node);
    let is_worker_before_v7 =
        state.workers.get(node).is_some_and(|worker| worker.newest < capstan_model::machine::versions::V7);
    let lacks_disk_limit = scope.enforces_diego_fields && lrp.disk_mb > 0 && is_worker_before_v7;
    lacks_filter || lacks_disk_limit
}
