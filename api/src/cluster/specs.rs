//! `/cluster/v1/specs`: the versions of the cluster's request specs. A call sees and replaces only the files of the
//! project to which it is narrowed, or else those outside of projects.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_formats::spec::{JobTypes, lint};
use capstan_model::{
    auth::{
        Operation,
        projects::{ObjectKind, authorise_in},
    },
    machine::{command::Command, rejection::Rejection, reply::CommandOutput, state::State, versions::V4},
    requests::{
        spec::{Finding, Specs},
        spec_store::{PushSpecs, RevertSpecs, SpecFile, SpecsId},
        triggers::TRIGGERS_MAX,
    },
};
use capstan_raft_store::{
    handle::{CommittedReply, ProposeOptions, View},
    runtime,
};
use capstan_types::cluster::{SpecText, SpecsContent, SpecsPush, SpecsPushed, SpecsRefused};
use http::{HeaderValue, StatusCode, header::ETAG};
use tokio::time::timeout;

use super::refused;
use crate::{
    context::{Context, auth, read, specs_in_use::SpecsInUse},
    http::{
        body_lease::BodyFormat,
        error::{ApiError, ArchiveError, InputError, SpecsError, requests::RequestRefusal},
        headers, json_body,
        memory::Work,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::{
        secrets,
        specs::{find, finding, project_version_to_wire, versions, versions_of},
    },
};

/// The most findings that a refusal lists.
const FINDINGS_MAX: usize = 1_000;
/// The longest time for which the response to a push waits for its triggers.
const TRIGGERS_WAIT_MAX: Duration = Duration::from_secs(2);
/// The most times that a push is checked again, because that of another project came first.
const RECHECKS: u32 = 20;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = view_of_list(api, head).await?;
    authorise(view.state(), head, Operation::Read)?;
    let store = &view.state().specs;
    let list = head.project().map_or_else(|| versions(store), |project| versions_of(store, project));
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

async fn view_of_list(api: &Context, head: &RequestHead<'_>) -> Result<View, ApiError> {
    capstan_model::mutant!("specs-listed-stale", return Ok(api.parts.cluster.view()));
    read::view(&api.parts.cluster, head).await
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, version: &str) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    authorise(view.state(), head, Operation::Read)?;
    let store = &view.state().specs;
    let record = match find(store, version) {
        Ok(record) => record,
        Err(error) => return Ok(refused(api, error, view.index())),
    };
    let text = |(path, text): (&str, &Arc<str>)| SpecText { path: path.to_owned(), text: text.to_string() };
    let files = store.files_of(record, head.project()).map(text).collect();
    let content = SpecsContent { version: project_version_to_wire(store, record, head.project()), files };
    let mut response = response::json(StatusCode::OK, &content);
    response.headers_mut().insert(ETAG, etag(record.id));
    Ok(at_index(response, view.index()))
}

/// Checks the files, and replaces the current ones.
pub(crate) async fn push(api: &Context, head: &RequestHead<'_>, body: Bytes) -> Result<Response, ApiError> {
    authorise(api.parts.cluster.view().state(), head, Operation::WriteSpecs)?;
    let expected = headers::expected_specs(head.headers)?;
    let options = auth::options(head, &body)?;
    let push: SpecsPush = json_body::read(&body).map_err(|error| InputError::Body {
        reason: format!("{error}; expected {{\"files\":[{{\"path\",\"text\"}}]}}"),
    })?;
    let files = sorted_files(push.files);
    let may_be_empty = head.project().is_some() || crate::http::query::bare_flag(head.query, "allow_empty")?;
    let (files, specs) = match lint_files(files, head.project().map(Arc::from), may_be_empty, body).await? {
        Ok(checked) => checked,
        Err(findings) => return Ok(response::json(StatusCode::BAD_REQUEST, &invalid_specs(&findings))),
    };
    replace(api, head, PushSpecs { files, expected, ..PushSpecs::default() }, None, &specs, options).await
}

