//! Roles that do not grant what they seem to. Any name is a valid role, so these are no errors.

use std::{slice, sync::Arc};

use crate::auth::{AuthPolicy, Operation, operation::only_monitor, roles_that_grant};

const READS_ALL: &str = "lets the token read the requests and logs of the whole cluster";

/// The warnings about the roles of one token.
pub fn role_warnings(policy: &AuthPolicy, roles: &[Arc<str>]) -> Vec<String> {
    let is_any_scoped = roles.iter().any(|role| policy.projects.split(role).is_some());
    let warning = |role: &Arc<str>| match (role.rsplit_once('@'), misspelt_scope(role)) {
        (Some((_, project)), _) if policy.projects.get(project).is_none() => Some(format!(
            "role {role} is not scoped, because there is no project {project}; such a role {READS_ALL}"
        )),
        (Some((name, _)), _) => Operation::named(name)
            .filter(|operation| !operation.can_be_scoped() || *operation == Operation::Administer)
            .map(|_| format!("role {role} does not grant {name}, which concerns the whole cluster")),
        (None, Some((name, project))) => Some(format!(
            "role {role} does not grant {name}, and {READS_ALL}; write a scoped role as {name}@{project}"
        )),
        (None, None) => (is_any_scoped && !only_monitor(slice::from_ref(role)))
            .then(|| format!("role {role} is not scoped, so it {READS_ALL}")),
    };
    roles.iter().filter_map(warning).collect()
}

/// The built-in role and the other word in `lrps:write:staging` or `staging/operator`.
fn misspelt_scope(role: &str) -> Option<(&str, &str)> {
    let is_built_in = |name: &str| {
        name == "admin" || Operation::ALL.into_iter().flat_map(roles_that_grant).any(|known| *known == name)
    };
    let reversed = role.split_once([':', '/']).map(|(project, name)| (name, project));
    let mut readings = role.rsplit_once([':', '/']).into_iter().chain(reversed);
    readings.find(|(name, _)| is_built_in(name) && Operation::named(role).is_none())
}
