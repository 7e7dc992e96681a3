//! The objects that LRPs and tasks reference. The patterns name every field, so that a new one needs a decision.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::{Image, short::DEFAULT_DOMAIN};

use super::{Footprint, Object, ObjectKind};
use crate::{
    ingress::declared,
    machine::{state::State, versions},
    processes::{
        compose::command::{StackAction, StackCommand},
        lrp::{
            action::{Action, ActionKind},
            actual::ActualKey,
            command::LrpCommand,
            definition::Definition,
            endpoints,
            guid::ProcessGuid,
            rollout,
            sandbox::Sandbox,
        },
        task::{command::TaskCommand, definition::TaskDefinition},
    },
    secrets::SecretName,
};

/// Returns the LRP or domain that a command changes, with the objects that its new definition and routes reference.
/// `None` if no scoped role permits the command.
pub(super) fn of_lrps<'a>(state: &'a State, command: &'a LrpCommand) -> Option<Footprint<'a>> {
    let mut references = References::new(state);
    let guid = match command {
        LrpCommand::Desire(desire) => {
            references.add_lrp(&desire.guid, &desire.definition);
            references.add_routes(Some(&desire.changeable.routes));
            &desire.guid
        }
        LrpCommand::Apply(apply) => {
            let current_routes = state.lrps.desired(apply.guid.as_str()).map(|lrp| &lrp.changeable.routes);
            references.add_lrp(&apply.guid, &apply.definition);
            references.add_routes(apply.changeable.routes.as_ref().or(current_routes));
            &apply.guid
        }
        LrpCommand::Update(change) => {
            references.add_routes(change.update.routes.as_ref());
            &change.guid
        }
        LrpCommand::Revert { of, to } => {
            // A revert brings back the definition of the target version, and its host names if it is the last good one.
            if let Some(last_rollout) = state.lrps.rollout(of.guid.as_str())
                && let Some(target_version) =
                    to.or_else(|| rollout::earlier(&state.lrps, &of.guid, last_rollout))
                && let Some(program) = state.lrps.program(&of.guid, target_version)
            {
                references.add_lrp(&of.guid, &program.definition);
                if let Some(hosts) = &last_rollout.good_hosts
                    && last_rollout.good == Some(target_version)
                {
                    references.add_route(declared::HOSTS, hosts);
                }
            }
            &of.guid
        }
        LrpCommand::RestartAll(of) | LrpCommand::Promote(of) => &of.guid,
        LrpCommand::Remove { guid, .. } => guid,
        LrpCommand::Kill { key, .. } => &key.guid,
        LrpCommand::UpsertDomain { domain, .. } => {
            return Some(references.into_footprint(ObjectKind::Domain, domain));
        }
        LrpCommand::Rebalance { .. }
        | LrpCommand::AnnounceCell(_)
        | LrpCommand::CellSilent { .. }
        | LrpCommand::CellHeard { .. }
        | LrpCommand::Place(_)
        | LrpCommand::Attach { .. }
        | LrpCommand::Healed { .. }
        | LrpCommand::SetCellNetwork { .. }
        | LrpCommand::Prepared { .. }
        | LrpCommand::Running { .. }
        | LrpCommand::Crashed { .. }
        | LrpCommand::Stopped { .. }
        | LrpCommand::Converge { .. }
        | LrpCommand::CellAway { .. }
        | LrpCommand::AnnounceKept { .. } => return None,
    };
    Some(references.into_footprint(ObjectKind::Lrp, guid.as_str()))
}

/// Returns the task that a command changes, with the objects that a new task references. `None` for the commands of
/// the cluster itself.
pub(super) fn of_tasks<'a>(state: &'a State, command: &'a TaskCommand) -> Option<Footprint<'a>> {
    let mut references = References::new(state);
    let guid = match command {
        TaskCommand::Desire(desire) => {
            references.add_task(&desire.definition);
            &desire.guid
        }
        TaskCommand::Cancel { guid } | TaskCommand::Delete { guid } => guid,
        TaskCommand::Place(_)
        | TaskCommand::Ended { .. }
        | TaskCommand::Resolving { .. }
        | TaskCommand::Resolved { .. }
        | TaskCommand::Converge => return None,
    };
    Some(references.into_footprint(ObjectKind::Task, guid.as_str()))
}

/// The footprint of a stack command. A stored manifest keeps its images, so it needs the same rights as an LRP.
pub(super) fn of_stack<'a>(state: &'a State, command: &'a StackCommand) -> Footprint<'a> {
    let mut references = References::new(state);
    if let StackAction::Upload { manifest, .. } = &command.action {
        references.add_lrp(&manifest.guid, &manifest.definition);
        references.add_routes(manifest.changeable.routes.as_ref());
    }
    references.into_footprint(ObjectKind::Domain, &command.stack)
}

/// The footprint of an exec. It includes all that the instance can reach, which an unscoped caller may have
/// given to it.
pub(super) fn of_exec<'a>(state: &'a State, key: &'a ActualKey) -> Option<Footprint<'a>> {
    let mut references = References::new(state);
    for (_, actual) in state.lrps.group(key)?.records() {
        let definition = state.lrps.program(&key.guid, actual.version)?.definition;
        references.add_contents(&definition.rootfs, &definition.sandbox, definition.secret_refs().names());
    }
    Some(references.into_footprint(ObjectKind::Lrp, key.guid.as_str()))
}

/// Collects the objects and images that LRPs and tasks reference.
pub(super) struct References<'a> {
    state: &'a State,
    pub(super) objects: Vec<Object<'static>>,
    /// The images of registries.
    registry_images: Vec<Image>,
}

