//! The `compose` step of pipelines. One machine packs the files that the stack reads, and a server runs `up` on them.

mod commands;
mod log;

use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_client::{
    Client, Image,
    cluster::{ReleaseFailure, ReleaseFailureKind},
    words::plain,
};
use capstan_model::requests::steps::{REQUEST_ID, is_project_name};
use capstan_os::{DraftFile, archive::Packer};
use futures::StreamExt;
use serde::{Deserialize, Deserializer};
use tokio::runtime::Runtime;

use self::log::StepLog;
use crate::{
    ALL_SERVICES, Error, Observer, certificates,
    convert::Project,
    deployed::{self, DeployedLrp},
    files,
    finding::{Findings, KeyLocation},
    load::{Disk, Selection, StepFiles, Variables, join_normalized},
    plan::UpOptions,
    up,
};

/// As in `up`, unless the step has a `timeout`.
const WAIT_SECS: u64 = 600;

/// Without these keys `down` removes everything, which an empty list must not mean.
const DOWN_FILTERS: [&str; 2] = ["services", "profiles"];

/// The args of a pipeline's `compose` step, which both of its jobs get.
#[derive(Default, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are the keys of the step")]
pub struct ComposeStep {
    project: String,
    #[serde(deserialize_with = "strings")]
    file: Vec<String>,
    #[serde(deserialize_with = "strings")]
    env_file: Vec<String>,
    #[serde(deserialize_with = "strings")]
    profiles: Vec<String>,
    #[serde(deserialize_with = "strings")]
    services: Vec<String>,
    images: BTreeMap<String, String>,
    pull: bool,
    remove_orphans: bool,
    atomic: bool,
    message: serde_json::Value,
    hide_data: bool,
    replace_data: bool,
    /// The service, and then the command.
    run: Vec<serde_json::Value>,
    /// `true`, or the number of a release.
    #[serde(deserialize_with = "present")]
    rollback: Option<serde_json::Value>,
    down: bool,
    volumes: bool,
    wait_secs: Option<u64>,
    dir: PathBuf,
    variables: Variables,
}

/// What a step does with its stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepCommand {
    Up,
    Run,
    Rollback,
    Down,
}

/// The error of a try: its reason, and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ComposeStepError(String);

impl ComposeStep {
    /// Parses and validates the args of a step.
    ///
    /// # Errors
    /// An expression has given a wrong value.
    pub fn parse(json: &str) -> Result<Self, ComposeStepError> {
        let invalid = |error| ComposeStepError(format!("compose: {error}"));
        let args: serde_json::Value = serde_json::from_str(json).map_err(invalid)?;
        let step = Self::deserialize(&args).map_err(invalid)?;
        let is_empty = |key: &&str| args[*key].as_array().is_some_and(Vec::is_empty);
        if step.down
            && let Some(key) = DOWN_FILTERS.into_iter().find(is_empty)
        {
            return Err(ComposeStepError(format!(
                "{key}: the list is empty, so nothing is removed\nnext: skip the step with 'if', or leave '{key}' out to remove all services"
            )));
        }
        if !is_project_name(&step.project) {
            return Err(ComposeStepError(format!(
                "project: '{}' is not a name of a-z, 0-9, - and _",
                step.project
            )));
        }
        step.images()?;
        step.rollback_target()?;
        Ok(step)
    }

    pub fn command(&self) -> StepCommand {
        if !self.run.is_empty() {
            StepCommand::Run
        } else if self.rollback.is_some() {
            StepCommand::Rollback
        } else if self.down {
            StepCommand::Down
        } else {
            StepCommand::Up
        }
    }

