//! `depends_on` and `profiles`: which services run, in which order, and which of them are tasks.

use std::collections::{BTreeMap, BTreeSet};

use super::{Converter, Service, StartCondition, unsupported};
use crate::{
    deployed::Marker,
    finding::KeyLocation,
    load::{Node, Value},
};

/// An entry of `depends_on`.
#[derive(Debug, Clone)]
pub(crate) struct Dependency {
    pub(crate) service: String,
    pub(crate) condition: StartCondition,
    /// Whether a new version or run of it restarts the dependant.
    pub(crate) restarts: bool,
    at: KeyLocation,
}

impl Service {
    /// Maps each dependency of the service to the condition that it must reach before the service starts. If a
    /// dependency is listed twice, the stricter condition wins.
    pub(crate) fn conditions(&self) -> BTreeMap<String, StartCondition> {
        let mut conditions = BTreeMap::new();
        for dep in &self.dependencies {
            let strictest = conditions.entry(dep.service.clone()).or_insert(dep.condition);
            *strictest = dep.condition.max(*strictest);
        }
        conditions
    }

    /// The dependencies that must be healthy first.
    pub(crate) fn awaited_healthy(&self) -> impl Iterator<Item = &String> {
        self.dependencies
            .iter()
            .filter(|dep| dep.condition == StartCondition::Healthy)
            .map(|dep| &dep.service)
    }
}

impl Dependency {
    /// Returns the dependencies that a marker has recorded.
    pub(super) fn all_of(marker: &Marker, at: &KeyLocation) -> Vec<Self> {
        let dependency = |(service, condition)| Self {
            restarts: marker.follows.contains(&service),
            service,
            condition,
            at: at.clone(),
        };
        marker.conditions().into_iter().map(dependency).collect()
    }
}

impl Converter<'_> {
    pub(super) fn is_active(&self, service: &Node, active: &[String]) -> bool {
        let profiles =
            service.get("profiles").and_then(|node| self.loader.findings.ok_or_record(node.strings()));
        let profiles = profiles.unwrap_or_default();
        profiles.is_empty() || active.iter().any(|profile| profile == "*" || profiles.contains(profile))
    }

    /// Reads the dependencies of a service from `depends_on`, `links` and `volumes_from`. One that is not among the
    /// `active` services is left out, with an error if it is required, and otherwise a note.
    pub(super) fn dependencies(&self, service: &Node, active: &[&Node]) -> Vec<Dependency> {
        let mut dependencies = Vec::new();
        let mut entries = self.entries_of(service, "depends_on").to_vec();
        let implied = ["links", "volumes_from"].iter().flat_map(|key| self.items_of(service, key));
        self.read_each(implied, |item| {
            let name = item.text()?.split(':').next().unwrap_or_default();
            entries.push(item.with_same_location(name, Value::Null));
            Ok(())
        });

        self.read_each(&entries, |entry| {
            let name = &entry.name;
            let at = &entry.at;
            let mut condition = StartCondition::Started;
            let mut restarts = false;
            let mut is_required = true;
            self.read_fields(entry, |key, field| {
                match (key, field.text()?) {
                    ("condition", "service_started") => {}
                    ("condition", "service_healthy") => condition = StartCondition::Healthy,
                    ("condition", "service_completed_successfully") => condition = StartCondition::Completed,
                    ("condition", _) => {
                        return Err(field
                            .must_be("service_started, service_healthy or service_completed_successfully"));
                    }
                    ("restart", _) => restarts = field.flag()?,
                    ("required", _) => is_required = field.flag()?,
                    _ => return Err(unsupported(field)),
                }
                Ok(())
            })?;

            if active.iter().any(|other| other.name == *name) {
                match condition {
                    StartCondition::Healthy if !is_required => condition = StartCondition::HealthyIfPossible,
                    StartCondition::Completed if !is_required => {
                        self.add(at.note(format!("{name} is an active service, so up stops if it fails")));
                    }
                    _ => {}
                }
                dependencies.push(Dependency { service: name.clone(), condition, restarts, at: at.clone() });
                Ok(())
            } else if !is_required {
                Err(at.note(format!("{name} is not an active service, so nothing waits for it")))
            } else if self.declaration("services", name, entry).is_ok() {
                Err(at.error(
                    format!("{name} is in no active profile"),
                    "add --profile, or set required: false",
                ))
            } else {
                Err(at.error(format!("there is no service {name}"), "name a service of the stack"))
            }
        });
        dependencies
    }

    /// Sorts each service behind its dependencies, in layers: Kahn's algorithm.
    pub(super) fn in_order(&self, mut waiting: Vec<Service>) -> Vec<Service> {
        let mut sorted = Vec::new();
        while !waiting.is_empty() {
            let waiting_names: BTreeSet<String> =
                waiting.iter().map(|service| service.name.clone()).collect();
            let is_ready = |service: &mut Service| {
                service.dependencies.iter().all(|dep| !waiting_names.contains(&dep.service))
            };
            sorted.extend(waiting.extract_if(.., is_ready));
            let is_stuck = waiting.len() == waiting_names.len();
            if is_stuck {
                self.report_cycle(&waiting);
                sorted.append(&mut waiting);
            }
        }
        sorted
    }

    /// Reports one dependency cycle. Each service in `waiting` depends on another one in `waiting`, so following the
    /// dependencies from any of them leads into a cycle.
    fn report_cycle(&self, waiting: &[Service]) {
        let mut walk = Vec::new();
        let mut next = waiting.first();
        while let Some(service) = next {
            walk.push(service.name.as_str());
            let waiting_service =
                |dependency: &Dependency| waiting.iter().find(|other| other.name == dependency.service);
            let Some(dependency) =
                service.dependencies.iter().find(|dependency| waiting_service(dependency).is_some())
            else {
                return;
            };
            if let Some(start) = walk.iter().position(|name| *name == dependency.service) {
                let text = format!(
                    "the services wait for each other: {} → {}",
                    walk[start..].join(" → "),
                    dependency.service
                );
                return self.add(dependency.at.error(text, "remove one of these dependencies"));
            }
            next = waiting_service(dependency);
        }
    }
}
