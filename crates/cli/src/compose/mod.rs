//! `capstan compose`: runs the services of a compose file (compose-spec.io) as LRPs and tasks.
//!
//! `load` merges the files, `convert` makes manifests of them, `place` chooses cells, `images` builds, `plan`
//! compares the result with the cluster, and `starter` executes that for `up`. The cluster stores no project: a project
//! is a domain, and `deployed` keeps what later commands need in the annotations of its LRPs.

mod certificates;
mod classic;
mod config;
mod control;
mod convert;
mod deployed;
mod down;
mod due;
mod finding;
mod images;
mod load;
mod logs;
mod one_off;
mod ownership;
mod pack;
mod place;
mod plan;
mod planner;
mod ps;
mod starter;
mod step;
#[cfg(test)]
mod tests;
mod up;
mod watch;

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use capstan_client::short::yaml;
use serde_json::{Value, json};

pub(crate) use self::load::joined;
pub use self::step::{ComposeStep, ComposeStepError};
use self::{
    convert::Project,
    finding::{Findings, Origin},
    load::{Loader, LocalDisk, Selection, Variables},
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::quoted,
};

#[derive(Debug, clap::Args)]
pub struct Compose {
    #[command(flatten)]
    selection: Selection,
    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ComposeCommand {
    /// Create or update the services, and wait until they are healthy
    #[command(after_help = crate::EXIT_CODES)]
    Up(up::Up),
    /// Show the effect that `up` would have, and change nothing
    Plan(plan::Wishes),
    /// Remove the services; their volumes stay
    #[command(after_help = crate::EXIT_CODES)]
    Down(down::Down),
    /// List the services with their states and addresses
    Ps(ps::Ps),
    /// Run a command in a new container of a service
    #[command(after_help = crate::exec::EXIT_CODES)]
    Run(one_off::RunOnce),
    /// Run a command in a running container of a service
    #[command(after_help = crate::exec::EXIT_CODES)]
    Exec(one_off::ExecInService),
    /// Restart services with the manifests that they have
    Restart(control::Targets),
    /// Stop services, and keep their manifests and volumes
    Stop(control::Targets),
    /// Start the services that have stopped
    Start(control::Targets),
    /// Build and upload the images, for the next `up`
    Build(images::BuildImages),
    /// Read the tags of the images again, for the next `up`
    Pull(control::Pull),
    /// Check the files, and print them as one; needs no cluster
    Config(config::ShowConfig),
    /// Show the output of services
    Logs(logs::Logs),
    /// Print the manifests of the services; needs no cluster
    Convert,
}

impl Compose {
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self.command, ComposeCommand::Logs(_))
    }
}

pub(crate) async fn run(
    compose: Compose,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let selection = &compose.selection;
    match &compose.command {
        ComposeCommand::Up(args) => up::run(args, selection, options, console).await,
        ComposeCommand::Plan(wishes) => plan::run(wishes, selection, options, console).await,
        ComposeCommand::Down(args) => down::run(args, selection, options, console).await,
        ComposeCommand::Run(args) => {
            Box::pin(one_off::run(args, selection, options, console)).await.map_err(crate::exec::not_started)
        }
        ComposeCommand::Exec(args) => {
            one_off::exec(args, &project_name(selection, console)?, options, console)
                .await
                .map_err(crate::exec::not_started)
        }
        ComposeCommand::Restart(args) | ComposeCommand::Start(args) => {
            let restarts = matches!(compose.command, ComposeCommand::Restart(_));
            control::start(args, restarts, &project_name(selection, console)?, options, console).await
        }
        ComposeCommand::Stop(args) => {
            control::stop(args, &project_name(selection, console)?, options, console).await
        }
        ComposeCommand::Build(args) => images::run(args, selection, options, console).await,
        ComposeCommand::Pull(args) => control::pull(args, selection, options, console).await,
        ComposeCommand::Config(args) => config::run(args, selection, options.output, console),
        ComposeCommand::Ps(args) => {
            ps::list(args, &project_name(selection, console)?, options, console).await
        }
        ComposeCommand::Logs(args) => {
            logs::run(args, &project_name(selection, console)?, options, console).await
        }
        ComposeCommand::Convert => show(&read_project(selection, false, console)?, options.output, console),
    }
}

