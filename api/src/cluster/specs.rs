//! `/cluster/v1/specs`: the versions of the cluster's request specs.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_formats::spec::{JobTypes, lint};
use capstan_model::{
    machine::{command::Command, rejection::Rejection, reply::CommandOutput, versions::V4},
    requests::{
        spec::{Finding, Specs},
        spec_store::{PushSpecs, RevertSpecs, SpecFile, SpecsId},
        triggers::TRIGGERS_MAX,
    },
};
use capstan_raft_store::{
    handle::{Committed, ProposeOptions, View},
    runtime,
};
use capstan_types::cluster::{SpecText, SpecsContent, SpecsPush, SpecsPushed, SpecsRefused};
use http::{HeaderValue, StatusCode, header::ETAG};
use tokio::time::timeout;

use super::refused;
use crate::{
    context::{Context, auth, read, specs_in_use::SpecsInUse},
    http::{
        error::{ApiError, ArchiveError, InputError, requests::Refusal},
        headers, json_body,
        request::Head,
        response::{self, Response, at_index},
    },
    ops::{
        secrets,
        specs::{find, finding, to_wire, versions},
    },
};

/// The most findings that a refusal lists.
const FINDINGS_MAX: usize = 1_000;
/// The longest time for which the response to a push waits for its triggers.
const TRIGGERS_WAIT_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn list(api: &Context, head: &Head<'_>) -> Result<Response, ApiError> {
    let view = view_of_list(api, head).await?;
    let list = versions(&view.state().specs);
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

async fn view_of_list(api: &Context, head: &Head<'_>) -> Result<View, ApiError> {
    if capstan_model::mutant!("specs-listed-stale") {
        return Ok(api.parts.cluster.view());
    }
    read::view(&api.parts.cluster, head).await
}

pub(crate) async fn get(api: &Context, head: &Head<'_>, version: &str) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let store = &view.state().specs;
    let record = match find(store, version) {
        Ok(record) => record,
        Err(error) => return Ok(refused(api, error, view.index())),
    };
    let text =
        |(path, text): (&Arc<str>, &Arc<str>)| SpecText { path: path.to_string(), text: text.to_string() };
    let content = SpecsContent { version: to_wire(record), files: store.files(record).map(text).collect() };
    let mut response = response::json(StatusCode::OK, &content);
    response.headers_mut().insert(ETAG, etag(record.id));
    Ok(at_index(response, view.index()))
}

/// Checks the files, and replaces the current ones.
pub(crate) async fn push(api: &Context, head: &Head<'_>, body: Bytes) -> Result<Response, ApiError> {
    let expected = headers::expected_specs(head.headers)?;
    let options = auth::options(head, &body)?;
    let push: SpecsPush = json_body::read(&body).map_err(|error| InputError::Body {
        reason: format!("{error}; expected {{\"files\":[{{\"path\",\"text\"}}]}}"),
    })?;
    let mut files: Vec<SpecFile> = push
        .files
        .into_iter()
        .map(|file| SpecFile { path: file.path.into(), text: file.text.into() })
        .collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    let (files, specs) = match check(files).await? {
        Ok(checked) => checked,
        Err(findings) => return Ok(response::json(StatusCode::BAD_REQUEST, &invalid_specs(&findings))),
    };
    check_needs(api, &specs).await?;
    let command = Command::PushSpecs(Arc::new(PushSpecs {
        files,
        expected,
        by: head.caller().name,
        ..Default::default()
    }));
    propose(api, command, trigger_count(&specs) > 0, options).await
}

pub(crate) async fn revert(api: &Context, head: &Head<'_>, version: &str) -> Result<Response, ApiError> {
    let expected = headers::expected_specs(head.headers)?;
    let options = auth::options(head, b"")?;
    let view = read::view(&api.parts.cluster, head).await?;
    let to = match find(&view.state().specs, version) {
        Ok(record) => record.id,
        Err(error) => return Ok(refused(api, error, view.index())),
    };
    // The secrets of an older version may have been deleted. Specs that cannot be loaded need none.
    let specs = SpecsInUse::default().version(view.state(), Some(to)).await.unwrap_or_default();
    check_needs(api, &specs).await?;
    let command = Command::RevertSpecs(RevertSpecs { to, expected, by: head.caller().name });
    propose(api, command, trigger_count(&specs) > 0, options).await
}

async fn propose(
    api: &Context,
    command: Command,
    has_triggers: bool,
    options: ProposeOptions,
) -> Result<Response, ApiError> {
    let Committed { reply, index } = api.parts.cluster.propose(command, options).await?;
    let reply = match reply {
        Ok(reply) => reply,
        Err(rejection) => return Ok(refused(api, rejection, index)),
    };
    let CommandOutput::SpecsPushed { version, changed } = reply else {
        unreachable!("a push is answered as one")
    };
    // The leader declares triggers in a later entry, and a caller may send a webhook right after this response.
    // The push is committed, so a late declaration does not fail it.
    let declared = read::until(&api.parts.cluster, |state| {
        let is_current = state.triggers.specs() == state.specs.current_id();
        state.index() >= index && (is_current || (!has_triggers && state.triggers.is_empty()))
    });
    let _ = timeout(TRIGGERS_WAIT_MAX, declared).await;
    let pushed = SpecsPushed { version: version.to_string(), changed };
    let mut response = response::json(StatusCode::OK, &pushed);
    response.headers_mut().insert(ETAG, etag(version));
    Ok(at_index(response, index))
}

/// Returns the files if requests can be built from them, else the findings. Files without any sequence have
/// no findings.
async fn check(files: Vec<SpecFile>) -> Result<Result<(Vec<SpecFile>, Specs), Vec<Finding>>, ApiError> {
    let checking = move || {
        let texts = files.iter().map(|file| (&file.path, Ok(&file.text)));
        let linted = lint(texts, &JobTypes::default());
        if linted.sequences.is_empty() {
            Err(linted.findings)
        } else {
            linted.into_specs().map(|specs| (files, specs))
        }
    };
    Ok(runtime::spawn_blocking(checking).await.map_err(ArchiveError::Task)?)
}

/// Refuses specs that this cluster cannot run.
async fn check_needs(api: &Context, specs: &Specs) -> Result<(), ApiError> {
    let Some(new) = specs.sequences().find(|sequence| sequence.is_beyond_spin_cycle()) else { return Ok(()) };
    if !api.parts.cluster.view().state().allows(V4) {
        return Err(
            InputError::from(Refusal::NeedsVersion { what: format!("the spec of {}", new.name) }).into()
        );
    }
    for sequence in specs.sequences() {
        sequence.check_version(api.parts.cluster.view().state()).map_err(InputError::from)?;
    }
    if trigger_count(specs) > TRIGGERS_MAX {
        return Err(Rejection::TooMany { what: "triggers".to_owned(), count_max: TRIGGERS_MAX as u64 }.into());
    }
    secrets::require(api, specs.sequences()).await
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
