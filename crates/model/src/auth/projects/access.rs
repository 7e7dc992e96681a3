//! The permissions of scoped roles. Within its project, `ROLE@PROJECT` counts as `ROLE` for [`authorise()`].

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Object, ObjectKind};
use crate::auth::{Acl, AuthPolicy, Caller, Denial, DeniedBecause, Operation, authorise, sufficient_roles};

/// The reason why scoped roles do not suffice. Stored in replies: new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutOfScope {
    /// The caller has none of these roles in the project of the object. Without roles, any would do.
    Role { object: Object<'static>, owner: Option<Arc<str>>, roles: Vec<String> },
    /// The work of a project references something outside it.
    Reference { project: Arc<str>, object: Object<'static>, owner: Option<Arc<str>> },
    /// The caller has none of these roles in any project. `project` is one in which it has another role.
    Nowhere { project: Arc<str>, roles: Vec<String> },
}

/// Refuses an operation on an object, unless a role grants it everywhere or in the project of the object.
pub fn authorise_on(
    policy: &AuthPolicy,
    caller: &Caller,
    operation: Operation,
    acl: Option<&Acl>,
    object: &Object<'_>,
) -> Result<(), Denial> {
    authorise_in(policy, caller, operation, acl, object, policy.projects.owner(object))
}

/// Refuses an operation on an object, unless an unscoped role grants it, or a role scoped to `project` does. Unlike
/// [`authorise_on`], it works for an object whose project does not follow from its name.
pub fn authorise_in(
    policy: &AuthPolicy,
    caller: &Caller,
    operation: Operation,
    acl: Option<&Acl>,
    object: &Object<'_>,
    project: Option<&str>,
) -> Result<(), Denial> {
    let Err(denied) = authorise(policy, caller, operation, acl) else { return Ok(()) };
    if !policy.has_scoped_role(caller) || !operation.can_be_scoped() {
        return Err(denied);
    }
    mutant!("role-counts-in-any-project", return authorise_somewhere(policy, caller, operation));
    let project = project.filter(|project| policy.projects.get(project).is_some());
    if project.is_some_and(|project| is_granted(policy, caller, operation, acl, project)) {
        return Ok(());
    }

    // List the roles that would suffice. An empty list means that any role in the project would.
    let has_open_acl = !policy.strict && acl == Some(&Acl::default());
    let is_open_to_any_role = operation == Operation::ReadRequests || has_open_acl;
    let roles = if is_open_to_any_role { Vec::new() } else { sufficient_roles(policy, operation, acl) };
    let because = OutOfScope::Role { object: object.to_static(), owner: project.map(Arc::from), roles };
    Err(because.deny(caller, operation))
}

/// Refuses an operation that the caller may do in no project. It admits a call whose objects are checked later.
pub fn authorise_somewhere(policy: &AuthPolicy, caller: &Caller, operation: Operation) -> Result<(), Denial> {
    let Err(denied) = authorise(policy, caller, operation, None) else { return Ok(()) };
    let own_projects =
        || caller.roles.iter().filter_map(|role| policy.projects.split(role)).map(|(_, project)| project);
    if own_projects().any(|project| is_granted(policy, caller, operation, None, project)) {
        return Ok(());
    }
    if !operation.can_be_scoped() {
        return Err(denied);
    }

    // Name one of the caller's projects that still exists in the error.
    let existing_project = own_projects().find(|project| policy.projects.get(project).is_some());
    let Some(project) = existing_project else { return Err(denied) };
    let roles = sufficient_roles(policy, operation, None);
    Err(OutOfScope::Nowhere { project: project.into(), roles }.deny(caller, operation))
}

/// Whether the roles that are scoped to this project grant an operation. Strips `@project` from the caller's roles
/// and from the ACL, and applies the rule for unscoped roles.
pub fn is_granted(
    policy: &AuthPolicy,
    caller: &Caller,
    operation: Operation,
    acl: Option<&Acl>,
    project: &str,
) -> bool {
    let without_scope = |role: &str| Some(Arc::<str>::from(role.strip_suffix(project)?.strip_suffix('@')?));
    let roles = caller.roles.iter().filter_map(|role| without_scope(role)).collect();
    let member = Caller { name: Arc::clone(&caller.name), roles };
    // An ACL may name `deploy` or `deploy@shop`.
    let mut acl = acl.cloned();
    for entry in acl.iter_mut().flat_map(|Acl(entries)| entries) {
        if let Some(role) = without_scope(&entry.role) {
            entry.role = role;
        }
    }
    operation.can_be_scoped()
        && policy.projects.get(project).is_some()
        && !member.roles.is_empty()
        && authorise(policy, &member, operation, acl.as_ref()).is_ok()
}

impl OutOfScope {
    pub fn deny(self, caller: &Caller, operation: Operation) -> Denial {
        Denial {
            caller: Arc::clone(&caller.name),
            operation,
            because: DeniedBecause::OutOfScope(self.into()),
        }
    }
}

impl std::error::Error for OutOfScope {}

impl fmt::Display for OutOfScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role { object, owner, roles } => {
                let suffix = owner.as_ref().map(|owner| format!("@{owner}")).unwrap_or_default();
                // A role from an ACL may have the suffix already.
                let scoped =
                    |role: &String| format!("{}{suffix}", role.strip_suffix(&suffix).unwrap_or(role));
                let roles = roles.iter().map(scoped).collect::<Vec<_>>().join(", ");
                match (owner, &*roles) {
                    (None, "") => write!(f, "{object} belongs to no project, so it takes an unscoped role"),
                    (None, _) if object.kind == ObjectKind::Secret => write!(
                        f,
                        "{object} belongs to no project, so it takes one of the unscoped roles {roles}; the secrets of a \
                         project are named PROJECT/NAME"
                    ),
                    (None, _) => {
                        write!(
                            f,
                            "{object} belongs to no project, so it takes one of the unscoped roles {roles}"
                        )
                    }
                    (Some(owner), "") => {
                        write!(
                            f,
                            "{object} belongs to project {owner}, so any use takes a role there, at least reader@{owner}"
                        )
                    }
                    (Some(owner), _) => {
                        write!(f, "{object} belongs to project {owner}, so it takes one of {roles}")
                    }
                }
            }
            Self::Nowhere { project, roles } => {
                let roles: Vec<_> = roles.iter().map(|role| format!("{role}@{project}")).collect();
                write!(f, "in project {project}, it takes one of {}", roles.join(", "))
            }
            Self::Reference { project, object, owner } => {
                write!(f, "project {project} may not use {object}")?;
                match (owner, object.kind) {
                    (Some(owner), ObjectKind::Image) => write!(
                        f,
                        ", which belongs to project {owner}: to run it takes an unscoped role, or capstan project set {project} --sources {owner}"
                    ),
                    (Some(owner), _) => {
                        write!(f, ", which belongs to project {owner}: that takes an unscoped role")
                    }
                    (None, ObjectKind::HostAccess) => {
                        write!(
                            f,
                            ": that takes an unscoped role, or capstan project set {project} --allow-host"
                        )
                    }
                    (None, ObjectKind::HostName) => {
                        write!(
                            f,
                            ": that takes an unscoped role, or capstan project set {project} --add-host HOST"
                        )
                    }
                    (None, ObjectKind::Secret | ObjectKind::SpecFile) => {
                        write!(f, ": that takes an unscoped role, or a name that begins with {project}/")
                    }
                    (None, _) => {
                        write!(f, ": that takes an unscoped role, or the name {project} or {project}-NAME")
                    }
                }
            }
        }
    }
}