    /// Writes an archive with the files below `top` that the stack reads.
    ///
    /// # Errors
    /// The stack has errors, or a file cannot be packed.
    pub fn pack(&self, top: &Path, archive: &Path, log: &mut dyn Write) -> Result<(), ComposeStepError> {
        let files = self.files(top)?;
        let findings = Findings::default();
        let selection = self.selection(&files);
        let is_classic = false;
        // Converting the stack makes `files` note each path that it reads. The result is not needed.
        files::converted(files::local_loader(&selection, &findings)?, &selection, is_classic);
        // Report only if there are errors. Otherwise the server prints the notes when it deploys.
        if findings.has_errors() {
            let has_consent = false;
            findings.report(&mut StepLog::new(log, has_consent))?;
        }
        // The archive is world-readable because the node runs as another user. Nobody else can enter its directory.
        let mut draft = DraftFile::create(archive.with_extension("part"), 0o644, &[])?.ignore_umask()?;
        let mut select = |path: &Path| files.select(path);
        if let Ok((_, Some(error))) | Err(error) = Packer::pack(&files.top, &[], &mut select, &mut draft.file)
        {
            return Err(ComposeStepError(format!("cannot pack the files of the stack: {error}")));
        }
        Ok(draft.rename(archive)?)
    }

    /// Runs `up`, and returns the URLs of each service.
    ///
    /// # Errors
    /// Those of `up`.
    pub fn deploy(
        &self,
        top: &Path,
        client: &Client,
        log: &mut dyn Write,
    ) -> Result<BTreeMap<String, Vec<String>>, ComposeStepError> {
        let options = self.options();
        let selection = self.selection(&self.files(top)?);
        let observer: &mut dyn Observer = &mut StepLog::new(log, self.hide_data).with_signals(client);
        let deploy = async {
            let sites = up::up(&options, &selection, client, observer).await?.sites;
            let mut signals = observer.signals();
            tokio::select! {
                certified = certificates::wait(&sites, options.wait_max, client, observer) => certified?,
                _ = signals.next() => return Err(Error::refused("the step was stopped after its release", "capstan ingress ls")),
            }

            // Tasks are listed too, without URLs.
            let tasks = deployed::tasks(client, &self.project).await?;
            let mut urls = BTreeMap::from_iter(tasks.into_iter().map(|(name, _)| (name, Vec::new())));
            for DeployedLrp { marker, lrp, .. } in
                deployed::named(client, &self.project, ALL_SERVICES).await?
            {
                let routes = client.explain_lrp(&lrp.process_guid).await?.routes;
                for problem in routes.iter().filter_map(|route| route.problem.as_ref()) {
                    observer.warn(format!("{}: {problem}", marker.service));
                }
                let service_urls = Vec::from_iter(routes.into_iter().filter_map(|route| route.url));
                let image = match Image::from_rootfs(&lrp.rootfs) {
                    Some(Ok(image)) => image.to_string(),
                    _ => lrp.rootfs,
                };
                observer.status(format!("{}: {image} {}", marker.service, service_urls.join(" ")).trim_end());
                urls.insert(marker.service, service_urls);
            }
            Ok::<_, Error>(urls)
        };
        Ok(runtime()?.block_on(deploy)?)
    }

    fn images(&self) -> Result<BTreeMap<String, Image>, ComposeStepError> {
        let parse = |(service, image): (&String, &String)| match image.parse::<Image>() {
            Ok(image) => Ok((service.clone(), image)),
            Err(error) => {
                Err(ComposeStepError(format!("images.{service}: '{image}' is not an image: {error}")))
            }
        };
        self.images.iter().map(parse).collect()
    }

    fn options(&self) -> UpOptions {
        let wait_secs = match self.wait_secs {
            // The step's timeout ends the process, so leave half of it for the rollback.
            Some(secs) if self.atomic => secs / 2,
            Some(secs) => secs,
            None => WAIT_SECS,
        };
        let mut options = UpOptions {
            services: self.services.clone(),
            pull: self.pull,
            remove_orphans: self.remove_orphans,
            atomic: self.atomic,
            replace_data: self.replace_data,
            message: if self.message.is_null() { String::new() } else { plain(&self.message) },
            wait_max: Duration::from_secs(wait_secs),
            request: self.variables.get(REQUEST_ID).cloned(),
            ..UpOptions::default()
        };
        options.images.no_build = true;
        options
    }

