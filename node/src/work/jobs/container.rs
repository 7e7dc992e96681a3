//! `container`: runs a program in an image.
//!
//! Its tries need the launcher of steps, so the actor of a try prepares them, and calls [`work`].

use std::{borrow::Cow, io, path::PathBuf};

use capstan_container::request::Launch;
use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    job::CONTAINER_JOB,
    json::{JsonMap, JsonText},
    steps::{JobImage, Process},
};
use futures::future::{BoxFuture, FutureExt, ready};
use serde_json::Value;

use super::{ArgError, Description, JobType, Run, RunInput, optional_text_arg, text_arg};
use crate::work::images::Images;

/// A plugin may have this name too, because 0.2.0 had no such type. It then replaces this one.
pub(crate) const NAME: &str = CONTAINER_JOB;

/// The `container` job type.
#[derive(Debug, Clone, Copy)]
pub struct Container;

/// The settings with which a node runs the containers of jobs.
pub trait Containers: Send + Sync {
    /// A container without a directory, a command, variables and mounts. The launcher adds those.
    fn launch_for_job(&self, image: &JobImage, name: String) -> Launch;

    /// Whether the machine had buildah when the node started.
    fn can_build(&self) -> bool;

    /// Ready when the files of networks are up to date. A worker learns of a network or a policy with the job that needs it.
    fn refresh_networks(&self) -> BoxFuture<'_, io::Result<()>> {
        ready(Ok(())).boxed()
    }

    /// Takes back the files of a workspace from a container that was killed.
    fn reclaim(&self, _dir: PathBuf) -> BoxFuture<'_, io::Result<()>> {
        ready(Ok(())).boxed()
    }
}

impl Containers for Images {
    fn launch_for_job(&self, JobImage { image, network }: &JobImage, name: String) -> Launch {
        let network = network.as_deref().map(|network| self.membership(network));
        Launch { network, is_of_job: true, ..self.launch(image.to_string(), Default::default(), name) }
    }

    fn can_build(&self) -> bool {
        self.has_buildah
    }

    fn refresh_networks(&self) -> BoxFuture<'_, io::Result<()>> {
        self.networks.prepare_start().boxed()
    }

    fn reclaim(&self, dir: PathBuf) -> BoxFuture<'_, io::Result<()>> {
        self.reclaim_files(dir).boxed()
    }
}

impl JobType for Container {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed(NAME), idempotent: false }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::needing(&["image"])).boxed()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(work(&args).map(|_| CreateOutput::default()).map_err(CreateError::from)).boxed()
    }

    fn needs_images(&self) -> bool {
        true
    }

    fn run(&self, _: RunInput) -> Run {
        Run::not_started("the try of a container was not prepared")
    }
}

/// The command and the container of a job with these args. An empty command stands for that of the image.
///
/// # Errors
/// An arg is wrong.
pub(crate) fn work(args: &JsonMap) -> Result<(Vec<String>, Process), ArgError> {
    let image = JobImage::new(&text_arg(args, "image")?, optional_text_arg(args, "network")?)?;
    let program = optional_text_arg(args, "cmd")?.filter(|cmd| !cmd.trim().is_empty());
    // The arg `args` is a list, or a string that is split at whitespace.
    let program_args: Vec<String> = match args.get("args").map(JsonText::to_value) {
        Some(list @ Value::Array(_)) => serde_json::from_value(list)
            .map_err(|_| ArgError::content("args", "expected a list of strings"))?,
        _ => optional_text_arg(args, "args")?
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned)
            .collect(),
    };
    if program.is_none() && !program_args.is_empty() {
        return Err(ArgError::ArgsWithoutCommand);
    }
    let command =
        program.map(|program| program.trim_end().to_owned()).into_iter().chain(program_args).collect();
    Ok((command, Process { image: Some(image), ..Process::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::jobs::tests::args;

    fn command(object: &str) -> Result<Vec<String>, String> {
        work(&args(object)).map(|(command, _)| command).map_err(|error| error.to_string())
    }

    #[test]
    fn the_command_is_words_a_list_or_that_of_the_image() {
        assert_eq!(command(r#"{"image":"alpine"}"#), Ok(vec![]));
        assert_eq!(command(r#"{"image":"alpine","cmd":"ls","args":"-l /"}"#).unwrap(), ["ls", "-l", "/"]);
        assert_eq!(command(r#"{"image":"alpine","cmd":"ls","args":["a b"]}"#).unwrap(), ["ls", "a b"]);
    }

    #[test]
    fn errors_name_the_arg() {
        assert_eq!(command("{}"), Err("required arg image is not set".into()));
        assert!(command(r#"{"image":"A"}"#).unwrap_err().starts_with("image A: "));
        assert!(command(r#"{"image":"a","network":"../b"}"#).unwrap_err().starts_with("network ../b: "));
        assert!(command(r#"{"image":"a","args":"-l"}"#).unwrap_err().contains("without cmd"));
    }
}
