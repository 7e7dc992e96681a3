//! `capstan spec push DIR`.

use std::path::PathBuf;

use capstan_client::{
    cluster::{SpecText, SpecsPush, SpecsPushed},
    words::count,
};
use capstan_formats::spec::{SpecFiles, lint};

use super::{
    cluster::{self, Files},
    lint::{job_types, show},
    note_ignored_files,
    project::InProject,
};
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    ports::SpecTools,
    text::{escape, quoted_path},
};

#[derive(Debug, clap::Args)]
pub struct Push {
    /// Directory with all specs; the push removes all others, except those of other projects
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Directory with the job plugins, to check the args of their jobs; the command calls their `describe`
    #[arg(long, value_name = "DIR", env = "CAPSTAN_JOBS_DIRECTORY")]
    jobs: Option<PathBuf>,
    /// Let an empty directory remove all specs of the cluster
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    scope: InProject,
    #[command(flatten)]
    consent: Consent,
}

/// Lints a directory, shows how it differs from the cluster's specs, and replaces these after a confirmation. The push
/// fails if the cluster's specs have changed in the meantime.
pub(super) async fn run(
    push: &Push,
    options: &CallOptions,
    tools: &dyn SpecTools,
    console: &mut Console,
) -> Result<(), Failure> {
    let SpecFiles { files: local_files, passed_over } = tools.read(&push.directory)?;
    note_ignored_files(&passed_over, console)?;
    let linted = lint(
        local_files.iter().map(|(path, text)| (path, text.as_ref().map_err(Clone::clone))),
        &job_types(push.jobs.as_deref(), tools).await?,
    )
    .in_project(push.scope.project.as_deref());

    let removes_all = local_files.is_empty() && passed_over.is_empty();
    // An empty directory may be a failed checkout in a CI job. A project needs no flag: scripts of 0.4.0 rely on that.
    if removes_all && !push.allow_empty && push.scope.project.is_none() {
        return Err(Failure::new(
            Exit::Refused,
            format!("{} is empty; nothing was pushed", push.directory.display()),
            "name a directory with request specs, or add --allow-empty to remove all specs and their triggers",
        ));
    }
    if linted.sequences.is_empty() && linted.is_ok() && !removes_all {
        let message = format!("{} has no request specs", push.directory.display());
        return Err(Failure::new(Exit::Refused, message, "name a directory with request specs"));
    }
    if !linted.findings.is_empty() && options.output == Output::Table {
        show(&linted.findings.iter().collect::<Vec<_>>(), console)?;
    }
    if !linted.is_ok() {
        return Err(Failure::new(
            Exit::Refused,
            "the specs have errors; nothing was pushed",
            format!("capstan spec lint {}", quoted_path(&push.directory)),
        ));
    }

    let files: Files = local_files.into_iter().filter_map(|(path, text)| Some((path, text.ok()?))).collect();
    let client = push.scope.client(options).await?;
    push.scope.warn_of_cluster_wide_rights(linted.built(), &client, console).await?;
    let current = cluster::current(&client).await?;
    let expected_version = current.as_ref().map(|current| current.version.version.clone());
    let current_files = current.map(|current| cluster::files(current.files)).unwrap_or_default();
    if current_files == files
        && let Some(version) = expected_version.clone()
    {
        return cluster::show_pushed(&SpecsPushed { version, changed: false }, options.output, console);
    }

    if options.output == Output::Table {
        cluster::show_changes(&current_files, &files, options.output, console)?;
    }
    let files_changed = count(cluster::changes(&current_files, &files).len() as u64, "file");
    confirm::ask(&format!("Push this? {files_changed} changed."), push.consent, console)?;
    let files = files.into_iter().map(|(path, text)| SpecText { path, text }).collect();
    let pushed = if removes_all {
        client.remove_specs(expected_version.as_deref()).await
    } else {
        client.push_specs(&SpecsPush { files }, expected_version.as_deref()).await
    };
    cluster::show_pushed(&pushed.map_err(cluster::change_failure)?, options.output, console)?;

    let project_requests =
        linted.built().filter(|sequence| sequence.is_request && sequence.project.is_some());
    let names: Vec<&str> = project_requests.map(|sequence| &*sequence.name).collect();
    if !names.is_empty() {
        console.note(&escape::line(&format!("request types: {}", names.join(", "))))?;
    }
    Ok(())
}
