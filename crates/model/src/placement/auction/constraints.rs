//! The cells that labels, pins and fixed ports leave to a piece of work. The auction and apply both use these
//! rules.

use std::sync::Arc;

use crate::{
    blobs::image_users,
    cluster::labels::Selector,
    ids::NodeId,
    machine::{rejection::Rejection, state::State, versions},
    processes::{
        lrp::{
            action::Action, actual::ActualKey, bindings::Bindings, definition::Definition,
            egress::EgressRule, guid::ProcessGuid, network_policy, publish::Publish, sandbox::Sandbox,
        },
        task::definition::TaskDefinition,
        volumes::{self, transfer::TransferRefusal},
    },
};

/// The placement constraints of a piece of work: pin, fixed ports, `where` and `per_cell`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Constraints {
    pub pin: Pin,
    pub ports: Vec<Publish>,
    pub selector: Selector,
    pub per_cell: Option<PerCell>,
    /// The version that a worker must know. An older one would ignore fields of the work, or could not pull its image.
    pub since: u32,
    /// Whether it has egress rules, which a cell with slirp4netns cannot enforce.
    pub needs_filter: bool,
    /// Whether the instance is pinned to its own volume, whatever the labels of that machine are.
    pub ignores_labels: bool,
}

/// The limit of an LRP's indexes on one cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PerCell {
    pub(super) guid: ProcessGuid,
    pub(crate) indexes_max: u32,
    /// The node that runs a copy of the index already. That copy does not count.
    pub(super) own: Option<NodeId>,
}

/// Whether a piece of work is pinned to one cell.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Pin {
    #[default]
    Anywhere,
    To(NodeId),
    /// No cell may run the work, for this reason.
    Nowhere(Arc<str>),
}

/// The version that a worker must know for this rootfs and sandbox.
fn since(rootfs: &str, sandbox: &Sandbox) -> u32 {
    let has_stored_image = !image_users::named_by(rootfs, sandbox).is_empty();
    sandbox.since().max(if has_stored_image { versions::V5 } else { versions::FIRST })
}

impl Constraints {
    /// The pin and the fixed ports that follow from the bindings. While one of its volumes is held, the work can run
    /// nowhere.
    pub fn of(state: &State, bindings: Option<&Bindings>) -> Self {
        let Some(bindings) = bindings else { return Self::default() };
        let held_volume = bindings.volumes.iter().find(|name| state.volumes.is_held(name));
        let pinned_node = match held_volume {
            Some(name) => Err(TransferRefusal::Busy.of(name)),
            None => volumes::pin(&state.volumes, bindings),
        };
        let pin = match pinned_node {
            Ok(node) => node.map_or(Pin::Anywhere, Pin::To),
            Err(rejection) => Pin::Nowhere(rejection.message(&state.names_for_stored_messages()).into()),
        };
        Self { pin, ports: bindings.ports.clone(), ..Self::default() }
    }

    /// Returns the constraints on the cell of a task. Their field `since` is the lowest version of a worker that can
    /// run it.
    pub fn of_task(state: &State, guid: &str, definition: &TaskDefinition) -> Self {
        let TaskDefinition { rootfs, sandbox, action, egress_rules, disk_mb, .. } = definition;
        let mut constraints = Self {
            selector: definition.sandbox.selector.clone(),
            since: since(rootfs, sandbox).max(action.since()),
            ..Self::of(state, definition.bindings().as_deref())
        };
        constraints.require_enforcement(state, guid, (rootfs, sandbox), egress_rules, *disk_mb);
        constraints
    }

    /// Rules out the nodes that cannot enforce the egress rules or the disk limit of the work.
    fn require_enforcement(
        &mut self,
        state: &State,
        guid: &str,
        (rootfs, sandbox): (&str, &Sandbox),
        rules: &[EgressRule],
        disk_mb: u32,
    ) {
        mutant!("rules-placed-anywhere", return);
        let scope = network_policy::scope(state, network_policy::project_of(state, guid));
        self.needs_filter = network_policy::needs_filter(&scope, rootfs, sandbox, rules);
        let needs_disk_limit = scope.enforces_diego_fields && disk_mb > 0;
        if self.needs_filter || needs_disk_limit {
            self.since = self.since.max(versions::V7);
        }
    }

