//! Runs the user's docker, podman or buildah, which has their caches and logins.

use std::{
    fs, io,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use clap::ValueEnum;

use super::{
    archive,
    packed::{PackedImage, private_dir},
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
};

/// A client hangs while the virtual machine of its engine does.
const PROBE_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct BuilderChoice {
    /// Program that builds and keeps your images [default: the first of these that works]
    #[arg(long, env = "CAPSTAN_BUILDER", value_name = "PROGRAM")]
    builder: Option<Builder>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Builder {
    Docker,
    Podman,
    Buildah,
}

/// The input of a build.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Recipe {
    /// A directory or a URL.
    pub(crate) context: String,
    /// The text of the Dockerfile, if it is no file.
    pub(crate) inline: Option<String>,
    /// All builders know them.
    pub(crate) flags: Vec<String>,
    /// The values of secrets, which other users could read in a command line.
    pub(crate) env: Vec<(String, String)>,
    /// Whether it reads the tags of its base images again.
    pub(crate) pull: bool,
}

impl Recipe {
    /// buildah and podman reuse the layer of such a `RUN` even if the files have changed (buildah#5400, buildah#6609).
    pub(super) fn has_bind_mount(&self) -> bool {
        let named = self.flags.iter().filter_map(|flag| flag.strip_prefix("--file="));
        let mut files = named.chain(["Containerfile", "Dockerfile"]);
        let read = |file: &str| fs::read_to_string(Path::new(&self.context).join(file)).ok();
        let text = self.inline.clone().or_else(|| files.find_map(read)).unwrap_or_default();
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let mut mounts = lines.flat_map(str::split_whitespace).filter(|word| word.starts_with("--mount="));
        mounts.any(|mount| mount.contains("type=bind") || !mount.contains("type="))
    }
}

impl BuilderChoice {
    pub(crate) async fn find(self) -> Result<Builder, Failure> {
        let mut lines = vec!["no builder works on this machine".to_owned()];
        for builder in
            Builder::value_variants().iter().filter(|it| self.builder.is_none_or(|own| own == **it))
        {
            match builder.probe(&["info"]).await {
                Ok(()) => return Ok(*builder),
                Err(reason) => lines.push(format!("{}: {reason}", builder.name())),
            }
        }
        Err(Failure::new(Exit::Refused, lines.join("\n  "), "install or start docker, podman or buildah"))
    }
}

impl Builder {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    fn command(self, args: &[&str]) -> Command {
        let mut command = Command::new(self.name());
        // The default format has no `HEALTHCHECK`. Unlike a flag, this also reaches a podman that is called docker.
        command.args(args).env("BUILDAH_FORMAT", "docker").stdin(Stdio::null());
        command
    }

    async fn probe(self, args: &[&str]) -> Result<(), String> {
        let mut command = tokio::process::Command::from(self.command(args));
        match tokio::time::timeout(PROBE_TIME, command.kill_on_drop(true).output()).await {
            Ok(Ok(output)) if output.status.success() => Ok(()),
            Ok(Ok(output)) => Err(String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")),
            Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Err("not installed".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no response within {} s", PROBE_TIME.as_secs())),
        }
    }

    /// Shows the builder's output on standard error. Returns a name of the result, for [`Self::export`].
    pub(crate) async fn build(
        self,
        recipe: &Recipe,
        tag: &str,
        platform: &str,
        console: &mut Console,
    ) -> Result<String, Failure> {
        let (dir, is_docker) = (private_dir()?, self == Self::Docker);
        let (id, inline) = (dir.path().join("id"), dir.path().join("Dockerfile"));
        let mut command = self.command(&["build", "--tag", tag, "--platform", platform]);
        if !is_docker {
            command.args(["--layers", "--force-rm", "--iidfile"]).arg(&id);
        } else if self.probe(&["build", "--load", "--help"]).await.is_ok() {
            // Some drivers of buildx would leave the tag at an earlier image. The legacy builder has no such flag.
            command.arg("--load");
        }
        if let Some(text) = &recipe.inline {
            fs::write(&inline, text)?;
            command.arg("--file").arg(inline);
        }
        command.args(recipe.pull.then_some(if is_docker { "--pull" } else { "--pull-always" }));
        command.args(&recipe.flags);
        if !is_docker && recipe.has_bind_mount() {
            let effect = "so each build starts anew and restarts the service; COPY avoids that";
            console.note(&format!(
                "note: the cache of {} misses changes in RUN --mount=type=bind, {effect}",
                self.name()
            ))?;
            command.arg("--no-cache");
        }
        command.arg("--").arg(&recipe.context).envs(recipe.env.iter().cloned());
        console.note(&format!("{tag}: building with {} for {platform}", self.name()))?;
        // Only with the terminal itself does a builder show its progress in place.
        let status = tokio::process::Command::from(command).stdout(io::stderr()).status().await?;
        if !status.success() {
            let text = format!("{} could not build {tag} ({status}); no service has changed", self.name());
            return Err(Failure::new(Exit::Refused, text, "correct what its output above reports"));
        }
        // With containerd's store, Docker does not always find an image by the id that it reports.
        Ok(if is_docker { tag.to_owned() } else { fs::read_to_string(id)?.trim().to_owned() })
    }

    pub(crate) fn export(self, image: &str, platform: &str) -> Result<PackedImage, Failure> {
        let mut command = match self {
            Self::Docker | Self::Podman => self.command(&["save", "--", image]),
            Self::Buildah => self.command(&["push", "--quiet", "--", image, "docker-archive:/dev/stdout"]),
        };
        let exported = tempfile::tempfile().and_then(|file| {
            let output = command.stdout(file.try_clone()?).output()?;
            let reason = String::from_utf8_lossy(&output.stderr);
            if output.status.success() { archive::read(file) } else { Err(io::Error::other(reason.trim())) }
        });
        let packed = exported.map_err(|error| {
            let name = self.name();
            let next = format!("check that {name} images lists it, and that $TMPDIR has room for it twice");
            Failure::new(Exit::Refused, format!("cannot export {image} from {name}: {error}"), next)
        })?;
        packed.check_platform(image, platform).map(|()| packed)
    }
}
