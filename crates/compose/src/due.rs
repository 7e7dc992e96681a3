//! Decides what happens to each service: `plan` prints the result, and `up` executes it. The [`Marker`] of each
//! LRP lists the tasks that have succeeded for it.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{cluster::SecretEntry, receptor::EnvironmentVariable};
use capstan_model::{ids::hex, machine::sha256};
use serde_json::json;

use crate::{
    convert::{Service, StartCondition},
    deployed::{Marker, TaskVersion},
};

/// A variable of a task whose secrets have changed. It makes a new value of a secret a change of the manifest.
const REVISIONS: &str = "COMPOSE_SECRET_REVISIONS";

/// What the cluster and the command line say about a service that `up` is to handle.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceFacts {
    /// Its deployed marker.
    pub(crate) marker: Marker,
    /// Whether its LRP is new, or gets another manifest.
    pub(crate) changes: bool,
    pub(crate) demand: Demand,
    pub(crate) has_new_volume: bool,
    pub(crate) activity: Activity,
}

/// How the command line selects a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Demand {
    #[default]
    Included,
    Named,
    Recreated,
    /// `run` needs only its dependencies.
    Prepared,
}

/// Whether a deployed service is running.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    #[default]
    Runs,
    /// All instances have exited with 0.
    Exited,
    /// It was stopped, or has failed for good. Applying its manifest starts it.
    Stopped,
}

/// What `up` does with a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceAction {
    Keep,
    /// An LRP gets a new version, or a task runs.
    Renew,
    Start,
    /// With the reason.
    Restart(String),
}

/// What `up` does with each service of a stack.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    pub(crate) actions: BTreeMap<String, ServiceAction>,
    /// The services whose data, or that of a dependency, may be new afterwards. Earlier runs of such a task no
    /// longer count, also if this `up` fails or leaves it out.
    pub(crate) fresh: BTreeSet<String>,
}

/// Decides the action for each service, and writes its new marker into its annotation. `services` must be in dependency
/// order. A service without `facts` gets no action.
pub(crate) fn decide(
    services: &mut [Service],
    facts: &BTreeMap<String, ServiceFacts>,
    secrets: &[SecretEntry],
) -> Decisions {
    let (markers, due) = build_markers(services, facts, secrets);
    let mut actions = BTreeMap::new();
    let mut fresh = BTreeSet::new();
    let has_new_volumes = facts.values().any(|facts| facts.has_new_volume);
    for (service, mut marker) in services.iter_mut().zip(markers) {
        let name = &service.name;
        let dependencies = &service.dependencies;
        let dependency_with_new_data = dependencies.iter().find(|dep| fresh.contains(&dep.service));
        // A task without `depends_on` may use any database.
        let may_use_any_volume = service.is_task && dependencies.is_empty();
        let mut may_have_new_data =
            dependency_with_new_data.is_some() || (may_use_any_volume && has_new_volumes);

        if let Some(own_facts) = facts.get(name)
            && own_facts.demand != Demand::Prepared
        {
            may_have_new_data |= own_facts.has_new_volume;
            let has_action = |name| actions.get(name).is_some_and(|action| *action != ServiceAction::Keep);
            let mut restart_cause = dependencies.iter().find(|dep| dep.restarts && has_action(&dep.service));
            if own_facts.activity == Activity::Exited {
                restart_cause = restart_cause.or(dependency_with_new_data);
            }
            let is_due = may_have_new_data || due.contains(name) || own_facts.demand != Demand::Included;
            let action =
                choose_action(service, own_facts, is_due, restart_cause.map(|dep| &*dep.service), secrets);
            if !service.is_task && action != ServiceAction::Keep {
                may_have_new_data = true;
            }
            actions.insert(name.clone(), action);
        }
        if may_have_new_data {
            fresh.insert(name.clone());
        }
        // A task that this `up` leaves out must run later if its data may be new.
        marker.mark_tasks_due(|task| fresh.contains(task) && !facts.contains_key(task));
        service.manifest.lrp.annotation = service.stored_marker.as_ref().unwrap_or(&marker).annotation();
    }
    Decisions { actions, fresh }
}

/// Chooses what `up` does with one service. `cause` is the dependency after which it must restart, if any.
fn choose_action(
    service: &Service,
    facts: &ServiceFacts,
    is_due: bool,
    cause: Option<&str>,
    secrets: &[SecretEntry],
) -> ServiceAction {
    if service.is_task {
        return if is_due { ServiceAction::Renew } else { ServiceAction::Keep };
    }
    if facts.changes {
        return ServiceAction::Renew;
    }
    if facts.activity == Activity::Stopped {
        return ServiceAction::Start;
    }
    if has_old_secrets(service, secrets) {
        return ServiceAction::Restart("for the new value of a secret".to_owned());
    }
    if let Some(dependency) = cause {
        return ServiceAction::Restart(format!("after {dependency}"));
    }
    if facts.demand == Demand::Recreated {
        return ServiceAction::Restart("on request".to_owned());
    }
    // A classic service that has exited restarts only if it is due: 0.3.0 left it alone, and so must an upgrade.
    let is_classic = service.manifest.extras.is_empty();
    if facts.activity == Activity::Exited && (is_due || !is_classic) {
        return ServiceAction::Restart("after its exit".to_owned());
    }
    ServiceAction::Keep
}