    /// The constraints of one index of an LRP. `definition` is that of the index's version.
    pub fn of_instance(state: &State, key: &ActualKey, definition: &Definition) -> Self {
        let mut constraints = Self::of(state, definition.bindings().as_deref());
        // An LRP with volumes may run only index 0. It can still have more indexes: an update that has added some may
        // fail, and return to a version with volumes.
        if key.index > 0 && definition.sandbox.has_volumes() {
            let reason = Rejection::OneInstanceOnly { guid: key.guid.clone() };
            constraints.pin = Pin::Nowhere(reason.to_string().into());
        }
        constraints.selector = definition.selector().clone();
        // The index of a system instance is the id of its node. It follows the selector of the target version.
        if definition.everywhere.is_some()
            && let Some(target) = state.lrps.desired(key.guid.as_str())
        {
            constraints.pin = Pin::To(NodeId(key.index.into()));
            constraints.selector = target.definition.selector().clone();
        }

        let Definition { rootfs, sandbox, egress_rules, disk_mb, .. } = definition;
        constraints.since = definition.actions().map(Action::since).fold(since(rootfs, sandbox), u32::max);
        constraints.require_enforcement(state, key.guid.as_str(), (rootfs, sandbox), egress_rules, *disk_mb);

        if constraints.pin == Pin::Anywhere
            && let Some(home) = volumes::instance::home(state, key, definition)
        {
            constraints.pin = Pin::To(home);
            constraints.ignores_labels = true;
        }
        // Pin the instance to the node with its own volume, even if that node is unreachable or full at the moment.
        // Elsewhere it would start without its data.
        if constraints.pin == Pin::Anywhere
            && !definition.sandbox.kept_paths().is_empty()
            && let Some((_, volume)) = volumes::instance::attached(&state.volumes, key)
            && state.lrps.cell_on(volume.node).is_some_and(|cell| !cell.evacuating)
            && constraints.allows_node(state, volume.node)
        {
            constraints.pin = Pin::To(volume.node);
        }
        if let Some((name, volume)) = volumes::instance::attached(&state.volumes, key)
            && volume.is_held()
        {
            constraints.pin = Pin::Nowhere(TransferRefusal::Busy.of(name).to_string().into());
        }

        constraints.per_cell = definition.per_cell.map(|indexes_max| {
            let group = state.lrps.group(key);
            let copy = group.and_then(|group| group.records().find_map(|(_, actual)| actual.instance()));
            PerCell { guid: key.guid.clone(), indexes_max, own: copy.map(|instance| instance.cell.node) }
        });
        mutant!("per-cell-ignored", constraints.per_cell = None);
        constraints
    }

    /// Whether the pin and the selector allow a node that an auction has chosen.
    pub(crate) fn allows_node(&self, state: &State, node: NodeId) -> bool {
        mutant!("labels-not-rechecked", return self.pin_allows(node) && !self.is_too_new_for(state, node));
        self.pin_allows(node) && !self.is_too_new_for(state, node) && self.has_labels(state, node)
    }

    pub(super) fn has_labels(&self, state: &State, node: NodeId) -> bool {
        self.ignores_labels || state.matches(node, &self.selector)
    }

    /// Whether the binary of a node, or its slirp4netns, rules the work out.
    pub fn is_too_new_for(&self, state: &State, node: NodeId) -> bool {
        let has_old_binary = state.workers.get(node).is_some_and(|worker| worker.newest < self.since);
        has_old_binary || (self.needs_filter && !network_policy::can_filter(state, node))
    }

    /// Whether the pin allows this node.
    pub(super) fn pin_allows(&self, node: NodeId) -> bool {
        match self.pin {
            Pin::Anywhere => true,
            Pin::To(pinned) => pinned == node,
            Pin::Nowhere(_) => false,
        }
    }

    /// Returns a fixed port of the work that collides with one of the ports that are in use on a cell.
    pub(crate) fn taken_port<'a>(&self, on_cell: impl IntoIterator<Item = &'a Publish>) -> Option<Publish> {
        mutant!("port-given-twice", return None);
        if self.ports.is_empty() {
            return None;
        }
        on_cell
            .into_iter()
            .find_map(|taken| self.ports.iter().find(|port| port.collides_with(taken)))
            .copied()
    }
}
