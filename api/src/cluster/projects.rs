//! `/cluster/v1/projects`. Each change responds with the objects and the tokens that it affects.

use capstan_model::{
    auth::{
        AuthCommand, Operation,
        projects::{
            NetworkChange, ObjectKind, Project, ProjectAction, ProjectChange, Projects, authorise_on,
            existing_objects,
        },
    },
    ingress::tcp,
    machine::{command::Command, rejection::Rejection, state::State, versions::V5},
    processes::lrp::network_policy::MappedPorts,
    requests::spec::Specs,
};
use capstan_raft_store::handle::{Consistency, ProposeError};
use capstan_types::cluster::{
    ProjectCreate, ProjectEffect, ProjectEntry, ProjectHandover, ProjectList, ProjectUpdate,
};
use http::StatusCode;

use crate::{
    context::{Context, auth, busy, read},
    http::{
        error::ApiError,
        json_body, query,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops,
};

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let policy = view.state().auth.policy();
    let caller = head.caller();
    let mut list = ProjectList::default();
    for (name, project) in policy.projects.iter() {
        if authorise_on(policy, &caller, Operation::Read, None, &ObjectKind::Domain.named(&**name)).is_ok() {
            let mut entry = ProjectEntry::default();
            entry.name = name.to_string();
            entry.allow_host = project.allow_host;
            entry.hosts = project.hosts.iter().map(ToString::to_string).collect();
            entry.sources = project.sources.iter().map(ToString::to_string).collect();
            entry.allow_volume_removal = project.allow_volume_removal;
            entry.egress.clone_from(&project.egress);
            entry.enforce_diego_fields = project.enforces_diego_fields;
            entry.mapped_ports =
                (project.mapped_ports != MappedPorts::Open).then(|| project.mapped_ports.to_string());
            entry.tcp_ports = project.tcp_ports.iter().copied().collect();
            list.projects.push(entry);
        }
    }
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

pub(crate) async fn create(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let ProjectCreate { name, allow_host, hosts, .. } = json_body::read(body)?;
    change(api, head, body, &name, ProjectAction::Create { allow_host, hosts }).await
}

pub(crate) async fn update(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let update: ProjectUpdate = json_body::read(body)?;
    let network = network_change(&update)?;
    let ProjectUpdate { allow_host, add_hosts, remove_hosts, sources, allow_volume_removal, .. } = update;
    let action =
        ProjectAction::Update { allow_host, add_hosts, remove_hosts, sources, allow_volume_removal, network };
    change(api, head, body, &decode_segment(name)?, action).await
}

/// Extracts the changes to a project's network rules. Returns `None` if there are none, so that the command needs no
/// new cluster version.
fn network_change(update: &ProjectUpdate) -> Result<Option<Box<NetworkChange>>, Rejection> {
    let invalid = |()| Rejection::InvalidAuth {
        what: "mapped_ports".to_owned(),
        reason: format!("write one of {}", MappedPorts::NAMES.join(", ")),
    };
    let change = NetworkChange {
        egress: update.egress.clone(),
        enforces_diego_fields: update.enforce_diego_fields,
        mapped_ports: update.mapped_ports.as_deref().map(str::parse).transpose().map_err(invalid)?,
        tcp_ports: update.tcp_ports.clone(),
    };
    if change == NetworkChange::default() { Ok(None) } else { Ok(Some(change.into())) }
}

pub(crate) async fn remove(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    change(api, head, b"", &decode_segment(name)?, ProjectAction::Remove).await
}

/// Applies an action to a project, and responds with its effect. With `?plan`, only shows the effect.
async fn change(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
    name: &str,
    action: ProjectAction,
) -> Result<Response, ApiError> {
    let is_plan = query::bare_flag(head.query, "plan")?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let version = view.state().version();
    let index = view.index();
    if version < V5 {
        return Err(ProposeError::NotYet { since: V5, version }.into());
    }
    let status =
        if matches!(action, ProjectAction::Create { .. }) { StatusCode::CREATED } else { StatusCode::OK };
    let change = ProjectChange { name: name.into(), action };
    // An invalid change is reported below, by the plan or by the commit.
    if let (ProjectAction::Create { .. }, Ok(after)) = (&change.action, change.of(view.state())) {
        check_specs(&api.specs_in_use(view.state()).await?.specs, &after, name)?;
    }

    let command = Command::Auth(AuthCommand::ChangeProject(Box::new(change.clone())));
    let effect = busy::run_blocking(move || effect(view.state(), &change)).await?;
    if is_plan {
        return Ok(at_index(response::json(StatusCode::OK, &effect?), index));
    }
    let index = api.commit(command, auth::options(head, body)?).await?;
    // A repeat with the same idempotency key has no further effect.
    Ok(at_index(response::json(status, &effect.unwrap_or_default()), index))
}

/// Refuses to create the project `name` if it would own the name of a request type that another project has pushed. The
/// type would stay with that other project, and could not be started. `after` has all projects, with the new one.
fn check_specs(specs: &Specs, after: &Projects, name: &str) -> Result<(), Rejection> {
    for sequence in specs.sequences() {
        let object = ObjectKind::RequestType.named(&*sequence.name);
        if let Some(project) = &sequence.project
            && after.owner(&object) == Some(name)
        {
            let reason =
                format!("it would take the name of {object}; rename that in project {project} first");
            return Err(Rejection::InvalidAuth { what: format!("project {name}"), reason });
        }
    }
    Ok(())
}

/// Computes what a change of a project affects: the objects that change their owner, the tokens and grants with roles
/// in the project, and warnings.
fn effect(state: &State, change: &ProjectChange) -> Result<ProjectEffect, Rejection> {
    let before = &state.auth.policy().projects;
    let after = change.of(state)?;
    let mut effect = ProjectEffect::default();

    for object in existing_objects(state) {
        let from = before.owner(&object);
        let to = after.owner(&object);
        if from != to {
            let mut handover = ProjectHandover::default();
            handover.kind = object.kind.noun().to_owned();
            handover.name = object.name.into_owned();
            handover.from = from.map(str::to_owned);
            handover.to = to.map(str::to_owned);
            effect.objects.push(handover);
        }
    }

    let suffix = format!("@{}", change.name);
    let is_project_role = |role: &str| role.ends_with(&suffix);
    effect.tokens = ops::auth::page(&state.auth, None, usize::MAX).tokens;
    effect.tokens.retain(|token| token.session_of.is_none());
    effect.tokens.retain(|token| token.roles.iter().any(|role| is_project_role(role)));
    for issuer in &state.auth.policy().issuers {
        for grant in issuer.grants.iter().filter(|grant| grant.roles.iter().any(|role| is_project_role(role)))
        {
            let claims = Vec::from_iter(grant.claims.iter().map(|(name, value)| format!("{name}={value}")));
            effect.grants.push(format!("{}: {} ({})", issuer.name, claims.join(","), grant.roles.join(",")));
        }
    }

    if matches!(change.action, ProjectAction::Create { .. }) {
        effect.warnings = capstan_model::auth::projects::name_warnings(state.auth.policy(), &change.name);
    }
    for (guid, port) in tcp::ports_lost_under(state, &after) {
        effect.warnings.push(format!("LRP {guid} loses its route on the TCP port {port}"));
    }
    if matches!(change.action, ProjectAction::Remove)
        && before.get(&change.name).is_some_and(Project::has_network_rules)
    {
        effect
            .warnings
            .push("the network rules of the project end, also for its running containers".to_owned());
    }
    Ok(effect)
}
