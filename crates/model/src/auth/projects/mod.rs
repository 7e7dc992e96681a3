//! Projects: name prefixes to which a role can be scoped, as in `operator@shop` (ADR 65).
//!
//! [`Projects::owner`] decides to which project an [`Object`] belongs, and [`authorise_on`] whether a caller may
//! act on it. [`Footprint`] has the objects of a command.

mod access;
mod change;
mod footprint;
mod network;
mod object;
#[cfg(test)]
mod tests;
mod warnings;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_base::network_policy::MappedPorts;
use serde::{Deserialize, Serialize};

pub use self::{
    access::{OutOfScope, authorise_in, authorise_on, authorise_somewhere, is_granted},
    change::{ProjectAction, ProjectChange, existing_objects},
    footprint::{Footprint, authorise_command},
    network::NetworkChange,
    object::{Object, ObjectKind},
    warnings::{check_scopes, misspelt_project, name_warnings, role_warnings},
};
use crate::{ingress::PROXY, machine::encoding::added};

/// All projects. It occurs only in an added field, so the names of its fields are stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Projects {
    live: BTreeMap<Arc<str>, Project>,
    /// Those that tokens still name. Their roles stay scoped, and grant nothing.
    /// As ordinary roles they could read all requests.
    removed: BTreeSet<Arc<str>>,
}

/// The permissions of a project, a name prefix to which roles can be scoped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    /// Whether its roles may use [`ObjectKind::HostAccess`].
    pub allow_host: bool,
    /// The host names that it may route, in lower case. `*.example.com` matches subdomains at any depth.
    pub hosts: BTreeSet<Arc<str>>,
    /// The projects whose images it may run, and whose requests its triggers may follow. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub sources: BTreeSet<Arc<str>>,
    /// Whether the right to deploy its stacks includes the removal of their volumes. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub allow_volume_removal: bool,
    /// The ceiling of its containers' outgoing calls, in the short form. This field and the next ones are of version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub egress: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub enforces_diego_fields: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub mapped_ports: MappedPorts,
    /// The ports of the ingress for its TCP routes. No other project has them.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub tcp_ports: BTreeSet<u16>,
}

impl FromIterator<(Arc<str>, Project)> for Projects {
    fn from_iter<I: IntoIterator<Item = (Arc<str>, Project)>>(projects: I) -> Self {
        Self { live: projects.into_iter().collect(), removed: BTreeSet::new() }
    }
}

impl Projects {
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    pub fn get(&self, name: &str) -> Option<&Project> {
        self.live.get(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Project)> {
        self.live.iter()
    }

    /// The role and the project in `ROLE@PROJECT`; `None` for an ordinary role.
    pub fn split<'a>(&self, role: &'a str) -> Option<(&'a str, &'a str)> {
        if self.live.is_empty() && self.removed.is_empty() {
            return None;
        }
        role.rsplit_once('@').filter(|(_, name)| {
            mutant!("removed-project-unscoped", return self.live.contains_key(*name));
            self.live.contains_key(*name) || self.removed.contains(*name)
        })
    }

    /// The project to which an object belongs, whether or not the object exists.
    pub fn owner(&self, object: &Object<'_>) -> Option<&str> {
        if self.is_empty() {
            return None;
        }
        let name = &*object.name;
        match object.kind {
            ObjectKind::Lrp
            | ObjectKind::Task
            | ObjectKind::Domain
            | ObjectKind::Variable
            | ObjectKind::Volume
            | ObjectKind::Network
            | ObjectKind::RequestType
            | ObjectKind::Image
            | ObjectKind::Trigger
            | ObjectKind::Lock
            | ObjectKind::Cache => self.owner_by_prefix(name),
            ObjectKind::Endpoint => self.owner_by_prefix(&name.to_ascii_lowercase()),
            // A secret has the name `PROJECT/NAME`, or `compose/STACK/NAME` if it belongs to a stack.
            ObjectKind::Secret => match name.split_once('/')? {
                ("compose", rest) => rest.split_once('/').and_then(|(stack, _)| self.owner_by_prefix(stack)),
                (directory, _) => self.named(directory),
            },
            ObjectKind::SpecFile => name.split_once('/').and_then(|(directory, _)| self.named(directory)),
            ObjectKind::HostName => self.owner_by_host(&name.to_ascii_lowercase()),
            ObjectKind::Request | ObjectKind::HostAccess => None,
        }
    }

    /// Refuses an object that the work of a project may not reference.
    pub fn check_use(&self, project: &str, object: &Object<'_>) -> Result<(), OutOfScope> {
        let owner = self.owner(object);
        let is_allowed = match object.kind {
            ObjectKind::HostAccess => self.get(project).is_some_and(|project| project.allow_host),
            _ => owner == Some(project),
        };
        if is_allowed {
            return Ok(());
        }
        Err(OutOfScope::Reference {
            project: project.into(),
            object: object.to_static(),
            owner: owner.map(Arc::from),
        })
    }

    /// As [`Self::check_use`], for work that only reads the object. Such work may also use the images of the projects
    /// that `project` lists as its sources.
    pub fn check_read(&self, project: &str, object: &Object<'_>) -> Result<(), OutOfScope> {
        let is_image_of_source = object.kind == ObjectKind::Image
            && self.owner(object).is_some_and(|owner| self.has_source(project, owner));
        if is_image_of_source { Ok(()) } else { self.check_use(project, object) }
    }

    pub fn has_source(&self, project: &str, source: &str) -> bool {
        self.get(project).is_some_and(|project| project.sources.contains(source))
    }

    /// The project that has the right to a port of the ingress.
    pub fn with_tcp_port(&self, port: u16) -> Option<&str> {
        self.iter().find(|(_, project)| project.tcp_ports.contains(&port)).map(|(name, _)| &**name)
    }

    fn named(&self, name: &str) -> Option<&str> {
        self.live.get_key_value(name).map(|(name, _)| &**name)
    }

    /// Returns the project whose name equals `name`, or is its longest prefix before a separator. So `shop` owns the
    /// network `shop_back` and the volume `shop.0.1`. The objects of the ingress proxy belong to no project.
    fn owner_by_prefix(&self, name: &str) -> Option<&str> {
        if name.starts_with(PROXY) {
            return None;
        }
        let prefixes = name.rmatch_indices(['-', '_', '.', '/']).map(|(at, _)| &name[..at]);
        [name].into_iter().chain(prefixes).find_map(|prefix| self.named(prefix))
    }

    /// Returns the project that owns a host name. It tries the exact name first, and then ever shorter wildcards:
    /// `*.b.c` and `*.c` for `a.b.c`.
    fn owner_by_host(&self, host: &str) -> Option<&str> {
        let wildcards = host.match_indices('.').map(|(at, _)| format!("*{}", &host[at..]));
        [host.to_owned()]
            .into_iter()
            .chain(wildcards)
            .find_map(|pattern| self.owner_of_host_pattern(&pattern))
    }

    fn owner_of_host_pattern(&self, pattern: &str) -> Option<&str> {
        self.iter().find(|(_, project)| project.hosts.contains(pattern)).map(|(name, _)| &**name)
    }
}
