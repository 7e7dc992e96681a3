//! Runs the user's docker, podman or buildah, which has their caches and logins.

use std::{
    fs, io,
    process::{Command, Stdio},
    time::Duration,
};

use super::{
    Recipe, archive,
    packed::{PackedImage, private_dir},
};
use crate::{Error, Observer};

/// The timeout for probing a builder. Its command hangs if the virtual machine of its engine hangs.
const PROBE_TIME: Duration = Duration::from_secs(30);

/// The local program that builds and exports images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Builder {
    Docker,
    Podman,
    Buildah,
}

impl Builder {
    pub const ALL: [Self; 3] = [Self::Docker, Self::Podman, Self::Buildah];

    /// The chosen builder, or else the first that works.
    pub async fn find(choice: Option<Self>) -> Result<Builder, Error> {
        let mut lines = vec!["no builder works on this machine".to_owned()];
        for builder in Self::ALL.iter().filter(|builder| choice.is_none_or(|chosen| chosen == **builder)) {
            match builder.probe(&["info"]).await {
                Ok(()) => return Ok(*builder),
                Err(reason) => lines.push(format!("{}: {reason}", builder.name())),
            }
        }
        Err(Error::refused(lines.join("\n  "), "install or start docker, podman or buildah"))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
            Self::Buildah => "buildah",
        }
    }

    fn command(self, args: &[&str]) -> Command {
        let mut command = Command::new(self.name());
        // The default image format of podman and buildah has no `HEALTHCHECK`. Unlike a flag, the variable also works
        // for a podman that is installed under the name docker.
        command.args(args).env("BUILDAH_FORMAT", "docker").stdin(Stdio::null());
        command
    }

    /// Runs the builder with these arguments. The error says why it has not succeeded.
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

    /// Builds an image with the builder's command, whose output goes to standard error. Returns the image's tag
    /// (Docker) or id (podman, buildah), for [`Self::export`].
    pub(crate) async fn build(
        self,
        recipe: &Recipe,
        tag: &str,
        platform: &str,
        observer: &mut dyn Observer,
    ) -> Result<String, Error> {
        let dir = private_dir()?;
        let is_docker = self == Self::Docker;
        let id_file = dir.path().join("id");
        let temp_dockerfile = dir.path().join("Dockerfile");
        let mut command = self.command(&["build", "--tag", tag, "--platform", platform]);
        if !is_docker {
            command.args(["--layers", "--force-rm", "--iidfile"]).arg(&id_file);
        } else if self.probe(&["build", "--load", "--help"]).await.is_ok() {
            // Some drivers of buildx would leave the tag at an earlier image. The legacy builder has no such flag.
            command.arg("--load");
        }

        // An inline Dockerfile, or one with added cache keys, goes into a temporary file.
        let dockerfile_text = match recipe.with_cache_keys() {
            Some(keyed) if !is_docker => Some(keyed),
            _ => recipe.inline.clone(),
        };
        if let Some(text) = &dockerfile_text {
            fs::write(&temp_dockerfile, text)?;
            if let Some(original) = recipe.path() {
                // Builders look for `Dockerfile.dockerignore` beside the Dockerfile, so copy it along.
                for kind in ["dockerignore", "containerignore"] {
                    if let Ok(patterns) = fs::read(original.with_added_extension(kind)) {
                        fs::write(temp_dockerfile.with_added_extension(kind), patterns)?;
                    }
                }
            }
            command.arg("--file").arg(temp_dockerfile);
        }

        if recipe.pull {
            let flag = if is_docker { "--pull" } else { "--pull-always" };
            command.arg(flag);
        }
        // The temporary Dockerfile replaces the recipe's own `--file`.
        command.args(
            recipe.flags.iter().filter(|flag| dockerfile_text.is_none() || !flag.starts_with("--file=")),
        );
        if !is_docker && recipe.has_bind_mount() {
            let effect = "so each build starts anew and restarts the service; COPY avoids that";
            observer.note(format!(
                "the cache of {} misses changes in RUN --mount=type=bind, {effect}",
                self.name()
            ));
            command.arg("--no-cache");
        }

        command.arg("--").arg(&recipe.context).envs(recipe.env.iter().cloned());
        observer.status(format!("{tag}: building with {} for {platform}", self.name()));
        // Only with the terminal itself does a builder show its progress in place.
        let status = tokio::process::Command::from(command).stdout(io::stderr()).status().await?;
        if !status.success() {
            let text = format!("{} could not build {tag} ({status}); no service has changed", self.name());
            return Err(Error::refused(text, "correct what its output above reports"));
        }
        // With containerd's store, Docker does not always find an image by the id that it reports.
        Ok(if is_docker { tag.to_owned() } else { fs::read_to_string(id_file)?.trim().to_owned() })
    }

    /// Gives a built image a further name.
    pub(crate) fn tag(self, image: &str, name: &str) -> Result<(), Error> {
        let output = self.command(&["tag", image, name]).output()?;
        if output.status.success() {
            return Ok(());
        }
        let reason = String::from_utf8_lossy(&output.stderr);
        let text = format!("{} could not give {image} the name {name}: {}", self.name(), reason.trim());
        Err(Error::refused(text, "correct the image of the service"))
    }

    /// Saves an image from the builder into a temporary archive, and packs it for upload. Fails if it is not for
    /// `platform`.
    pub fn export(self, image: &str, platform: &str) -> Result<PackedImage, Error> {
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
            Error::refused(format!("cannot export {image} from {name}: {error}"), next)
        })?;
        packed.check_platform(image, platform).map(|()| packed)
    }
}