/// Makes the files of an earlier version the current specs, for the caller's project or outside of projects.
pub(crate) async fn revert(
    api: &Context,
    head: &RequestHead<'_>,
    version: &str,
) -> Result<Response, ApiError> {
    authorise(api.parts.cluster.view().state(), head, Operation::WriteSpecs)?;
    let expected = headers::expected_specs(head.headers)?;
    let options = auth::options(head, b"")?;
    let view = read::view(&api.parts.cluster, head).await?;
    let target = match find(&view.state().specs, version) {
        Ok(record) => record,
        Err(error) => return Ok(refused(api, error, view.index())),
    };

    let text_bytes = view.state().specs.files(target).map(|(_, text)| text.len()).sum();
    let _permit =
        api.memory.admit(head.account(), Work::Body, BodyFormat::Specs.work_bytes(text_bytes, true)).await?;
    // Load the older version, so that `replace` can check that its secrets still exist. Outside a project, a version
    // that cannot be loaded skips that check.
    let all_specs = match SpecsInUse::default().version(view.state(), Some(target.id)).await {
        Err(error) if head.project().is_some() => return Err(InputError::SpecsUnusable(error).into()),
        loaded => loaded.unwrap_or_default(),
    };
    let specs = all_specs.of_project(head.project());
    let files = view
        .state()
        .specs
        .files_of(target, head.project())
        .map(|(path, text)| SpecFile { path: path.into(), text: text.clone() })
        .collect();

    // Only a version without project files can be restored as a whole.
    let identical_version = (!target.has_projects()).then_some(target.id);
    let push = PushSpecs { files, expected, ..PushSpecs::default() };
    replace(api, head, push, identical_version, &specs, options).await
}

/// Checks that the caller may do `operation` on all spec files of the call's project, or of the cluster if the call
/// names no project. `files` is the name that a denial shows for them.
fn authorise(state: &State, head: &RequestHead<'_>, operation: Operation) -> Result<(), InputError> {
    let files = head.project().map_or("* (without --project)".to_owned(), |project| format!("{project}/*"));
    let files = ObjectKind::SpecFile.named(files);
    Ok(authorise_in(state.auth.policy(), &head.caller(), operation, None, &files, head.project())?)
}

/// Checks `specs`, and commits their files. Checks again if another push came first. In a revert, `identical_version`
/// is a version that has exactly these files.
async fn replace(
    api: &Context,
    head: &RequestHead<'_>,
    mut push: PushSpecs,
    identical_version: Option<SpecsId>,
    specs: &Specs,
    options: ProposeOptions,
) -> Result<Response, ApiError> {
    check_runnable(api, specs).await?;
    push.by = head.caller().name;
    push.project = head.project().map(Arc::from);
    let mut rechecks = 0;
    loop {
        let view = api.parts.cluster.view();
        let involves_projects =
            push.project.is_some() || push.checked.is_some() || view.state().specs.has_projects();
        if involves_projects {
            check_against_other_projects(api, view.state(), specs, head.project()).await?;
            push.checked = Some(view.state().specs.newest());
        }
        let command = match identical_version {
            Some(to) if push.checked.is_none() => {
                Command::RevertSpecs(RevertSpecs { to, expected: push.expected, by: push.by.clone() })
            }
            _ => Command::PushSpecs(Arc::new(push.clone())),
        };
        let committed = api.parts.cluster.propose(command, options.clone()).await?;
        let is_outdated = matches!(committed.reply, Err(Rejection::BuiltFromOtherSpecs { .. }));
        if !is_outdated || rechecks == RECHECKS {
            return respond(api, committed, trigger_count(specs) > 0).await;
        }
        rechecks += 1;
    }
}

/// Responds to a committed push with its version, after a short wait for the leader to declare its triggers.
async fn respond(
    api: &Context,
    CommittedReply { reply, index }: CommittedReply,
    has_triggers: bool,
) -> Result<Response, ApiError> {
    let (version, changed) = match reply {
        Ok(CommandOutput::SpecsPushed { version, changed }) => (version, changed),
        Ok(_) => unreachable!("a push is answered as one"),
        Err(rejection) => return Ok(refused(api, rejection, index)),
    };
    // The leader declares triggers in a later entry, and a caller may send a webhook right after this response.
    // The push is committed, so a late declaration does not fail it.
    let declared = read::until(&api.parts.cluster, |state| {
        let is_current = state.triggers.specs() == state.specs.current_id();
        let needs_no_triggers = !has_triggers && state.triggers.is_empty();
        state.index() >= index && (is_current || needs_no_triggers)
    });
    let _ = timeout(TRIGGERS_WAIT_MAX, declared).await;
    let pushed = SpecsPushed { version: version.to_string(), changed };
    let mut response = response::json(StatusCode::OK, &pushed);
    response.headers_mut().insert(ETAG, etag(version));
    Ok(at_index(response, index))
}

