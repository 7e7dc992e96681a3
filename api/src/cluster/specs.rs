//! `/cluster/v1/specs`: the versions of the cluster's request specs.

use std::sync::Arc;

use bytes::Bytes;
use capstan_model::{
    command::Command,
    reply::Answer as Reply,
    spec::{Finding, JobTypes, Level, lint},
    spec_store::{PushSpecs, RevertSpecs, SpecFile, SpecStore, SpecsId, VersionRecord},
    state::State,
};
use capstan_raft_store::{
    handle::{Committed, ProposeOptions, View},
    runtime,
};
use capstan_types::cluster::{
    SpecFinding, SpecText, SpecsContent, SpecsList, SpecsPush, SpecsPushed, SpecsRefused, SpecsVersion,
};
use http::{HeaderValue, StatusCode, header::ETAG};

use super::refused;
use crate::{
    context::{auth, read},
    http::{
        answer::{self, Answer, at_index},
        call::{Head, decode_segment},
        error::{ApiError, ArchiveError, InputError},
        headers, json_body,
        times::utc,
    },
    service::Inner,
};

/// The name of the current version in a path.
const CURRENT: &str = "current";
/// The fewest digits that name a version.
const DIGITS_MIN: usize = 4;
/// The most findings that a refusal lists.
const FINDINGS_MAX: usize = 1_000;

pub(crate) async fn list(api: &Inner, head: &Head<'_>) -> Result<Answer, ApiError> {
    let view = view_of_list(api, head).await?;
    let list = versions(&view.state().specs);
    Ok(at_index(answer::json(StatusCode::OK, &list), view.index()))
}

/// The kept versions, the newest first.
pub(crate) fn versions(store: &SpecStore) -> SpecsList {
    SpecsList {
        current: store.current_id().map(|id| id.to_string()),
        versions: store.versions().rev().map(|version| shown(version)).collect(),
    }
}

async fn view_of_list(api: &Inner, head: &Head<'_>) -> Result<View, ApiError> {
    if capstan_model::mutant!("specs-listed-stale") {
        return Ok(api.parts.cluster.view());
    }
    read::view(&api.parts.cluster, head).await
}

pub(crate) async fn get(api: &Inner, head: &Head<'_>, version: &str) -> Result<Answer, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let store = &view.state().specs;
    let record = match find(store, version) {
        Ok(record) => record,
        Err(error) => return Ok(refused(error, view.index())),
    };
    let text =
        |(path, text): (&Arc<str>, &Arc<str>)| SpecText { path: path.to_string(), text: text.to_string() };
    let content = SpecsContent { version: shown(record), files: store.files(record).map(text).collect() };
    let mut answer = answer::json(StatusCode::OK, &content);
    answer.headers_mut().insert(ETAG, etag(record.id));
    Ok(at_index(answer, view.index()))
}

/// Checks the files, and replaces the current ones.
pub(crate) async fn push(api: &Inner, head: &Head<'_>, body: Bytes) -> Result<Answer, ApiError> {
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
    let files = match check(files).await? {
        Ok(files) => files,
        Err(findings) => return Ok(answer::json(StatusCode::BAD_REQUEST, &invalid_specs(&findings))),
    };
    let command = Command::PushSpecs(Arc::new(PushSpecs { files, expected, by: head.caller().name }));
    propose(api, command, options).await
}

pub(crate) async fn revert(api: &Inner, head: &Head<'_>, version: &str) -> Result<Answer, ApiError> {
    let expected = headers::expected_specs(head.headers)?;
    let options = auth::options(head, b"")?;
    let view = read::view(&api.parts.cluster, head).await?;
    let to = match find(&view.state().specs, version) {
        Ok(record) => record.id,
        Err(error) => return Ok(refused(error, view.index())),
    };
    let command = Command::RevertSpecs(RevertSpecs { to, expected, by: head.caller().name });
    propose(api, command, options).await
}

async fn propose(api: &Inner, command: Command, options: ProposeOptions) -> Result<Answer, ApiError> {
    let Committed { reply, index } = api.parts.cluster.propose(command, options).await?;
    let reply = match reply {
        Ok(reply) => reply,
        Err(rejection) => return Ok(refused(rejection, index)),
    };
    let Reply::SpecsPushed { version, changed } = reply else { unreachable!("a push is answered as one") };
    let pushed = SpecsPushed { version: version.to_string(), changed };
    let mut answer = answer::json(StatusCode::OK, &pushed);
    answer.headers_mut().insert(ETAG, etag(version));
    Ok(at_index(answer, index))
}

/// Returns the files if requests can be built from them, else the findings. Files without any sequence have
/// no findings.
async fn check(files: Vec<SpecFile>) -> Result<Result<Vec<SpecFile>, Vec<Finding>>, ApiError> {
    let checking = move || {
        let texts = files.iter().map(|file| (&file.path, Ok(&file.text)));
        let linted = lint(texts, &JobTypes::default());
        if linted.is_ok() && !linted.sequences.is_empty() { Ok(files) } else { Err(linted.findings) }
    };
    Ok(runtime::spawn_blocking(checking).await.map_err(ArchiveError::Task)?)
}

/// The newest version with the id in a path: the whole id, its first digits, or `current`.
pub(crate) fn find<'a>(store: &'a SpecStore, named: &str) -> Result<&'a VersionRecord, InputError> {
    let named = decode_segment(named)?;
    let unknown =
        |reason: &str| InputError::NoSuchSpecs { version: named.to_string(), reason: reason.to_owned() };
    if named == CURRENT {
        return store.current().map(|version| &**version).ok_or_else(|| unknown("no specs were pushed yet"));
    }
    if named.len() < DIGITS_MIN {
        return Err(unknown(&format!("give at least {DIGITS_MIN} of its digits")));
    }
    let mut found: Option<&VersionRecord> = None;
    for version in store.versions().rev().filter(|version| version.id.to_string().starts_with(&*named)) {
        match found {
            None => found = Some(version),
            Some(newer) if newer.id == version.id => {}
            Some(_) => return Err(unknown("several versions begin with these digits")),
        }
    }
    found.ok_or_else(|| unknown("GET /cluster/v1/specs lists the versions"))
}

pub(crate) fn shown(version: &VersionRecord) -> SpecsVersion {
    SpecsVersion {
        number: version.number.0,
        version: version.id.to_string(),
        parent: version.parent.map(|parent| parent.to_string()),
        pushed_at: utc(version.pushed_at),
        pushed_by: version.pushed_by.to_string(),
        file_count: version.files.len() as u64,
        bytes: version.files.iter().map(|file| file.bytes).sum(),
    }
}

fn invalid_specs(findings: &[Finding]) -> SpecsRefused {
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

pub(crate) fn finding(finding: &Finding) -> SpecFinding {
    let level = match finding.level {
        Level::Error => "error",
        Level::Warning => "warning",
    };
    SpecFinding {
        level: level.to_owned(),
        rule: finding.rule.to_string(),
        file: finding.file.to_string(),
        line: finding.at.map(|at| at.line),
        column: finding.at.map(|at| at.column),
        sequence: finding.sequence.as_ref().map(ToString::to_string),
        node: finding.node.as_ref().map(ToString::to_string),
        message: finding.message.clone(),
    }
}

pub(super) fn in_use(state: &State) -> Option<String> {
    state.specs.current_id().map(|id| id.to_string())
}

fn etag(id: SpecsId) -> HeaderValue {
    HeaderValue::try_from(format!("\"{id}\"")).expect("digits and quotes are legal in a header")
}