    /// Builds the files, variables and images that the stack sees below `top`. Fails if the step's `dir` is unreadable.
    fn files(&self, top: &Path) -> Result<Arc<StepFiles>, ComposeStepError> {
        let top = top.canonicalize()?;
        let dir = join_normalized(&top, &self.dir);
        let mut variables = self.variables.clone();
        variables.insert("PWD".to_owned(), dir.display().to_string());
        let files = StepFiles { top, dir, variables, images: self.images()?, ..StepFiles::default() };
        match files.entry(&files.dir) {
            Ok(_) => Ok(Arc::new(files)),
            Err(error) => Err(ComposeStepError(format!("dir: cannot read {}: {error}", self.dir.display()))),
        }
    }

    fn selection(&self, files: &Arc<StepFiles>) -> Selection {
        Selection {
            files: self.file.iter().map(PathBuf::from).collect(),
            project_name: Some(self.project.clone()),
            env_files: self.env_file.iter().map(PathBuf::from).collect(),
            profiles: self.profiles.clone(),
            named: self.services.clone(),
            step: Some(Arc::clone(files)),
            ..Selection::default()
        }
    }
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Gives each image to its service, and to those that share the build of that service. A step builds nothing, so it
/// is an error if a selected service still needs a build.
pub(crate) fn replace_builds(
    project: &mut Project,
    images: &BTreeMap<String, Image>,
    named: &[String],
    findings: &Findings,
) {
    let mut by_tag = BTreeMap::new();
    for (name, image) in images.iter().filter(|(name, _)| !project.inactive.contains(*name)) {
        match project.service(name) {
            Ok(service) => {
                if let Some(build) = &service.build {
                    by_tag.insert(build.tag.clone(), image);
                }
            }
            // An earlier error may be the reason why the service is missing.
            Err(_) if findings.has_errors() => {}
            Err(_) => findings.add(
                KeyLocation::of_file("images", 0)
                    .error(format!("there is no service {name}"), "correct the step"),
            ),
        }
    }
    for service in &mut project.services {
        let name = &service.name;
        let build = service.build.take();
        let shared_image = build.as_ref().and_then(|build| by_tag.get(&build.tag).copied());
        let image = images.get(name).or(shared_image);
        let required_build = build.filter(|build| !build.is_optional);
        match (image, required_build) {
            (Some(image), _) => service.manifest.lrp.rootfs = image.rootfs(),
            (None, Some(build)) if named.is_empty() || named.contains(name) => {
                let given = format!("images: {{{name}: \"${{{{ steps.STEP.image }}}}\"}}");
                findings.add(build.at.error(
                    "a compose step builds nothing",
                    format!("add a 'build' step, and write {given} in 'compose'"),
                ));
            }
            (None, build) => service.build = build,
        }
    }
}

/// Deserializes a key that is present as `Some`, even if it is null. An expression that gives null must not turn a
/// rollback into a deployment.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<serde_json::Value>, D::Error> {
    serde_json::Value::deserialize(from).map(Some)
}

/// Deserializes a list of strings, or a single string as a list of one.
fn strings<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    match serde_json::Value::deserialize(from)? {
        serde_json::Value::String(one) => Ok(vec![one]),
        list => serde_json::from_value(list).map_err(serde::de::Error::custom),
    }
}

impl From<Error> for ComposeStepError {
    fn from(error: Error) -> Self {
        Self(match &error {
            Error::Unconfirmed(question) => format!(
                "this needs consent: {question}\nnext: read the output of the step; hide_data: true agrees"
            ),
            Error::Conflicts(_)
            | Error::Release(ReleaseFailure { kind: ReleaseFailureKind::Conflict, .. }) => format!(
                "{error}\nnext: take these files out of the checkout; replace_data: true overwrites them, and keeps a copy"
            ),
            _ => format!("{error}\nnext: {}", error.next_step()),
        })
    }
}

impl From<io::Error> for ComposeStepError {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}
