//! `POST /cluster/v1/runs`: runs a file in the steps format that comes with the request.

use std::sync::Arc;

use bytes::Bytes;
use capstan_formats::spec::{JobTypes, lint_ad_hoc};
use capstan_model::{
    auth::{Acl, AuthPolicy, Caller, Operation},
    requests::{
        build::graph::{BuildError, BuiltRequest},
        spec::{Finding, Specs},
        spec_store::{self, SpecFile},
        steps::{Action, Step},
    },
};
use capstan_raft_store::runtime;
use capstan_types::cluster::RunFile;
use http::StatusCode;
use tokio::time::Instant;

use super::{
    super::specs::{invalid_specs, sorted_files},
    location,
};
use crate::{
    context::{Context, auth, read, specs_in_use::VersionedSpecs},
    http::{
        error::{ApiError, ArchiveError, CreateError, InputError},
        headers, json_body,
        request::RequestHead,
        response::{self, Response},
    },
    ops::{
        requests::create::{self, Rebuilds},
        secrets,
    },
};

/// Marks the types of such requests in lists.
const PREFIX: &str = "run:";

/// Lints the spec files in the body, and starts the request that they define, without storing the specs.
pub(crate) async fn run(api: &Context, head: &RequestHead<'_>, body: Bytes) -> Result<Response, ApiError> {
    create::check_accepts_requests(api).map_err(InputError::from)?;
    let RunFile { spec, files, args } = json_body::read(&body)?;
    let files = sorted_files(files);
    spec_store::check_files(&files)?;
    if files.iter().all(|file| *file.path != spec) {
        return Err(InputError::Body { reason: "spec is not the path of one of the files".to_owned() }.into());
    }

    let project = head
        .project()
        .map(Arc::from)
        .or_else(|| only_project(api.parts.cluster.view().state().auth.policy(), &head.caller()));
    let own_specs = match lint(spec, files, project.clone(), body.clone()).await? {
        Ok(specs) => Arc::new(specs),
        Err(findings) => return Ok(response::json(StatusCode::BAD_REQUEST, &invalid_specs(&findings))),
    };
    let sequence = own_specs.sequences().next().expect("a file without errors defines a request");
    auth::requests::decide(api, head, Operation::WriteLrps, None, (&sequence.name, project.as_deref()))?;
    sequence.check_rights(api.parts.cluster.view().state()).map_err(InputError::from)?;
    secrets::require(api, [sequence].into_iter()).await?;

    let started = Instant::now();
    let args = create::args_of(&args);
    let built = create::build_in_time(
        &api.parts,
        VersionedSpecs { specs: own_specs.clone(), version: None },
        (&sequence.name, &args),
        started,
    );
    let mut built = built.await?;
    built.request_type = format!("{PREFIX}{}", built.request_type).into();
    if let Some(frame) = &mut built.policy.frame {
        Arc::make_mut(frame).is_ad_hoc = true;
    }

    let id = create::generate_request_id(&*api.parts.clock, &*api.parts.entropy);
    // Authorise and propose again if the cluster's specs change before the commit.
    let mut rebuilds = Rebuilds::default();
    loop {
        authorise_children(api, head, &mut built).await?;
        let acl = Acl::of_ad_hoc(api.parts.cluster.view().state().auth.policy());
        let options = auth::options_for(head, headers::idempotency(head, &body)?, acl);
        let committed =
            create::propose(api, head, built.clone().into_command(id, head.caller().name), options).await;
        let committed = committed.map_err(|source| CreateError { source, location: location(id) })?;
        if !rebuilds.should_rebuild(&committed) {
            return super::created(api, committed).await;
        }
    }
}

/// Returns the project if all roles of the caller are scoped to the same one, and `None` otherwise.
fn only_project(policy: &AuthPolicy, caller: &Caller) -> Option<Arc<str>> {
    let mut projects =
        caller.roles.iter().map(|role| policy.projects.split(role).map(|(_, project)| project));
    let project_of_first_role = projects.next()?;
    let first = project_of_first_role?;
    projects.all(|project| project == Some(first)).then(|| first.into())
}

/// Lints the files on another thread, and returns their specs or the findings. The thread holds on to `body`, so that
/// the memory leased for the HTTP request stays reserved until the work ends.
async fn lint(
    spec: String,
    files: Vec<SpecFile>,
    project: Option<Arc<str>>,
    body: Bytes,
) -> Result<Result<Specs, Vec<Finding>>, ApiError> {
    let lint = move || {
        let _leased = body;
        lint_ad_hoc(&spec, files.iter().map(|file| (&file.path, Ok(&file.text))), &JobTypes::default())
            .in_project(project.as_deref())
            .into_specs()
    };
    Ok(runtime::spawn_blocking(lint).await.map_err(ArchiveError::Task)?)
}

/// Checks that the caller may run the `request` and `compose` steps of a request. Records the version of the specs
/// that was used for the check in `built`.
async fn authorise_children(
    api: &Context,
    head: &RequestHead<'_>,
    built: &mut BuiltRequest,
) -> Result<(), ApiError> {
    let needs_rights = |step: &Step| step.is_compose() || matches!(step.action, Action::Request { .. });
    let Some(frame) = built.policy.frame.as_ref().filter(|frame| frame.all_steps().any(needs_rights)) else {
        return Ok(());
    };
    let in_use = api.specs_in_use(read::newest_or_local(&api.parts.cluster).await.state()).await?;
    let parent_type = (&*built.request_type, built.policy.project.as_deref());
    let unknown_child = auth::requests::may_start_children(api, head, &in_use.specs, frame, parent_type)?;
    if let Some((step, request_type)) = unknown_child {
        let reason =
            format!("step {step}: the cluster has no request type {request_type}; push its spec first");
        return Err(InputError::from(BuildError::Invalid(reason)).into());
    }
    built.specs = in_use.version;
    Ok(())
}
