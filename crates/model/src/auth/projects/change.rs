//! Creates, changes and removes projects. The log stores the command, so a released version must never change.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{NetworkChange, Object, ObjectKind, Project, Projects, network::check_routes, work::References};
use crate::{
    auth::policy::invalid,
    ingress::{PROXY, declared::is_host_name},
    machine::{encoding::added, rejection::Rejection, state::State},
};

const PROJECTS_MAX: usize = 256;
const PROJECT_NAME_BYTES_MAX: usize = 63;
const PROJECT_HOSTS_MAX: usize = 32;

/// The command that creates, changes or removes a project, a name prefix to which roles can be scoped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectChange {
    pub name: Arc<str>,
    pub action: ProjectAction,
}

/// A change to a project. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProjectAction {
    Create {
        allow_host: bool,
        hosts: Vec<String>,
    },
    /// The rest stays, so that concurrent changes all take effect.
    Update {
        allow_host: Option<bool>,
        add_hosts: Vec<String>,
        remove_hosts: Vec<String>,
        /// Replaces [`Project::sources`].
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        sources: Option<Vec<String>>,
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        allow_volume_removal: Option<bool>,
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        network: Option<Box<NetworkChange>>,
    },
    Remove,
}

impl ProjectChange {
    /// Validates the change, and returns all projects as they are after it.
    pub fn of(&self, state: &State) -> Result<Projects, Rejection> {
        let name = Arc::clone(&self.name);
        let mut projects = state.auth.policy().projects.clone();
        check_name(&name)?;

        // The project is taken out of the map, so that the checks below see only the other projects.
        let existing = projects.live.remove(&name);
        match (&self.action, existing) {
            (ProjectAction::Create { .. }, Some(_)) => return Err(Rejection::ProjectExists { name }),
            (ProjectAction::Create { allow_host, hosts }, None) => {
                projects.removed.remove(&name);
                projects.insert(name, Project { allow_host: *allow_host, ..Project::default() }, hosts)?;
            }
            (_, None) => return Err(Rejection::NoSuchProject { name }),
            (
                ProjectAction::Update {
                    allow_host,
                    add_hosts,
                    remove_hosts,
                    sources,
                    allow_volume_removal,
                    network,
                },
                Some(mut project),
            ) => {
                if let Some(sources) = sources {
                    let is_other_project = |source: &String| projects.live.contains_key(&**source);
                    if let Some(unknown) = sources.iter().find(|source| !is_other_project(source)) {
                        return Err(invalid(
                            &format!("source {unknown:.63}"),
                            "name another project of capstan project ls",
                        ));
                    }
                    project.sources = sources.iter().map(|source| source.as_str().into()).collect();
                }
                if let Some(network) = network {
                    network.apply(&mut project, &projects)?;
                }
                project.allow_host = allow_host.unwrap_or(project.allow_host);
                project.allow_volume_removal = allow_volume_removal.unwrap_or(project.allow_volume_removal);
                for host in remove_hosts {
                    if !project.hosts.remove(&*host.to_ascii_lowercase()) {
                        return Err(invalid_host(host, &format!("project {name} does not have it")));
                    }
                }
                projects.insert(name, project, add_hosts)?;
                if network.is_some() {
                    check_routes(state, &projects)?;
                }
            }
            (ProjectAction::Remove, Some(_)) if state.specs.has_files_of(&name) => {
                let reason =
                    format!("it has specs; remove them with capstan spec push --project {name} EMPTY_DIR");
                return Err(invalid(&format!("the removal of project {name}"), &reason));
            }
            (ProjectAction::Remove, Some(_)) => {
                let roles = state.auth.tokens().flat_map(|token| token.roles.iter());
                let named_by_tokens: BTreeSet<&str> =
                    roles.filter_map(|role| role.rsplit_once('@')).map(|(_, project)| project).collect();
                for other in projects.live.values_mut() {
                    other.sources.remove(&name);
                }
                // Removed projects are remembered while tokens name them, so that those roles stay scoped.
                projects.removed.insert(name);
                projects.removed.retain(|name| named_by_tokens.contains(&**name));
            }
        }
        Ok(projects)
    }

