//! The specs of the cluster: reads versions, and shows their differences.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    CallError, Client, ReadOptions,
    cluster::{SpecText, SpecsContent, SpecsPushed},
};
use serde_json::json;
use similar::TextDiff;

use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::Output,
    text::{escape, version::short},
};

/// The name of the version in use.
pub(super) const CURRENT: &str = "current";
/// Unchanged lines shown around a change.
const CONTEXT_LINES: usize = 3;

/// The contents of spec files, by path.
pub(super) type Files = BTreeMap<String, String>;

/// The current version; `None` before the first push.
pub(super) async fn current(client: &Client) -> Result<Option<SpecsContent>, Failure> {
    match client.specs_version(CURRENT, ReadOptions::default()).await {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(read_failure(error)),
    }
}

/// A version by its first digits, or the current one.
pub(super) async fn version(client: &Client, named: &str) -> Result<SpecsContent, Failure> {
    client.specs_version(named, ReadOptions::default()).await.map_err(version_failure)
}

/// Suggests the list of versions after an unknown one.
pub(super) fn version_failure(error: CallError) -> Failure {
    let unknown = error.is_not_found();
    read_failure(error).suggesting_if(unknown, "capstan spec ls")
}

/// Converts the error of reading specs, and suggests `--project` after a 403. A caller who gave that flag gets no 403
/// here, because an earlier check has shown that they may read the project.
pub(super) fn read_failure(error: CallError) -> Failure {
    let is_denied = error.status() == Some(403);
    let next = "add --project NAME for the specs of a project, or use a token with a role that allows this";
    Failure::from(error).suggesting_if(is_denied, next)
}

/// Suggests the list of versions if the specs have changed in the meantime.
pub(super) fn change_failure(error: CallError) -> Failure {
    let moved = error.status() == Some(412);
    let next = "capstan spec ls shows the newer version; look at it, then try again";
    Failure::from(error).suggesting_if(moved, next)
}

pub(super) fn files(texts: Vec<SpecText>) -> Files {
    texts.into_iter().map(|file| (file.path, file.text)).collect()
}

/// The changes by path: `added`, `removed` or `changed`.
pub(super) fn changes<'a>(from: &'a Files, to: &'a Files) -> BTreeMap<&'a str, &'static str> {
    let paths: BTreeSet<&String> = from.keys().chain(to.keys()).collect();
    let change = |path: &'a String| match (from.get(path), to.get(path)) {
        (None, _) => Some((path.as_str(), "added")),
        (_, None) => Some((path.as_str(), "removed")),
        (Some(from), Some(to)) if from != to => Some((path.as_str(), "changed")),
        (Some(_), Some(_)) => None,
    };
    paths.into_iter().filter_map(change).collect()
}

/// Prints the changes as a unified diff, or as JSON.
pub(super) fn show_changes(
    from: &Files,
    to: &Files,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let changes = changes(from, to);
    if output == Output::Json {
        let files: Vec<_> =
            changes.iter().map(|(path, change)| json!({ "path": path, "change": change })).collect();
        return Ok(console.json(&json!({ "files": files }))?);
    }
    for path in changes.into_keys() {
        let text_in = |files: &Files| files.get(path).cloned().unwrap_or_default();
        let header_name = |files: &Files, side: &str| {
            if files.contains_key(path) { format!("{side}/{path}") } else { "/dev/null".to_owned() }
        };
        let old = text_in(from);
        let new = text_in(to);
        let diff = TextDiff::from_lines(&old, &new);
        let mut unified = diff.unified_diff();
        let unified =
            unified.context_radius(CONTEXT_LINES).header(&header_name(from, "a"), &header_name(to, "b"));
        for line in unified.to_string().lines() {
            let shade = match line.as_bytes().first() {
                Some(b'+') => Shade::Good,
                Some(b'-') => Shade::Bad,
                Some(b'@') => Shade::Busy,
                _ => Shade::Plain,
            };
            console.line(console.painted(shade, &escape::line(line)))?;
        }
    }
    Ok(())
}

/// Prints the result of a push or a revert.
pub(super) fn show_pushed(
    pushed: &SpecsPushed,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let state = if pushed.changed { "the specs are" } else { "no change: the specs are already" };
    output.print(pushed, format!("{state} at version {}", short(&pushed.version)), console)
}
