//! Checks of the ACL in the spec of a request.

use std::sync::Arc;

use capstan_model::{
    auth::{
        Acl, AuthPolicy, Caller, DeniedBecause, Operation, authorise,
        projects::{ObjectKind, authorise_in},
        sufficient_roles,
    },
    ids::RequestId,
    requests::{
        policy::RequestPolicy,
        spec::Specs,
        steps::{Action, Frame},
    },
};
use capstan_raft_store::handle::{Consistency, View};

use crate::{
    context::{Context, archive},
    http::{
        error::{ApiError, InputError},
        request::RequestHead,
    },
};

/// A request type, and the project for which it was pushed or run.
pub(crate) type TypeInProject<'a> = (&'a str, Option<&'a str>);

/// Checks that the caller may start a request. Returns the ACL, so that apply can check it again. A type
/// without a spec passes here, and is refused when the request is built.
///
/// # Errors
/// A denial.
pub(crate) fn may_start(
    api: &Context,
    head: &RequestHead<'_>,
    specs: &Specs,
    request_type: &str,
) -> Result<Option<Acl>, InputError> {
    let project = specs.sequence(request_type).and_then(|spec| spec.project.as_deref());
    match acl_of(specs, request_type, api.parts.cluster.view().state().auth.policy()) {
        Some(acl) => decide(api, head, Operation::Start, Some(acl), (request_type, project)),
        None => Ok(None),
    }
}

/// Checks that the caller may start the `request` and `compose` steps of a spec file that was sent along with its
/// request, and so has no ACL of its own. If a `request` step names a type that has no spec, returns the name of the
/// first such step and the type.
///
/// # Errors
/// A denial.
pub(crate) fn may_start_children<'a>(
    api: &Context,
    head: &RequestHead<'_>,
    specs: &Specs,
    frame: &'a Frame,
    parent_type: TypeInProject<'_>,
) -> Result<Option<(&'a str, &'a str)>, InputError> {
    let mut unknown = None;
    for step in frame.all_steps() {
        if step.is_compose() {
            // A `compose` step sets the secrets of its project with a server's token, so the caller needs that right.
            decide(api, head, Operation::WriteSecrets, None, parent_type)?;
        }
        if let Action::Request { request_type, .. } = &step.action
            && may_start(api, head, specs, request_type)?.is_none()
        {
            unknown.get_or_insert((&*step.name, &**request_type));
        }
    }
    Ok(unknown)
}

/// Checks that the caller may do `operation` on an existing request. Returns the request's ACL, so that apply can
/// check it again. Returns `None` without a lookup if the caller may change any request.
///
/// # Errors
/// A denial; [`InputError::NoSuchRequest`] where the ACL depends on its type; a failed read.
pub(crate) async fn may_change(
    api: &Context,
    head: &RequestHead<'_>,
    operation: Operation,
    request: RequestId,
) -> Result<Option<Acl>, ApiError> {
    let view = api.parts.cluster.view();
    let policy = view.state().auth.policy();
    if head.by.is_some_and(|by| policy.is_admin(&by.caller)) {
        return Ok(None);
    }
    let specs = api.specs_in_use(view.state()).await?.specs;
    let allows_everyone = !policy.required && !policy.strict && !policy.is_scoped(&head.caller());
    if allows_everyone && specs.sequences().all(|spec| spec.acl.is_empty()) {
        return Ok(None);
    }

    let found = match type_and_policy(view.clone(), request).await? {
        Some(known) => Some(known),
        // This node may not have applied the request yet.
        None => type_and_policy(api.parts.cluster.read(Consistency::Linearizable).await?, request).await?,
    };
    let (request_type, request_policy) =
        found.ok_or_else(|| InputError::NoSuchRequest { id: request.to_string() })?;
    let type_in_project = (&*request_type, request_policy.project.as_deref());
    let ad_hoc_frame = request_policy.frame.as_ref().filter(|frame| frame.is_ad_hoc);
    let acl =
        if ad_hoc_frame.is_some() { Acl::of_ad_hoc(policy) } else { acl_of(&specs, &request_type, policy) };
    let acl = decide(api, head, operation, acl, type_in_project)?;
    // An ad hoc file has no ACL that covers its steps, so the caller needs the rights for them too.
    if operation == Operation::Start
        && let Some(frame) = ad_hoc_frame
    {
        may_start_children(api, head, &specs, frame, type_in_project)?;
    }
    Ok(acl)
}

/// Checks that the caller may do an operation on a request type. Returns `acl`, so that apply can check it
/// again.
pub(crate) fn decide(
    api: &Context,
    head: &RequestHead<'_>,
    operation: Operation,
    acl: Option<Acl>,
    (request_type, project): TypeInProject<'_>,
) -> Result<Option<Acl>, InputError> {
    let view = api.parts.cluster.view();
    let caller = head.caller();
    let policy = view.state().auth.policy();
    let object = ObjectKind::RequestType.named(request_type);
    if policy.has_scoped_role(&caller) {
        authorise_in(policy, &caller, operation, acl.as_ref(), &object, project)?;
    } else {
        check(policy, &caller, operation, acl.as_ref())?;
    }
    Ok(acl)
}

/// As [`authorise`]. A denial by the ACL names the roles that would pass.
pub(crate) fn check(
    policy: &AuthPolicy,
    caller: &Caller,
    operation: Operation,
    acl: Option<&Acl>,
) -> Result<(), InputError> {
    authorise(policy, caller, operation, acl).map_err(|denied| match denied.because {
        DeniedBecause::NoRoleMatches | DeniedBecause::NotGranted => {
            InputError::DeniedByAcl { denied, roles: sufficient_roles(policy, operation, acl) }
        }
        _ => denied.into(),
    })
}

/// The ACL of a type of request; `None` without a spec.
pub(crate) fn acl_of(specs: &Specs, request_type: &str, policy: &AuthPolicy) -> Option<Acl> {
    let spec = specs.sequence(request_type).filter(|spec| spec.is_request);
    spec.map(|spec| Acl::of_request(spec, policy))
}

/// Looks up the type and the policy of a live or finished request. For a live child it returns those of its root,
/// whose rights apply.
async fn type_and_policy(
    view: View,
    request: RequestId,
) -> Result<Option<(Arc<str>, Arc<RequestPolicy>)>, ApiError> {
    let requests = &view.state().requests;
    if let Some(root) = requests.get(&request).and_then(|live| requests.get(&live.root())) {
        return Ok(Some((root.created.request_type.clone(), root.policy.clone())));
    }
    let find = move |view: &View| {
        let policy = capstan_model::requests::archive::policy(view.state(), view, request)?;
        let finished = capstan_model::requests::archive::finished_request(view, request)?;
        Ok(finished.map(|detail| (detail.summary.request_type, policy)))
    };
    Ok(archive::read(view, find).await?)
}