fn local_loader<'a>(selection: &'a Selection, findings: &'a Findings) -> Result<Loader<'a>, Failure> {
    if let Some(step) = selection.step.as_deref() {
        return Ok(Loader::new(step, findings, step.variables.clone(), &step.dir));
    }
    let variables =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Ok(Loader::new(&LocalDisk, findings, variables.collect(), &env::current_dir()?))
}

fn converted(mut loader: Loader<'_>, selection: &Selection, is_classic: bool) -> Project {
    let Some(document) = loader.load(selection) else { return Project::default() };
    let mut project = convert::project(&loader, &document, is_classic);
    if let Some(step) = &selection.step {
        step::replace_builds(&mut project, &step.images, &selection.named, loader.findings);
    }
    project
}

/// Adds the data that the cluster has. It reads no file, because a pipe can be read only once.
async fn with_existing_data(
    selection: &Selection,
    client: &capstan_client::Client,
) -> Result<Selection, Failure> {
    let existing = deployed::ExistingData::read(client).await?;
    Ok(Selection { existing, ..selection.clone() })
}

/// The project as 0.3.0 converted it.
fn classic_project(selection: &Selection) -> Result<Project, Failure> {
    Ok(converted(local_loader(selection, &Findings::default())?, selection, true))
}

/// Reports all findings, and fails if one is an error.
fn read_project(selection: &Selection, is_classic: bool, console: &mut Console) -> Result<Project, Failure> {
    let findings = Findings::default();
    let project = converted(local_loader(selection, &findings)?, selection, is_classic);
    findings.report(console)?;
    Ok(project)
}

/// A running project can be shown and removed although its files are gone or have errors.
fn project_name(selection: &Selection, console: &mut Console) -> Result<String, Failure> {
    let findings = Findings::default();
    let name = match &selection.project_name {
        Some(name) => findings.keep(load::checked_name(name, &Origin::of_file("--project-name", 0))),
        None => local_loader(selection, &findings)?.load(selection).map(|document| document.name),
    };
    if name.is_none() {
        findings.report(console)?;
    }
    name.ok_or(Failure::Shown(Exit::Refused))
}

fn show(project: &Project, output: Output, console: &mut Console) -> Result<(), Failure> {
    match output {
        Output::Json => console.json(&as_json(project))?,
        Output::Table => console.line(as_yaml(project).trim_end())?,
    }
    Ok(())
}

fn as_json(project: &Project) -> Value {
    let services = || project.services.iter();
    let lrps: Vec<_> =
        services().filter(|service| !service.is_task).map(|service| &service.manifest).collect();
    let tasks: Vec<_> = services().filter(|service| service.is_task).map(convert::Service::task).collect();
    let (volumes, secrets) = (Vec::from_iter(project.volumes.keys()), Vec::from_iter(project.secrets.keys()));
    json!({ "project": project.name, "volumes": volumes, "secrets": secrets, "lrps": lrps, "tasks": tasks })
}

/// The commands that must come first, and a document for each service in the order of their dependencies.
fn as_yaml(project: &Project) -> String {
    let cell = project.home.as_ref().map_or_else(|| "CELL".to_owned(), |(cell, _)| quoted(cell));
    let volumes =
        project.volumes.keys().map(|name| format!("# capstan volume create {name} --cell {cell}\n"));
    let secrets = project.secrets.keys().map(|name| format!("# capstan secret put {name}\n"));
    let documents = project.services.iter().map(|service| match service.is_task {
        true => {
            format!("---\n# a task, for capstan task create\n{}", yaml::of_extended_task(&service.task()))
        }
        false => format!("---\n{}", yaml::of_extended_lrp(&service.manifest)),
    });
    volumes.chain(secrets).chain(documents).collect()
}

/// Converts the project in `/project` from files in memory, by absolute path, for the fuzzer. Returns the
/// manifests as `convert` prints them, unless there is an error, and the lines with the findings.
pub fn convert_compose_files(files: &BTreeMap<PathBuf, Vec<u8>>) -> (Option<String>, Vec<String>) {
    let findings = Findings::default();
    let loader = Loader::new(files, &findings, Variables::new(), Path::new("/project"));
    let project = converted(loader, &Selection::default(), false);
    ((!findings.has_errors()).then(|| as_yaml(&project)), findings.into_lines(|_, word| word.to_owned()))
}
