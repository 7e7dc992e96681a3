//! Roles that do not grant what they seem to. Any name is a valid role, so most of these are not errors.

use std::{slice, sync::Arc};

use crate::{
    auth::{AuthPolicy, Operation, operation::are_only_monitoring_roles, policy::invalid, roles_that_grant},
    machine::rejection::Rejection,
    requests::spec::{did_you_mean, nearest},
};

const READS_ALL: &str = "lets the token read the requests and logs of the whole cluster";

/// Refuses a built-in role that is scoped to an unknown project, such as the typo `operator@shpo`. It would count as an
/// ordinary role, which can read all requests. A cluster without projects accepts any role.
pub fn check_scopes(policy: &AuthPolicy, roles: &[Arc<str>]) -> Result<(), Rejection> {
    let projects = &policy.projects;
    if projects.is_empty() {
        return Ok(());
    }
    let mut scoped = roles.iter().filter_map(|role| role.rsplit_once('@'));
    let Some((name, project)) =
        scoped.find(|(name, project)| is_built_in(name) && projects.get(project).is_none())
    else {
        return Ok(());
    };
    let hint = did_you_mean(project, projects.iter().map(|(name, _)| &**name));
    let reason = format!("the project of {name}@{project} does not exist: see capstan project ls{hint}");
    Err(invalid("the token", &reason))
}

/// Returns the project that the scope of `role` misses by one typo, as in `deploy@shop-stagign`. Such a role counts as
/// an ordinary one, and so has rights in all projects.
pub fn misspelt_project<'a>(policy: &'a AuthPolicy, role: &str) -> Option<&'a str> {
    let (_, given) = role.rsplit_once('@').filter(|(_, given)| policy.projects.get(given).is_none())?;
    let mut names = policy.projects.iter().map(|(name, _)| &**name);
    names.find(|name| strsim::damerau_levenshtein(&given.to_ascii_lowercase(), name) <= 1)
}

/// Warns if the name of a new project is a prefix of another project's name, or the reverse, as with `shop` and
/// `shop-eu`. The longer name then takes objects away from the shorter one.
pub fn name_warnings(policy: &AuthPolicy, new: &str) -> Vec<String> {
    let pairs = policy.projects.iter().flat_map(|(other, _)| [(&**other, new), (new, &**other)]);
    let warning = |(short, long): (&str, &str)| {
        let rest = long.strip_prefix(short)?.strip_prefix(['-', '_'])?;
        Some(format!(
            "the name {short} begins the name {long}, so {short} cannot use names that begin with {rest}; prefer \
             names such as {short}-prod beside {long}"
        ))
    };
    pairs.filter_map(warning).collect()
}

/// Warns about the roles of a token that do not grant what they seem to: a missing project, a misspelt role or scope,
/// a role that cannot be scoped, or an unscoped role beside scoped ones.
pub fn role_warnings(policy: &AuthPolicy, roles: &[Arc<str>]) -> Vec<String> {
    let is_any_scoped = roles.iter().any(|role| policy.projects.split(role).is_some());
    // The first value is set for `NAME@PROJECT`, and the second for a scope with a wrong separator.
    let warning = |role: &Arc<str>| match (role.rsplit_once('@'), misspelt_scope(role)) {
        (Some((_, project)), _) if policy.projects.get(project).is_none() => Some(format!(
            "role {role} is not scoped, because there is no project {project}; such a role {READS_ALL}{}",
            did_you_mean(project, policy.projects.iter().map(|(name, _)| &**name))
        )),
        (Some((name, _)), _) if !is_built_in(name) => nearest(name, built_in())
            .map(|meant| format!("role {role} grants only what an ACL gives it; did you mean {meant}?")),
        (Some((name, _)), _) => Operation::named(name)
            .filter(|operation| !operation.can_be_scoped())
            .map(|_| format!("role {role} does not grant {name}, which concerns the whole cluster")),
        (None, Some((name, project))) => Some(format!(
            "role {role} does not grant {name}, and {READS_ALL}; write a scoped role as {name}@{project}"
        )),
        (None, None) if is_any_scoped && !are_only_monitoring_roles(slice::from_ref(role)) => {
            Some(format!("role {role} is not scoped, so it {READS_ALL}"))
        }
        (None, None) => None,
    };
    roles.iter().filter_map(warning).collect()
}

/// Recognises a scope with the wrong separator, such as `lrps:write:staging` or `staging/operator`. Returns the
/// built-in role and the presumed project.
fn misspelt_scope(role: &str) -> Option<(&str, &str)> {
    if Operation::named(role).is_some() {
        return None;
    }
    let reversed = role.split_once([':', '/']).map(|(project, name)| (name, project));
    let mut readings = role.rsplit_once([':', '/']).into_iter().chain(reversed);
    readings.find(|(name, _)| is_built_in(name))
}

fn built_in<'a>() -> impl Iterator<Item = &'a str> {
    Operation::ALL.into_iter().flat_map(roles_that_grant).map(|role| &**role).chain(["admin"])
}

fn is_built_in(name: &str) -> bool {
    built_in().any(|known| known == name)
}
