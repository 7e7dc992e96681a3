//! The routes that accept scoped roles, and the check of the object in their paths.

use std::fmt;

use capstan_model::{
    auth::{
        Caller, Operation, authorise,
        projects::{ObjectKind, authorise_in},
    },
    blobs::ImageId,
    machine::rejection::Rejection,
    requests::{archive as model, triggers::request_type},
};
use capstan_raft_store::handle::{Consistency, View};

use crate::{
    context::{Context, archive},
    http::{
        error::{ApiError, InputError},
        request::{Params, decode_segment, no_such_request, request_id},
    },
};

/// What a route offers to a role such as `operator@shop`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProjectAccess {
    Denied,
    /// The response names no object of any project.
    Shared,
    /// The handler leaves out the objects of other projects.
    Filtered,
    /// The path begins with an object of this kind, which is checked before the handler runs.
    Path(ObjectKind),
    /// The handler or apply checks the objects, because that takes the body, an ACL or a session.
    Checked,
}

/// The text for `docs/reference/routes.md`.
impl fmt::Display for ProjectAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Denied => "no",
            Self::Shared => "yes",
            Self::Filtered => "filtered",
            Self::Path(_) | Self::Checked => "own project",
        })
    }
}

/// Checks that the caller may do `operation` on the object that the path names, for a route with
/// [`ProjectAccess::Path`].
pub(crate) async fn check_path(
    api: &Context,
    caller: &Caller,
    operation: Operation,
    kind: ObjectKind,
    [first, second]: Params<'_>,
) -> Result<(), ApiError> {
    let first = decode_segment(first)?;
    let name = match kind {
        // These names may span two segments.
        ObjectKind::Secret | ObjectKind::Trigger if !second.is_empty() => {
            format!("{first}/{}", decode_segment(second)?)
        }
        ObjectKind::Image => first.parse::<ImageId>().map_err(Rejection::from)?.name.to_string(),
        ObjectKind::Endpoint => first.to_ascii_lowercase(),
        _ => first.into_owned(),
    };
    let cluster = &api.parts.cluster;
    if check_object(api, &cluster.view(), caller, operation, kind, &name).await.is_ok() {
        return Ok(());
    }
    // This node may not have applied a new request or project yet.
    let newest = cluster.read(Consistency::Linearizable).await?;
    check_object(api, &newest, caller, operation, kind, &name).await
}

/// Refuses an operation on an object, unless a role grants it everywhere or in the project of the object.
pub(crate) async fn check_object(
    api: &Context,
    view: &View,
    caller: &Caller,
    operation: Operation,
    kind: ObjectKind,
    name: &str,
) -> Result<(), ApiError> {
    let policy = view.state().auth.policy();
    let object = kind.named(name);
    if authorise(policy, caller, operation, None).is_ok() {
        return Ok(());
    }
    // Requests and triggers record their project, which may be none. For other objects, the name decides.
    let recorded_project = match kind {
        ObjectKind::Request => {
            let id = request_id(name)?;
            let find = move |view: &View| {
                let project = model::policy(view.state(), view, id)?.project.clone();
                let exists = project.is_some() || model::request(view.state(), view, id)?.is_some();
                Ok(exists.then_some(project))
            };
            let project = archive::read(view.clone(), find).await?.ok_or_else(|| no_such_request(name))?;
            Some(project)
        }
        ObjectKind::Trigger => {
            let specs = api.specs_in_use(view.state()).await?.specs;
            specs.sequence(request_type(name)).map(|spec| spec.project.clone())
        }
        _ => None,
    };
    let project = match &recorded_project {
        Some(project) => project.as_deref(),
        None => policy.projects.owner(&object),
    };
    Ok(authorise_in(policy, caller, operation, None, &object, project).map_err(InputError::from)?)
}