impl<'a> References<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        Self { state, objects: Vec::new(), registry_images: Vec::new() }
    }

    fn into_footprint(self, kind: ObjectKind, name: &'a str) -> Footprint<'a> {
        let mut footprint = Footprint::new(self.state, kind.named(name), self.objects);
        for image in &self.registry_images {
            footprint.references.extend(Object::of_image(self.state, footprint.project, image));
        }
        footprint
    }

    fn add(&mut self, kind: ObjectKind, name: &str) {
        self.objects.push(kind.named(name.to_owned()));
    }

    fn add_host_access(&mut self, is_used: bool, what: &str) {
        if is_used {
            self.add(ObjectKind::HostAccess, what);
        }
    }

    /// Adds all that an LRP references, except its routes. The pattern names every field, so that a new one needs a
    /// decision.
    pub(super) fn add_lrp(&mut self, guid: &ProcessGuid, definition: &Definition) {
        #[rustfmt::skip]
        let Definition {
            domain, rootfs, setup, action, monitor, privileged, secrets, secret_files, sandbox, publish,
            env: _, start_timeout_secs: _, disk_mb: _, memory_mb: _, cpu_weight: _, ports: _, log_guid: _,
            log_source: _, metrics_guid: _, egress_rules: _, restart: _, per_cell: _, everywhere: _,
        } = definition;
        self.add(ObjectKind::Endpoint, guid.as_str());
        self.add_contents(rootfs, sandbox, secrets.values().chain(secret_files.values()));
        self.add_work(domain, *privileged, setup.iter().chain([action]).chain(monitor));
        for port in publish {
            self.add(ObjectKind::HostAccess, &format!("the fixed port {}", port.host_side()));
        }
    }

    /// Adds all that a task references. The pattern names every field, so that a new one needs a decision.
    fn add_task(&mut self, definition: &TaskDefinition) {
        #[rustfmt::skip]
        let TaskDefinition {
            domain, rootfs, action, privileged, completion_callback_url, secrets, secret_files, sandbox,
            env: _, disk_mb: _, memory_mb: _, cpu_weight: _, result_file: _, log_guid: _, log_source: _,
            metrics_guid: _, annotation: _, egress_rules: _,
        } = definition;
        self.add_contents(rootfs, sandbox, secrets.values().chain(secret_files.values()));
        self.add_work(domain, *privileged, [action]);
        self.add_host_access(!completion_callback_url.is_empty(), "a callback from a server");
    }

    /// Adds the domain of an LRP or a task, and the host access that it needs if it is privileged or transfers files.
    fn add_work<'b>(
        &mut self,
        domain: &str,
        privileged: bool,
        actions: impl IntoIterator<Item = &'b Action>,
    ) {
        if domain != DEFAULT_DOMAIN {
            self.add(ObjectKind::Domain, domain);
        }
        self.add_host_access(privileged, "the field privileged");
        self.add_host_access(
            actions.into_iter().any(downloads_or_uploads),
            "a download or an upload by the node",
        );
    }

    /// Adds all that a process can reach from inside. Aliases are local to their network, so they need no check.
    fn add_contents<'b>(
        &mut self,
        rootfs: &str,
        sandbox: &Sandbox,
        secrets: impl Iterator<Item = &'b SecretName>,
    ) {
        let Sandbox { volumes, extras, network: _, container: _, files: _, cell: _, selector: _ } = sandbox;
        for name in secrets {
            self.add(ObjectKind::Secret, name.as_str());
        }
        for (name, _) in sandbox.networks() {
            self.add(ObjectKind::Network, name);
        }
        self.objects.extend(volumes.iter().filter_map(|mount| Object::of_mount(&mount.source)));
        match Image::from_rootfs(rootfs) {
            Some(Ok(image)) => self.add_image(image),
            Some(Err(_)) | None => self.add(ObjectKind::HostAccess, "a host process"),
        }
        let Some(extras) = extras else { return };
        for image in extras.images().flat_map(str::parse::<Image>) {
            self.add_image(image);
        }
        self.add_host_access(!extras.devices.is_empty(), "a device");
        self.add_host_access(!extras.sockets.is_empty(), "the network of the machine");
        let calls_host = extras.extra_hosts.values().flatten().any(|address| address == "host-gateway");
        self.add_host_access(calls_host, "the address host-gateway");
    }

    /// Adds a reference to an image. An image in the cluster's store is added by name, without a check that it exists:
    /// a plan may precede its push, and apply refuses a missing image. An image from a registry is kept for a later
    /// lookup by digest.
    fn add_image(&mut self, image: Image) {
        if image.is_stored() {
            self.add(ObjectKind::Image, &image.repository);
        } else {
            self.registry_images.push(image);
        }
    }

    pub(super) fn add_routes(&mut self, routes: Option<&BTreeMap<Arc<str>, Arc<str>>>) {
        for (key, json) in routes.into_iter().flatten() {
            self.add_route(key, json);
        }
    }

    /// Adds the host names or endpoint names that one entry of an LRP's routes declares.
    fn add_route(&mut self, key: &str, json: &str) {
        for route in declared::read_as(key, json, self.state.allows(versions::V6)).into_iter().flatten() {
            self.add(ObjectKind::HostName, &route.site.host);
        }
        if key == endpoints::NAMES {
            for name in endpoints::names_in(json).unwrap_or_default() {
                self.add(ObjectKind::Endpoint, &name);
            }
        }
    }
}

/// Whether an action uses the network of the cell, and the download cache that all its work shares.
fn downloads_or_uploads(action: &Action) -> bool {
    action.has(&|kind| matches!(kind, ActionKind::Download(_) | ActionKind::Upload(_)))
}
