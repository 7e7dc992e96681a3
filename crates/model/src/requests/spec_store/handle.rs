//! Decides on commands about specs: a refusal, or a response and events. Nothing is changed here.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    FILE_BYTES_MAX, FILES_MAX, FileRecord, PATH_BYTES_MAX, PushSpecs, RevertSpecs, SpecFile, SpecStore,
    SpecsId, TEXT_BYTES_KEPT, TEXT_BYTES_MAX, TextHash, VERSION_BYTES_MAX, VERSIONS_KEPT, VERSIONS_MAX,
    VersionNumber, VersionRecord, split_path,
};
use crate::{
    machine::{
        event::Event,
        rejection::{Rejection, check_size},
        reply::CommandOutput,
        rows::RowSink,
        state::State,
    },
    time::Timestamp,
};

type Decision = Result<(CommandOutput, Vec<Event>), Rejection>;

/// Replaces the files of one project, or those outside all projects, and stores the result as a new version unless it
/// equals the current one. Rejects a push that is based on stale specs.
pub(crate) fn push(state: &State, at: Timestamp, push: &PushSpecs) -> Decision {
    check_files(&push.files)?;
    let store = &state.specs;
    let project = push.project.as_deref();

    // A push for another project is no conflict, but the files must have been checked against the newest version.
    let is_unaffected = push.checked.is_some() && has_only_foreign_changes(store, push.expected, project);
    if !is_unaffected {
        require_version(store, push.expected)?;
    }
    let needs_new_check = match push.checked {
        Some(checked) => checked != store.newest(),
        None => store.has_projects(),
    };
    if needs_new_check {
        return Err(Rejection::BuiltFromOtherSpecs { current: store.current_id() });
    }

    let files = with_other_files(store, &push.files, project);
    check_count(&files).and_then(|()| check_bytes(&files))?;
    let id = SpecsId::of(files.iter().map(|file| (&*file.path, &*file.text)));
    let files = files.iter().map(|SpecFile { path, text }| {
        let record = FileRecord { path: path.clone(), text: TextHash::of(text), bytes: text.len() as u64 };
        (record, text.clone())
    });
    append(state, at, id, files.collect(), push.by.clone())
}

/// Whether the files of `project` are the same in the current version as in `expected`, the version that the sender of
/// a push saw. Returns false if `expected` has been dropped from the store, because it cannot be compared.
fn has_only_foreign_changes(store: &SpecStore, expected: Option<SpecsId>, project: Option<&str>) -> bool {
    let seen = expected.and_then(|id| store.version(id)).map(|seen| &**seen);
    let is_dropped = expected.is_some() && seen.is_none();
    !is_dropped && store.current().is_some_and(|current| current.has_same_project_files(seen, project))
}

