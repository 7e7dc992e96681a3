//! Runs the processes of an instance in a container.
//!
//! The image's command is process 1, and its step is the launcher itself. Any other action gets an idle
//! container before its first step. Each of its programs then enters the container, as health commands do.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use capstan_container::{
    PROGRAM,
    request::{Bind, BindSource, Door, Enter, ImageHealth, Launch, Membership, Port},
};
use capstan_guardian::protocol::End;
use capstan_model::lrp::version::Health;
use capstan_types::Image;
use futures::future::FutureExt;

use super::{HostDriver, command::Command, contents::ContainerContents, folders::CONTAINER};
use crate::{
    images::Images,
    instance::{
        driver::{Keep, Process, ProcessEnd, Running, StepId},
        network::listen_address,
        ports::PortMapping,
        steps::Scope,
    },
    launch::SECRETS_DIRECTORY,
};

/// The directory with the secret files in a container.
const SECRETS: &str = "/run/secrets";

impl HostDriver {
    /// Pulls the image, and starts an idle container. Otherwise returns the image's health check.
    pub(super) async fn prepare_container(
        &self,
        contents: &ContainerContents,
        mounts: Vec<Bind>,
        scope: &Scope,
    ) -> Result<Option<Health>, String> {
        let images = self.images()?;
        let pulled = self.pull(images, &contents.image, &scope.at(StepId::ROOT.named("pull"))).await?;
        if contents.network.is_some() {
            // Programs such as nginx resolve names only at their start.
            images.networks.refresh().await;
        }
        let image = Image { digest: Some(pulled.digest), ..contents.image.clone() };
        self.launch.get_or_init(|| self.describe(images, &image, contents, mounts));
        if !contents.is_idle {
            return Ok(pulled.health.map(health_of));
        }
        let Running { executed, end, .. } =
            self.launch(scope.keep(), Some(StepId::ROOT.named("container"))).await?;
        let end = end.map(why_ended).boxed().shared();
        let is_started = tokio::select! {
            biased;
            is_started = executed => is_started,
            never = scope.runs() => match never {},
        };
        if !is_started {
            return Err(end.await);
        }
        self.cut_off.get_or_init(|| end);
        Ok(None)
    }

    /// Starts the launcher, or continues it. It counts as executed when the container has started.
    pub(super) async fn launch(&self, keep: Keep, step: Option<StepId>) -> Result<Running, String> {
        let launch = self.launch.get().ok_or("the image's command needs an image")?;
        let user = self.images()?.user.name.clone();
        let process = Process { keep, step, ..Process::held(PROGRAM.into(), vec![], "".into()) };
        let launcher =
            self.start_command(Command::of_binary(launch.invocation(), user.clone()), process).await?;
        // Without a command, it only waits for the container.
        let waiter = self.spec(PROGRAM, self.enter("").invocation(), user);
        let (_, waiter) = self.spawn(waiter, Some(StepId::ROOT.named("started")))?;
        let (started, end) = (waiter.await?.end, launcher.end.shared());
        let ended = end.clone();
        let executed = async move {
            tokio::select! {
                biased;
                Ok(started) = started => started.end == End::Exited(0),
                _ = ended => false,
            }
        };
        Ok(Running { process: launcher.process, executed: executed.boxed(), end: end.boxed() })
    }

    /// The way into the container for a user; an empty one is the container's own.
    pub(super) fn enter(&self, user: &str) -> Enter {
        Enter {
            dir: self.container_directory(),
            command: Vec::new(),
            user: user.to_owned(),
            workdir: String::new(),
            env: Vec::new(),
            open_files: None,
            terminal: false,
        }
    }

    pub(super) fn images(&self) -> Result<&Arc<Images>, String> {
        self.cell.images.as_ref().ok_or_else(|| "this cell runs no images: set cell.images = true".to_owned())
    }

    fn container_directory(&self) -> PathBuf {
        self.cell.folders.instance(self.id).join(CONTAINER)
    }

    fn describe(
        &self,
        images: &Images,
        image: &Image,
        contents: &ContainerContents,
        mut mounts: Vec<Bind>,
    ) -> Launch {
        let (mut env, listen) = (self.environment.of_process(&[]), listen_address(self.environment.address));
        if self.secrets().has_files() {
            let source = BindSource::CopyOf(SECRETS_DIRECTORY.to_owned());
            mounts.push(Bind { source, path: SECRETS.to_owned(), read_only: true });
            env.push((SECRETS_DIRECTORY.to_owned(), SECRETS.to_owned()));
        }
        let leased = |port: &PortMapping| Port {
            listen: SocketAddr::new(listen, port.host),
            inside: port.container,
            udp: false,
        };
        let network = contents.network.as_ref().map(|network| {
            let door = contents.door.as_ref();
            let door = door.map(|door| Door { address: listen, port: door.host_port(), ticket: door.ticket });
            let own = door
                .map(|_| &*self.contents.name)
                .into_iter()
                .chain(network.names.iter().map(|name| &**name));
            Membership {
                names: own.map(str::to_ascii_lowercase).collect(),
                door,
                ..images.membership(&network.name)
            }
        });
        Launch {
            container: contents.options.clone(),
            idle: contents.is_idle,
            env,
            inherit: self.secrets().variables(),
            mounts,
            files: self.contents.files.clone(),
            ports: self.ports.ports().iter().map(leased).chain(contents.publish.iter().copied()).collect(),
            network,
            ..images.launch(image.to_string(), self.container_directory(), self.contents.name.clone())
        }
    }
}

fn health_of(ImageHealth { command, every_ms, timeout_ms, retries }: ImageHealth) -> Health {
    Health::Command { command: command.into_iter().map(Into::into).collect(), every_ms, timeout_ms, retries }
}

fn why_ended(end: ProcessEnd) -> String {
    match end {
        ProcessEnd::Failed(reason) => reason,
        ProcessEnd::Exited { out_of_memory: true, .. } => {
            "the container has ended (out of memory)".to_owned()
        }
        ProcessEnd::Exited { status, .. } => {
            format!("the container has ended with status {status}; see the output")
        }
    }
}
