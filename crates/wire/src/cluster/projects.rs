//! Projects: name prefixes to which roles can be scoped.

use serde::{Deserialize, Serialize};

use super::TokenEntry;

/// The body of `GET /cluster/v1/projects`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ProjectList {
    /// The projects that the caller may read, by name.
    pub projects: Vec<ProjectEntry>,
}

/// A project: a name prefix to which roles can be scoped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ProjectEntry {
    /// The prefix of the names of its objects.
    pub name: String,
    /// Whether its roles may use host processes, host paths, devices and fixed ports.
    pub allow_host: bool,
    /// The host names that it may route. `*.example.com` matches subdomains at any depth.
    pub hosts: Vec<String>,
    /// The projects whose images it may run, and whose requests its triggers may follow; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<String>,
    /// Whether those who may deploy its stacks may also remove the volumes of these; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_volume_removal: bool,
    /// The only outgoing calls that its containers may make, such as `10.0.0.0/8:5432`; absent if they may make all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Vec<String>>,
    /// Whether Diego's fields are enforced for it, whatever the setting `diego_fields` says; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub enforce_diego_fields: bool,
    /// Whether the mapped ports of other projects are `logged` or `closed` for its containers; absent if they are open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mapped_ports: Option<String>,
    /// The ports of the ingress that its TCP routes may take; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tcp_ports: Vec<u16>,
}

/// The body of `POST /cluster/v1/projects`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(default, deny_unknown_fields)]
pub struct ProjectCreate {
    /// 1 to 63 characters of a-z and 0-9, with single hyphens between them.
    pub name: String,
    /// Whether its roles may use host processes, host paths, devices and fixed ports.
    pub allow_host: bool,
    /// The host names that it may route.
    pub hosts: Vec<String>,
}

/// The body of `PATCH /cluster/v1/projects/{project}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(default, deny_unknown_fields)]
pub struct ProjectUpdate {
    /// Null keeps the value.
    pub allow_host: Option<bool>,
    /// Further host names.
    pub add_hosts: Vec<String>,
    /// Host names that the project has.
    pub remove_hosts: Vec<String>,
    /// Replaces the projects whose images it may run, and whose requests its triggers may follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sources: Option<Vec<String>>,
    /// Whether those who may deploy its stacks may also remove the volumes of these. Null keeps the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_volume_removal: Option<bool>,
    /// Replaces the outgoing calls that its containers may make. `["0.0.0.0/0"]` allows all, and an empty list none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub egress: Option<Vec<String>>,
    /// Whether Diego's fields are enforced for it, whatever the setting `diego_fields` says. Null keeps the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enforce_diego_fields: Option<bool>,
    /// Whether the mapped ports of other projects are `open`, `logged` or `closed` for its containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mapped_ports: Option<String>,
    /// Replaces the ports of the ingress that its TCP routes may take.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp_ports: Option<Vec<u16>>,
}

/// The effect of a change of a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ProjectEffect {
    /// The objects that get another owner.
    pub objects: Vec<ProjectHandover>,
    /// The tokens with a role of the project.
    pub tokens: Vec<TokenEntry>,
    /// The grants of issuers with a role of the project, each as `ISSUER: CLAIMS (ROLES)`; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<String>,
    /// The warnings about the name of a new project; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// An object that gets another owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ProjectHandover {
    /// Such as `LRP` or `secret`.
    pub kind: String,
    /// The name of the object.
    pub name: String,
    /// Its project before the change, if any.
    pub from: Option<String>,
    /// Its project after the change, if any.
    pub to: Option<String>,
}