    /// Describes the change for the audit log, such as `changed project shop allow_host=true +shop.example.com`.
    pub(in crate::auth) fn describe(&self) -> String {
        let (verb, allow_host, added, removed): (_, _, &[String], &[String]) = match &self.action {
            ProjectAction::Create { allow_host, hosts } => ("created", Some(*allow_host), hosts, &[]),
            ProjectAction::Update { allow_host, add_hosts, remove_hosts, .. } => {
                ("changed", *allow_host, add_hosts, remove_hosts)
            }
            ProjectAction::Remove => ("removed", None, &[], &[]),
        };
        let mut words = vec![format!("{verb} project {}", self.name)];
        words.extend(allow_host.map(|is_allowed| format!("allow_host={is_allowed}")));
        words.extend(added.iter().map(|host| format!("+{host}")));
        words.extend(removed.iter().map(|host| format!("-{host}")));
        if let ProjectAction::Update { sources: Some(sources), .. } = &self.action {
            words.push(format!("sources={}", sources.join(",")));
        }
        if let ProjectAction::Update { allow_volume_removal: Some(is_allowed), .. } = &self.action {
            words.push(format!("allow_volume_removal={is_allowed}"));
        }
        if let ProjectAction::Update { network: Some(network), .. } = &self.action {
            words.extend(network.describe());
        }
        words.join(" ")
    }
}

impl Projects {
    /// Adds `hosts` to a project, and inserts the project. Rejects a host name that is invalid or belongs to another
    /// project, and too many host names or projects.
    fn insert(&mut self, name: Arc<str>, mut project: Project, hosts: &[String]) -> Result<(), Rejection> {
        for host in hosts.iter().map(|host| host.to_ascii_lowercase()) {
            if !is_host_name(host.strip_prefix("*.").unwrap_or(&host)) {
                return Err(invalid_host(&host, "write it as shop.example.com or *.example.com"));
            }
            if let Some(other) = self.owner_of_host_pattern(&host) {
                return Err(invalid_host(&host, &format!("remove it from project {other} first")));
            }
            project.hosts.insert(host.into());
        }
        if project.hosts.len() > PROJECT_HOSTS_MAX {
            return Err(Rejection::too_many("host names of a project", PROJECT_HOSTS_MAX));
        }
        if self.live.len() >= PROJECTS_MAX {
            return Err(Rejection::too_many("projects", PROJECTS_MAX));
        }
        self.live.insert(name, project);
        Ok(())
    }
}

fn check_name(name: &str) -> Result<(), Rejection> {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'));
    let reason = if name.len() > PROJECT_NAME_BYTES_MAX || !name.split('-').all(is_word) {
        format!(
            "use 1 to {PROJECT_NAME_BYTES_MAX} characters of a-z and 0-9, with single hyphens between them"
        )
    } else if matches!(name, "compose" | "ingress") || name.starts_with(PROXY) {
        format!("{name} is reserved, so choose another")
    } else {
        return Ok(());
    };
    Err(invalid("the name of a project", &reason))
}

fn invalid_host(host: &str, reason: &str) -> Rejection {
    invalid(&format!("host name {:.253}", host.escape_debug().to_string()), reason)
}

/// The objects of a cluster that belong to a project by their names.
pub fn existing_objects(state: &State) -> BTreeSet<Object<'_>> {
    let mut all = BTreeSet::new();
    let mut references = References::new(state);
    for lrp in state.lrps.all_desired() {
        all.insert(ObjectKind::Lrp.named(lrp.guid.as_str()));
        references.add_lrp(&lrp.guid, &lrp.definition);
        references.add_routes(Some(&lrp.changeable.routes));
    }
    for object in references.objects {
        // The endpoint with the name of an LRP would only repeat it.
        if object.kind != ObjectKind::Endpoint || state.lrps.desired(&object.name).is_none() {
            all.insert(object);
        }
    }
    all.extend(state.tasks.iter().map(|task| ObjectKind::Task.named(task.guid.as_str())));
    all.extend(state.volumes.iter().map(|(name, _)| ObjectKind::Volume.named(name.as_str())));
    all.extend(state.blobs.images().map(|(id, _)| ObjectKind::Image.named(&*id.name)));
    all.extend(state.secrets.iter().map(|(name, _)| ObjectKind::Secret.named(name.as_str())));
    all.extend(state.variables.iter().map(|(name, _)| ObjectKind::Variable.named(name.as_str())));
    all
}