/// Returns all files after a push, sorted by path: the pushed ones, in the directory of `project`, and the current
/// ones that do not belong to it.
fn with_other_files(store: &SpecStore, pushed: &[SpecFile], project: Option<&str>) -> Vec<SpecFile> {
    let directory = project.map(|project| format!("//{project}/")).unwrap_or_default();
    let pushed = pushed.iter().map(|file| (Arc::from(format!("{directory}{}", file.path)), &file.text));
    let current = store.current().into_iter().flat_map(|version| store.files(version));
    let kept =
        current.filter(|(path, _)| split_path(path).0 != project).map(|(path, text)| (path.clone(), text));
    let mut files: Vec<_> =
        kept.chain(pushed).map(|(path, text)| SpecFile { path, text: text.clone() }).collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

/// Stores the content of an older version as the newest. Rejects this if either version has projects: then a node
/// pushes the files of one project instead.
pub(crate) fn revert(state: &State, at: Timestamp, revert: &RevertSpecs) -> Decision {
    let store = &state.specs;
    let version = store.version(revert.to).ok_or(Rejection::NoSuchSpecs { version: revert.to })?;
    require_version(store, revert.expected)?;
    if store.has_projects() || version.has_projects() {
        return Err(Rejection::BuiltFromOtherSpecs { current: store.current_id() });
    }
    let mut source_version = version;
    mutant!("revert-keeps-files", source_version = store.current().unwrap_or(version));
    let texts = store.files(source_version).map(|(_, text)| text.clone());
    let files = source_version.files.iter().cloned().zip(texts).collect();
    append(state, at, version.id, files, revert.by.clone())
}

/// Refuses a request that was built from other specs than the current ones.
pub(crate) fn require_current(state: &State, seen: Option<SpecsId>) -> Result<(), Rejection> {
    mutant!("stale-build-accepted", return Ok(()));
    let current = state.specs.current_id();
    if seen.is_none() || seen == current { Ok(()) } else { Err(Rejection::BuiltFromOtherSpecs { current }) }
}

/// Refuses a change unless the current version is the expected one.
fn require_version(store: &SpecStore, expected: Option<SpecsId>) -> Result<(), Rejection> {
    mutant!("specs-cas-ignored", return Ok(()));
    let current = store.current_id();
    if current == expected { Ok(()) } else { Err(Rejection::OtherSpecs { current }) }
}

/// Stores these files as the newest version unless they are current, and drops old versions beyond the bounds.
fn append(
    state: &State,
    at: Timestamp,
    id: SpecsId,
    files: Vec<(FileRecord, Arc<str>)>,
    by: Arc<str>,
) -> Decision {
    let store = &state.specs;
    let parent = store.current_id();
    let output = |changed| CommandOutput::SpecsPushed { version: id, changed };
    if parent == Some(id) {
        return Ok((output(false), vec![]));
    }

    sometimes!("a version of the specs has the content of an older one", store.version(id).is_some());
    let number = VersionNumber(store.newest().0 + 1);
    let texts = store.new_texts(&files);
    let files = files.into_iter().map(|(file, _)| file).collect();
    let version = Arc::new(VersionRecord { number, id, parent, pushed_at: at, pushed_by: by, files });

    // Apply the push to a copy, to find the versions that exceed the bounds afterwards.
    let mut store_after_push = store.clone();
    store_after_push.evolve_pushed(&version, &texts, &mut RowSink::new(state.index()));
    let mut events = vec![Event::SpecsPushed { version, texts }];
    events.extend(
        versions_to_drop(state, store_after_push)?.into_iter().map(|number| Event::SpecsDropped { number }),
    );
    Ok((output(true), events))
}

/// Returns the versions to remove from `store` to keep it within its bounds, the oldest first. Keeps the current
/// specs and those of live requests, and fails if these alone exceed the hard limits.
fn versions_to_drop(state: &State, mut store: SpecStore) -> Result<Vec<VersionNumber>, Rejection> {
    let is_full = |store: &SpecStore, count: usize, bytes: u64| {
        store.versions.len() > count || store.text_bytes() > bytes
    };
    // Users cannot delete old versions, so these must not fill the state.
    let bytes_kept = state.budget().map_or(u64::MAX, |budget| budget.bytes / 8).min(TEXT_BYTES_KEPT);
    let mut dropped = Vec::new();
    if !is_full(&store, VERSIONS_KEPT, bytes_kept) {
        return Ok(dropped);
    }

    let mut needed: BTreeSet<SpecsId> = state.requests.iter().filter_map(|live| live.created.specs).collect();
    needed.extend(store.current_id());
    let mut oldest_first: Vec<_> = store.versions().cloned().collect();
    let spared = rollback_targets(&store);
    // The sort is stable, so it only moves the spared versions to the end.
    oldest_first.sort_by_key(|version| spared.contains(&version.number));

    let mut discarded_rows = RowSink::new(state.index());
    for version in oldest_first {
        if !is_full(&store, VERSIONS_KEPT, bytes_kept) {
            break;
        }
        let newest = store.version(version.id).map(|newest| newest.number);
        let has_newer_copy = newest != Some(version.number);
        if !needed.contains(&version.id) || has_newer_copy {
            sometimes!("an old version of the specs is dropped");
            store.evolve_dropped(version.number, &mut discarded_rows);
            dropped.push(version.number);
        }
    }

    if store.versions.len() > VERSIONS_MAX {
        let what = "versions of specs that live requests were built from".to_owned();
        return Err(Rejection::TooMany { what, count_max: VERSIONS_MAX as u64 });
    }
    if store.text_bytes() > TEXT_BYTES_MAX {
        let what = "all specs that live requests were built from".to_owned();
        return Err(Rejection::TooLarge { what, bytes: store.text_bytes(), bytes_max: TEXT_BYTES_MAX });
    }
    Ok(dropped)
}

/// Returns, for each project and for the files outside all projects, the newest version in which those files differ
/// from the current ones. A rollback needs these, so pushes of busy projects must not displace them. They take at
/// most half of [`VERSIONS_KEPT`].
fn rollback_targets(store: &SpecStore) -> Vec<VersionNumber> {
    let Some(current) = store.current().filter(|current| current.has_projects()) else { return Vec::new() };
    let projects: BTreeSet<Option<&str>> =
        current.files.iter().map(|file| split_path(&file.path).0).collect();
    let earlier = projects.into_iter().filter_map(|project| {
        store.versions().rfind(|version| !version.has_same_project_files(Some(&**current), project))
    });
    let numbers: BTreeSet<VersionNumber> = earlier.map(|version| version.number).collect();
    numbers.into_iter().rev().take(VERSIONS_KEPT / 2).collect()
}

fn check_count(files: &[SpecFile]) -> Result<(), Rejection> {
    if files.len() > FILES_MAX {
        return Err(Rejection::TooMany { what: "spec files".to_owned(), count_max: FILES_MAX as u64 });
    }
    Ok(())
}

/// Refuses files that no push may have. They must be sorted by path.
pub fn check_files(files: &[SpecFile]) -> Result<(), Rejection> {
    check_count(files)?;
    let mut previous_path: Option<&str> = None;
    for SpecFile { path, text } in files {
        check_size("the path of a spec file", path, PATH_BYTES_MAX)?;
        let refused = |reason: &str| {
            Err(Rejection::InvalidSpecFile { path: path.to_string(), reason: reason.to_owned() })
        };
        if path.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return refused("expected names with / between them, none of them . or ..");
        }
        if path.chars().any(char::is_control) {
            return refused("it has a control character");
        }
        match previous_path {
            Some(previous_path) if previous_path == &**path => return refused("it is there twice"),
            Some(previous_path) if previous_path > &**path => {
                return refused("it is not in the order of the paths");
            }
            _ => previous_path = Some(path),
        }
        check_size(&format!("spec file {path}"), text, FILE_BYTES_MAX)?;
    }
    check_bytes(files)
}

fn check_bytes(files: &[SpecFile]) -> Result<(), Rejection> {
    let bytes: usize = files.iter().map(|file| file.path.len() + file.text.len()).sum();
    if bytes > VERSION_BYTES_MAX {
        let bytes = bytes as u64;
        let bytes_max = VERSION_BYTES_MAX as u64;
        return Err(Rejection::TooLarge { what: "the version".to_owned(), bytes, bytes_max });
    }
    Ok(())
}
