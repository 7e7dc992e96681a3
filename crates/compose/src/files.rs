//! Reads the files of a stack. Nothing here needs a cluster.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use capstan_client::{input::search::quoted, short::yaml};
use serde_json::{Value, json};

use crate::{
    Error, Observer,
    convert::{self, Project},
    finding::{Findings, KeyLocation},
    load::{self, Loader, LocalDisk, Node, Selection, Variables},
    step,
};

/// Creates a loader for the files of a step, for files in memory, or else for this machine's disk and environment.
pub(crate) fn local_loader<'a>(
    selection: &'a Selection,
    findings: &'a Findings,
) -> Result<Loader<'a>, Error> {
    if let Some(step) = selection.step.as_deref() {
        return Ok(Loader::new(step, findings, step.variables.clone(), &step.dir));
    }
    if let Some(files) = &selection.in_memory {
        return Ok(Loader::new(files, findings, Default::default(), "/".as_ref()));
    }
    let variables =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Ok(Loader::new(&LocalDisk, findings, variables.collect(), &env::current_dir()?))
}

pub(crate) fn converted(mut loader: Loader<'_>, selection: &Selection, is_classic: bool) -> Project {
    let Some(document) = loader.load(selection) else { return Project::default() };
    let mut project = convert::project(&loader, &document, is_classic);
    project.commit = loader.commit().unwrap_or_default();
    if let Some(step) = &selection.step {
        step::replace_builds(&mut project, &step.images, &selection.named, loader.findings);
    }
    project
}

/// The stack as 0.3.0 converted it.
pub(crate) fn classic_project(selection: &Selection) -> Result<Project, Error> {
    let is_classic = true;
    Ok(converted(local_loader(selection, &Findings::default())?, selection, is_classic))
}

/// Loads and converts the stack; with `is_classic`, as 0.3.0 did. Reports all findings, and fails if one is an error.
pub(crate) fn read_project(
    selection: &Selection,
    is_classic: bool,
    observer: &mut dyn Observer,
) -> Result<Project, Error> {
    let findings = Findings::default();
    let project = converted(local_loader(selection, &findings)?, selection, is_classic);
    findings.report(observer)?;
    Ok(project)
}

/// Returns the name of the stack. With `-p` it reads no file, so a running stack can be shown and removed although its
/// files are gone or have errors.
pub fn project_name(selection: &Selection, observer: &mut dyn Observer) -> Result<String, Error> {
    let findings = Findings::default();
    let name = match &selection.project_name {
        Some(name) => {
            findings.ok_or_record(load::checked_name(name, &KeyLocation::of_file("--project-name", 0)))
        }
        None => local_loader(selection, &findings)?.load(selection).map(|document| document.name),
    };
    if name.is_none() {
        findings.report(observer)?;
    }
    name.ok_or_else(unreadable)
}

fn as_json(project: &Project) -> Value {
    let services = || project.services.iter();
    let lrps: Vec<_> =
        services().filter(|service| !service.is_task).map(|service| &service.manifest).collect();
    let tasks: Vec<_> = services().filter(|service| service.is_task).map(convert::Service::task).collect();
    let volumes = Vec::from_iter(project.volumes.keys());
    let secrets = Vec::from_iter(project.secrets.keys());
    json!({ "project": project.name, "volumes": volumes, "secrets": secrets, "lrps": lrps, "tasks": tasks })
}

/// Renders the stack as YAML: comments with the commands that create its volumes and secrets, and then one document for
/// each service, in dependency order.
pub(crate) fn as_yaml(project: &Project) -> String {
    let cell = project.home.as_ref().map_or_else(|| "NODE".to_owned(), |(cell, _)| quoted(cell));
    let volumes =
        project.volumes.keys().map(|name| format!("# capstan volume create {name} --node {cell}\n"));
    let secrets = project.secrets.keys().map(|name| format!("# capstan secret put {name}\n"));
    let documents = project.services.iter().map(|service| match service.is_task {
        true => {
            format!("---\n# a task, for capstan task create\n{}", yaml::of_extended_task(&service.task()))
        }
        false => format!("---\n{}", yaml::of_extended_lrp(&service.manifest)),
    });
    volumes.chain(secrets).chain(documents).collect()
}

/// Converts the stack in `/project` from files in memory, by absolute path, for the fuzzer. Returns the
/// manifests as `convert` prints them, unless there is an error, and the lines with the findings.
pub fn convert_compose_files(files: &BTreeMap<PathBuf, Vec<u8>>) -> (Option<String>, Vec<String>) {
    let findings = Findings::default();
    let loader = Loader::new(files, &findings, Variables::new(), Path::new("/project"));
    let is_classic = false;
    let project = converted(loader, &Selection::default(), is_classic);
    let manifests = if findings.has_errors() { None } else { Some(as_yaml(&project)) };
    (manifests, findings.into_lines())
}

/// Converts a node to JSON. It doubles each `$`, so that the result is a compose file again.
fn merged_json(node: &Node) -> Value {
    match &node.value {
        load::Value::Null => Value::Null,
        load::Value::Text(text) => text.replace('$', "$$").into(),
        load::Value::List(items) => items.iter().map(merged_json).collect(),
        load::Value::Mapping(entries) => {
            entries.iter().map(|entry| (&*entry.name, merged_json(entry))).collect()
        }
    }
}

/// Whether a command has only the name of a stack.
pub fn has_only_stack_name(selection: &Selection) -> Result<bool, Error> {
    Ok(selection.project_name.is_some()
        && !local_loader(selection, &Findings::default())?.has_file(selection))
}

/// The manifests of a stack, as JSON and as YAML.
pub fn manifests(selection: &Selection, observer: &mut dyn Observer) -> Result<(Value, String), Error> {
    let is_classic = false;
    read_project(selection, is_classic, observer).map(|project| (as_json(&project), as_yaml(&project)))
}

/// Returns the files of a stack merged into one JSON document, with variables interpolated and without inactive
/// services.
pub fn merged(selection: &Selection, observer: &mut dyn Observer) -> Result<Value, Error> {
    let findings = Findings::default();
    let mut loader = local_loader(selection, &findings)?;
    let is_classic = false;
    let loaded =
        loader.load(selection).map(|document| (convert::project(&loader, &document, is_classic), document));
    findings.report(observer)?;
    let (project, document) = loaded.ok_or_else(unreadable)?;
    let mut file = merged_json(&document.root);
    file["name"] = json!(project.name);
    if let Some(services) = file["services"].as_object_mut() {
        services.retain(|name, _| !project.inactive.contains(name));
    }
    Ok(file)
}

fn unreadable() -> Error {
    Error::refused("cannot read the stack", "capstan compose config")
}