/// Returns the new marker of each service, and the tasks that are due because they have not run for the new state of a
/// dependant.
fn build_markers(
    services: &mut [Service],
    facts: &BTreeMap<String, ServiceFacts>,
    secrets: &[SecretEntry],
) -> (Vec<Marker>, BTreeSet<String>) {
    // What each service adds to the markers of its dependants.
    let mut inherited_from: BTreeMap<String, Marker> = BTreeMap::new();
    let mut markers = Vec::new();
    let mut due = BTreeSet::new();
    for service in services {
        let name = service.name.clone();
        let mut marker = Marker { service: name.clone(), ..Marker::default() };
        for inherited in service.dependencies.iter().filter_map(|dep| inherited_from.get(&dep.service)) {
            marker.depends_on.extend(inherited.depends_on.clone());
            marker.tasks.extend(inherited.tasks.clone());
        }

        // A rollback runs no task, so a service waits for what its tasks have waited for.
        let inherited = service.dependencies.iter().filter_map(|dep| inherited_from.get(&dep.service));
        let healthy = inherited
            .flat_map(|dependency| &dependency.healthy)
            .chain(service.awaited_healthy())
            .cloned()
            .collect();

        let mut for_dependants = Marker { depends_on: [name.clone()].into(), ..Marker::default() };
        if service.is_task {
            // A task that the command names reruns the tasks that it depends on, because only LRPs record those runs.
            if facts.get(&name).is_some_and(|own_facts| own_facts.demand != Demand::Included) {
                due.extend(marker.tasks.keys().cloned());
            }
            service.manifest.lrp.annotation = marker.annotation();
            set_revisions(service, secrets);
            let sha256 = hex(sha256::of(json!(service.task()).to_string()));
            let version = TaskVersion { rootfs: service.manifest.lrp.rootfs.clone(), sha256 };
            marker.tasks.insert(name.clone(), version);
            for_dependants = Marker { healthy, ..marker.clone() };
        } else if let Some(own_facts) = facts.get(&name) {
            // Earlier runs of its tasks count only while the service itself is unchanged.
            let is_unchanged = !own_facts.changes && !has_old_secrets(service, secrets);
            for (task, version) in &mut marker.tasks {
                let last_success = if is_unchanged { own_facts.marker.tasks.get(task) } else { None };
                if !facts.contains_key(task) {
                    // This `up` leaves the task out. Keep its last success, or mark it as due with an empty hash.
                    *version = last_success
                        .cloned()
                        .unwrap_or(TaskVersion { sha256: String::new(), ..version.clone() });
                } else if last_success != Some(version) {
                    due.insert(task.clone());
                }
            }
            marker.healthy = healthy;
            let optional =
                service.dependencies.iter().filter(|dep| dep.condition == StartCondition::HealthyIfPossible);
            marker.healthy_if_possible = optional.map(|dep| dep.service.clone()).collect();
            let followed = service.dependencies.iter().filter(|dep| dep.restarts);
            marker.follows = followed.map(|dep| dep.service.clone()).collect();
            marker.one_network = own_facts.marker.one_network;
        }
        inherited_from.insert(name, for_dependants);
        markers.push(marker);
    }
    (markers, due)
}

/// Whether instances of the service started before one of their secrets got its value.
fn has_old_secrets(service: &Service, secrets: &[SecretEntry]) -> bool {
    secrets.iter().flat_map(|secret| &secret.outdated).any(|old| old.process_guid == service.guid())
}

/// Sets the task's environment variable [`REVISIONS`] to the revisions of its secrets, so that a new secret value
/// changes the task's manifest. Secrets that have never changed are left out.
fn set_revisions(task: &mut Service, secrets: &[SecretEntry]) {
    let lrp = &mut task.manifest.lrp;
    let changed: Vec<String> = secrets
        .iter()
        .filter(|secret| secret.revision > 1 && lrp.secret_files.values().any(|name| *name == secret.name))
        .map(|secret| format!("{}={}", secret.name, secret.revision))
        .collect();
    if !changed.is_empty() {
        lrp.env.retain(|variable| variable.name != REVISIONS);
        lrp.env.push(EnvironmentVariable { name: REVISIONS.to_owned(), value: changed.join(",") });
    }
}
