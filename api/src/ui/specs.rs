//! `/ui/specs`: all versions; with `?version=` the files of one, and with `&file=` the text of a file; with
//! `?from=&to=` the difference between two.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    auth::{Acl, Operation},
    requests::spec_store::{SpecStore, VersionRecord, split_path},
};
use capstan_types::cluster::SpecsVersion;
use capstan_ui::{
    page::Page,
    pages::specs::{self as ui, ChangedFile, Difference, RequestType, SpecFile, Specs, Version, VersionFile},
};

use super::PageInput;
use crate::{
    context::busy,
    http::{error::ApiError, query},
    ops::specs::{find, finding, to_wire, versions},
};

/// Renders the page that the query selects: the difference between two versions, the list of versions, the files
/// of one version, or the text of one file.
///
/// # Errors
/// The address names a version or a file that is not kept.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    let store = &input.view.state().specs;
    let given = |name: &str| query::non_empty(&input.query, name);
    if let (Some(from), Some(to)) = (given("from"), given("to")) {
        let difference = difference(input, find(store, &from)?, find(store, &to)?);
        // Comparing long files takes a while.
        let work = move || ui::difference_page(&difference);
        return Ok(busy::run_blocking(work).await?);
    }

    let Some(version) = given("version") else { return Ok(ui::page(&all(input).await)) };
    let record = find(store, &version)?;
    let Some(path) = given("file") else {
        let find = given("find").map(Cow::into_owned).unwrap_or_default();
        return Ok(ui::version_page(&one(input, record, find)));
    };

    let text =
        store.files(record).find(|(file_path, _)| ***file_path == *path).map(|(_, text)| text.to_string());
    let text = text.ok_or_else(|| query::refused("file", &path, "is not a file of this version"))?;
    let first_line = given("line").and_then(|line| line.parse().ok()).unwrap_or(1);
    let version = version_to_wire(store, record);
    let path = path.into_owned();
    Ok(ui::file_page(&SpecFile { version, path, text, from: first_line }))
}

/// Lists all versions of the specs, with the warnings and request types of the version in use. If that version is
/// unusable, its error takes the place of the request types.
async fn all(input: &PageInput) -> Specs {
    let state = input.view.state();
    let in_use = input.api.specs_in_use(state).await;
    let findings = match &in_use {
        Ok(in_use) => in_use.specs.warnings().iter().map(finding).collect(),
        Err(_) => Vec::new(),
    };
    let requests = in_use.map_err(|error| error.to_string()).map(|in_use| {
        let requests = in_use.specs.sequences().filter(|sequence| sequence.is_request);
        let request_types = requests.map(|request| {
            let acl = Acl::of_request(request, input.policy());
            let refused = input.missing_role(Operation::Start, Some(&acl), request.project.as_deref());
            RequestType { name: request.name.to_string(), refused }
        });
        request_types.collect()
    });
    Specs { list: versions(&state.specs), requests, findings }
}

/// Describes one version, with those of its files whose paths contain `find`, in any case.
fn one(input: &PageInput, record: &VersionRecord, find: String) -> Version {
    let store = &input.view.state().specs;
    let needle = find.to_lowercase();
    let files = record.files.iter().filter(|file| file.path.to_lowercase().contains(&needle));
    Version {
        version: version_to_wire(store, record),
        current: current(store),
        files: files.map(|file| VersionFile { path: file.path.to_string(), bytes: file.bytes }).collect(),
        find,
        may_revert: input.may(Operation::WriteSpecs, None, None),
    }
}

fn difference(input: &PageInput, from: &VersionRecord, to: &VersionRecord) -> Difference {
    let store = &input.view.state().specs;
    let files = changed(store, from, to);
    // The revert button is refused if the files of a project differ, because it would leave out these changes.
    let changed_project = files.iter().find_map(|file| {
        let (project, _path) = split_path(&file.path);
        project
    });
    let project_refusal = changed_project
        .map(|name| format!("changes project {name}: use capstan spec revert, with or without --project"));
    Difference {
        from: version_to_wire(store, from),
        to: version_to_wire(store, to),
        current: current(store),
        files,
        refused: input.missing_role(Operation::WriteSpecs, None, None).or(project_refusal),
    }
}

fn changed(store: &SpecStore, from: &VersionRecord, to: &VersionRecord) -> Vec<ChangedFile> {
    let old: BTreeMap<_, _> = store.files(from).collect();
    let new: BTreeMap<_, _> = store.files(to).collect();
    let paths: BTreeSet<&Arc<str>> = old.keys().chain(new.keys()).copied().collect();
    let changed = paths.into_iter().filter(|path| old.get(path) != new.get(path));
    changed
        .map(|path| ChangedFile {
            path: path.to_string(),
            old: old.get(path).map(ToString::to_string),
            new: new.get(path).map(ToString::to_string),
        })
        .collect()
}

/// The id of the version in use. There is one as soon as any is kept.
fn current(store: &SpecStore) -> String {
    store.current_id().map(|id| id.to_string()).unwrap_or_default()
}

/// Shows a version, without its parent if that was removed.
fn version_to_wire(store: &SpecStore, record: &VersionRecord) -> SpecsVersion {
    let parent = record.parent.filter(|parent| store.version(*parent).is_some());
    SpecsVersion { parent: parent.map(|parent| parent.to_string()), ..to_wire(record) }
}
