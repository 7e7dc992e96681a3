//! The `compose` step of pipelines. One machine packs the files that the stack reads, and a server runs `up` on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_client::{Client, Image, words::plain};
use capstan_model::requests::steps::{REQUEST_ID, is_project_name};
use capstan_os::{DraftFile, archive::Packer};
use serde::{Deserialize, Deserializer};
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
};

use crate::{
    ConsentReply, Error, Event, Observer, certificates,
    convert::Project,
    deployed::{self, DeployedLrp},
    files,
    finding::{Findings, KeyLocation},
    load::{Disk, Selection, StepFiles, Variables, joined},
    one_off::{OneOffContainer, RunOptions},
    plan::UpOptions,
    up,
};

/// As in `up`, unless the step has a `timeout`.
const WAIT_SECS: u64 = 600;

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
    wait_secs: Option<u64>,
    dir: PathBuf,
    variables: Variables,
}

/// The error of a try: its reason, and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ComposeStepError(String);

impl ComposeStep {
    /// # Errors
    /// An expression has given a wrong value.
    pub fn parse(json: &str) -> Result<Self, ComposeStepError> {
        let step = serde_json::from_str(json).and_then(serde_json::from_value::<Self>);
        let step = step.map_err(|error| ComposeStepError(format!("compose: {error}")))?;
        if !is_project_name(&step.project) {
            return Err(ComposeStepError(format!(
                "project: '{}' is not a name of a-z, 0-9, - and _",
                step.project
            )));
        }
        step.images().map(|_| step)
    }

    /// Writes an archive with the files below `top` that the stack reads.
    ///
    /// # Errors
    /// The stack has errors, or a file cannot be packed.
    pub fn pack(&self, top: &Path, archive: &Path, log: &mut dyn Write) -> Result<(), ComposeStepError> {
        let (files, findings) = (self.files(top)?, Findings::default());
        let selection = self.selection(&files);
        files::converted(files::local_loader(&selection, &findings)?, &selection, false);
        // The server prints the notes.
        if findings.has_errors() {
            findings.report(&mut self.log(log))?;
        }
        // The node has another user. No third one can enter the directory of the archive.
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
        let (options, selection) = (self.options(), self.selection(&self.files(top)?));
        let observer: &mut dyn Observer = &mut self.log(log);
        let deploy = async {
            let sites = up::up(&options, &selection, client, observer).await?.sites;
            certificates::wait(&sites, options.wait_max, client, observer).await?;
            let mut urls = BTreeMap::from_iter(
                deployed::tasks(client, &self.project).await?.into_iter().map(|(name, _)| (name, Vec::new())),
            );
            for DeployedLrp { marker, lrp, .. } in deployed::named(client, &self.project, &[]).await? {
                let routes = client.explain_lrp(&lrp.process_guid).await?.routes;
                routes
                    .iter()
                    .filter_map(|route| route.problem.as_ref())
                    .for_each(|problem| observer.warn(format!("{}: {problem}", marker.service)));
                let own = Vec::from_iter(routes.into_iter().filter_map(|route| route.url));
                let image = Image::from_rootfs(&lrp.rootfs)
                    .and_then(Result::ok)
                    .map_or(lrp.rootfs, |image| image.to_string());
                observer.status(format!("{}: {image} {}", marker.service, own.join(" ")).trim_end());
                urls.insert(marker.service, own);
            }
            Ok::<_, Error>(urls)
        };
        Ok(runtime()?.block_on(deploy)?)
    }

    /// Whether it has the key `run`, and so deploys nothing.
    pub fn is_run(&self) -> bool {
        !self.run.is_empty()
    }

    /// Runs the command as a task of the deployed service. A stop of the step cancels the task.
    ///
    /// # Errors
    /// The service is not deployed, or the command has failed.
    pub fn run(&self, client: &Client, log: &mut dyn Write) -> Result<(), ComposeStepError> {
        let (mut words, observer) = (self.run.iter().map(plain), &mut self.log(log));
        let options = RunOptions {
            service: words.next().unwrap_or_default(),
            command: words.collect(),
            deployed: true,
            wait_max: Duration::MAX,
            ..RunOptions::default()
        };
        let selection = Selection { project_name: Some(self.project.clone()), ..Selection::default() };
        let run = async {
            let mut terminate = signal(SignalKind::terminate())?;
            let container = OneOffContainer::prepare(&options, &selection, client, observer).await?;
            container.detach(observer).await?;
            tokio::select! {
                ended = container.follow(&options.service, observer) => return ended,
                _ = terminate.recv() => client.cancel_task(container.guid()).await?,
            }
            Err(Error::refused(
                "the step was stopped, and has cancelled its command",
                "check its effects before you run it again",
            ))
        };
        Ok(runtime()?.block_on(run)?)
    }

    fn log<'a>(&self, to: &'a mut dyn Write) -> StepLog<'a> {
        StepLog {
            to,
            answer: if self.hide_data { ConsentReply::Yes } else { ConsentReply::Absent },
            waits: BTreeSet::new(),
        }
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
        let mut options = UpOptions {
            services: self.services.clone(),
            pull: self.pull,
            remove_orphans: self.remove_orphans,
            atomic: self.atomic,
            replace_data: self.replace_data,
            message: if self.message.is_null() { String::new() } else { plain(&self.message) },
            // The timeout ends the process, so a rollback needs a part of it.
            wait_max: Duration::from_secs(
                self.wait_secs.map_or(WAIT_SECS, |secs| if self.atomic { secs / 2 } else { secs }),
            ),
            request: self.variables.get(REQUEST_ID).cloned(),
            ..UpOptions::default()
        };
        options.images.no_build = true;
        options
    }

    fn files(&self, top: &Path) -> Result<Arc<StepFiles>, ComposeStepError> {
        let top = top.canonicalize()?;
        let (dir, mut variables) = (joined(&top, &self.dir), self.variables.clone());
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

/// Writes events as lines. Nobody can answer questions there.
struct StepLog<'a> {
    to: &'a mut dyn Write,
    answer: ConsentReply,
    waits: BTreeSet<String>,
}

impl Observer for StepLog<'_> {
    fn event(&mut self, event: Event) {
        if let Some(line) = event.line().filter(|line| !event.repeats() || self.waits.insert(line.clone())) {
            // The deployment works without its log.
            let _ = writeln!(self.to, "{line}");
        }
    }

    fn ask(&mut self, _: &str) -> ConsentReply {
        self.answer
    }
}

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Gives each image to its service, and to those that share the build of that service.
pub(crate) fn replace_builds(
    project: &mut Project,
    images: &BTreeMap<String, Image>,
    named: &[String],
    findings: &Findings,
) {
    let mut by_tag = BTreeMap::new();
    for (name, image) in images.iter().filter(|(name, _)| !project.inactive.contains(*name)) {
        match project.service(name) {
            Ok(service) => by_tag.extend(service.build.as_ref().map(|build| (build.tag.clone(), image))),
            Err(_) if findings.has_errors() => {}
            Err(_) => findings.add(
                KeyLocation::of_file("images", 0)
                    .error(format!("there is no service {name}"), "correct the step"),
            ),
        }
    }
    for service in &mut project.services {
        let (name, build) = (&service.name, service.build.take());
        let shared = build.as_ref().and_then(|build| by_tag.get(&build.tag).copied());
        match (images.get(name).or(shared), build.filter(|build| !build.is_optional)) {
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

/// One string counts as a list of it.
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
            Error::Conflicts(_) => format!(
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