/// Lints the files on another thread, and returns them with their specs, or else the findings. Files that define no
/// sequence are refused too, possibly without any finding. The thread holds on to `body`, so that the memory leased for
/// the HTTP request stays reserved until the work ends.
async fn lint_files(
    files: Vec<SpecFile>,
    project: Option<Arc<str>>,
    may_be_empty: bool,
    body: Bytes,
) -> Result<Result<(Vec<SpecFile>, Specs), Vec<Finding>>, ApiError> {
    let checking = move || {
        let _leased = body;
        let texts = files.iter().map(|file| (&file.path, Ok(&file.text)));
        let linted = lint(texts, &JobTypes::default()).in_project(project.as_deref());
        let is_empty_on_purpose = may_be_empty && files.is_empty();
        if linted.sequences.is_empty() && !is_empty_on_purpose {
            Err(linted.findings)
        } else {
            linted.into_specs().map(|specs| (files, specs))
        }
    };
    Ok(runtime::spawn_blocking(checking).await.map_err(ArchiveError::Task)?)
}

/// Refuses specs that this cluster cannot run.
async fn check_runnable(api: &Context, specs: &Specs) -> Result<(), ApiError> {
    for sequence in specs.sequences() {
        sequence.check_rights(api.parts.cluster.view().state()).map_err(InputError::from)?;
    }
    // The remaining checks concern only features of cluster version 4 and later.
    let Some(first_v4_sequence) = specs.sequences().find(|sequence| sequence.needs_cluster_v4()) else {
        return Ok(());
    };
    if !api.parts.cluster.view().state().allows(V4) {
        return Err(RequestRefusal::NeedsVersion {
            what: format!("the spec of {}", first_v4_sequence.name),
            version: V4,
        }
        .into());
    }
    for sequence in specs.sequences() {
        sequence.check_version(api.parts.cluster.view().state()).map_err(InputError::from)?;
    }
    check_triggers(trigger_count(specs))?;
    secrets::require(api, specs.sequences()).await
}

/// Refuses specs that reuse a sequence name of another project, or that together with the other projects have too many
/// triggers.
async fn check_against_other_projects(
    api: &Context,
    state: &State,
    specs: &Specs,
    project: Option<&str>,
) -> Result<(), ApiError> {
    let current = match api.specs_in_use(state).await {
        Ok(in_use) => in_use.specs,
        // Unusable specs must not block the push, because only a push can repair them.
        Err(ApiError::Input(InputError::SpecsUnusable(SpecsError::Unusable { .. }))) => Arc::default(),
        Err(error) => return Err(error),
    };
    let mut triggers = trigger_count(specs);
    for kept in current.sequences().filter(|kept| kept.project.as_deref() != project) {
        if specs.sequence(&kept.name).is_some() {
            let owner =
                kept.project.as_ref().map_or("the cluster".to_owned(), |name| format!("project {name}"));
            let reason = format!("the specs of {owner} already define {}; rename or remove one", kept.name);
            return Err(InputError::Body { reason }.into());
        }
        triggers += kept.options.triggers.len();
    }
    Ok(check_triggers(triggers)?)
}

fn check_triggers(count: usize) -> Result<(), Rejection> {
    if count > TRIGGERS_MAX {
        return Err(Rejection::TooMany { what: "triggers".to_owned(), count_max: TRIGGERS_MAX as u64 });
    }
    Ok(())
}

fn trigger_count(specs: &Specs) -> usize {
    specs.sequences().map(|sequence| sequence.options.triggers.len()).sum()
}

pub(super) fn invalid_specs(findings: &[Finding]) -> SpecsRefused {
    let first = findings.iter().find(|finding| finding.is_error());
    let errors = findings.iter().filter(|finding| finding.is_error()).count();
    let first = first.map(ToString::to_string).unwrap_or_default();
    SpecsRefused {
        code: "invalid_specs".to_owned(),
        message: match errors {
            0 => "the files define no sequence".to_owned(),
            1 => format!("the specs have an error: {first}"),
            _ => format!("the specs have {errors} errors, the first: {first}"),
        },
        findings: findings.iter().take(FINDINGS_MAX).map(finding).collect(),
    }
}

fn etag(id: SpecsId) -> HeaderValue {
    HeaderValue::try_from(format!("\"{id}\"")).expect("digits and quotes are legal in a header")
}

/// The files that a caller has sent, in the order of their paths.
pub(super) fn sorted_files(mut files: Vec<SpecText>) -> Vec<SpecFile> {
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files.into_iter().map(|file| SpecFile { path: file.path.into(), text: file.text.into() }).collect()
}
