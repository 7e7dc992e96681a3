//! The versions of the request specs.

use capstan_model::{
    machine::state::State,
    requests::{
        spec::{Finding, Level},
        spec_store::{SpecStore, VersionRecord},
    },
};
use capstan_types::cluster::{SpecFinding, SpecsList, SpecsVersion};

use crate::http::{error::InputError, request::decode_segment, times::utc};

/// The name of the current version in a path.
const CURRENT: &str = "current";

/// The fewest digits that name a version.
const DIGITS_MIN: usize = 4;

/// The kept versions, the newest first.
pub(crate) fn versions(store: &SpecStore) -> SpecsList {
    SpecsList {
        current: store.current_id().map(|id| id.to_string()),
        versions: store.versions().rev().map(|version| to_wire(version)).collect(),
    }
}

/// The kept versions that changed the files of a project, the newest first.
pub(crate) fn versions_of(store: &SpecStore, project: &str) -> SpecsList {
    let mut versions = Vec::new();
    let mut before = None;
    for version in store.versions() {
        if !version.has_same_project_files(before, Some(project)) {
            versions.insert(0, project_version_to_wire(store, version, Some(project)));
        }
        before = Some(&**version);
    }
    SpecsList { current: store.current_id().map(|id| id.to_string()), versions }
}

/// Describes a version, but counts only the files of `project`, or with `None` those outside all projects. A
/// project sees who pushed the version only if the push changed its files.
pub(crate) fn project_version_to_wire(
    store: &SpecStore,
    version: &VersionRecord,
    project: Option<&str>,
) -> SpecsVersion {
    let sizes = || version.files_of(project).map(|file| file.bytes);
    let changes_project = match version.parent {
        Some(parent) => {
            store.version(parent).is_some_and(|parent| !parent.has_same_project_files(Some(version), project))
        }
        None => sizes().next().is_some(),
    };
    let pushed_by =
        if changes_project || project.is_none() { version.pushed_by.to_string() } else { String::new() };
    SpecsVersion { pushed_by, file_count: sizes().count() as u64, bytes: sizes().sum(), ..to_wire(version) }
}

/// Finds the version of the specs that a path segment names: a whole id, a prefix of one, or `current`. If several
/// versions have the same id, it returns the newest.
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
    let mut newest_match: Option<&VersionRecord> = None;
    for version in store.versions().rev().filter(|version| version.id.to_string().starts_with(&*named)) {
        match newest_match {
            None => newest_match = Some(version),
            Some(newer) if newer.id == version.id => {}
            Some(_) => return Err(unknown("several versions begin with these digits")),
        }
    }
    newest_match.ok_or_else(|| unknown("GET /cluster/v1/specs lists the versions"))
}

pub(crate) fn to_wire(version: &VersionRecord) -> SpecsVersion {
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

pub(crate) fn in_use(state: &State) -> Option<String> {
    state.specs.current_id().map(|id| id.to_string())
}
