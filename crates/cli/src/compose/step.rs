//! The `compose` step of pipelines. One machine packs the files that the project reads, and a server runs `up` on them.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_client::{Client, Image};
use capstan_model::requests::steps::{REQUEST_ID, is_project_name};
use capstan_os::{Draft, archive::Packer};
use serde::{Deserialize, Deserializer};

use super::{
    certificates,
    convert::Project,
    finding::{Findings, Origin},
    load::{Disk, Selection, StepFiles, Variables, joined},
    plan::Wishes,
    ps, up,
};
use crate::{
    confirm::Consent,
    console::Console,
    failure::{Exit, Failure, Message},
};

/// As in `up`, unless the step has a `timeout`.
const WAIT_SECS: u64 = 600;

/// The args of both jobs of the step.
#[derive(Default, Deserialize)]
#[serde(default)]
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

    /// Writes an archive with the files below `top` that the project reads.
    ///
    /// # Errors
    /// The project has errors, or a file cannot be packed.
    pub fn pack(&self, top: &Path, archive: &Path) -> Result<(), ComposeStepError> {
        let (files, findings) = (self.files(top)?, Findings::default());
        let selection = self.selection(&files);
        super::converted(super::local_loader(&selection, &findings)?, &selection, false);
        // The server prints the notes.
        if findings.has_errors() {
            findings.report(&mut Console::of_process())?;
        }
        // The node has another user. No third one can enter the directory of the archive.
        let mut draft = Draft::create(archive.with_extension("part"), 0o644, &[])?.ignore_umask()?;
        let mut select = |path: &Path| files.select(path);
        if let Ok((_, Some(error))) | Err(error) = Packer::pack(&files.top, &mut select, &mut draft.file) {
            return Err(ComposeStepError(format!("cannot pack the files of the project: {error}")));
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
    ) -> Result<BTreeMap<String, Vec<String>>, ComposeStepError> {
        let (wishes, selection) = (self.wishes(), self.selection(&self.files(top)?));
        let (wait_max, console) =
            (Duration::from_secs(self.wait_secs.unwrap_or(WAIT_SECS)), &mut Console::of_process());
        let deploy = async {
            let plan =
                up::execute(&wishes, wait_max, Consent { yes: false }, &selection, client, console).await?;
            let certified = certificates::wait(&plan, wait_max, client, console).await;
            certified.and(ps::urls(&self.project, client, console).await)
        };
        Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(deploy)?)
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

    fn wishes(&self) -> Wishes {
        let mut wishes = Wishes {
            services: self.services.clone(),
            pull: self.pull,
            remove_orphans: self.remove_orphans,
            request: self.variables.get(REQUEST_ID).cloned(),
            ..Wishes::default()
        };
        wishes.images.no_build = true;
        wishes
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

/// Gives each image to its service, and to those that share the build of that service.
pub(super) fn replace_builds(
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
                Origin::of_file("images", 0).error(format!("there is no service {name}"), "correct the step"),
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

impl From<Failure> for ComposeStepError {
    fn from(failure: Failure) -> Self {
        Self(match failure {
            Failure::Message(Message { exit: Exit::Usage, text, .. }) => {
                format!("{text}\nnext: read the output of the step, and run capstan compose up once by hand")
            }
            Failure::Message(Message { text, next, .. }) => format!("{text}\nnext: {next}"),
            Failure::Shown(_) => "up has failed; its output has the reason".to_owned(),
            Failure::Io(error) => error.to_string(),
        })
    }
}

impl From<io::Error> for ComposeStepError {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}
