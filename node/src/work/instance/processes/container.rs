//! Runs the processes of an instance in a container.
//!
//! The image's command is process 1, and its step is the launcher itself. Any other action gets an idle
//! container before its first step. Each of its programs then enters the container, as health commands do.

use std::{
    cmp::Reverse,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

use capstan_container::{
    PROGRAM,
    request::{
        Bind, BindSource, Egress, Enter, ImageHealth, Launch, Membership, Port, ProxyPort, TunnelPort,
    },
};
use capstan_guardian::protocol::End;
use capstan_model::processes::lrp::version::Health;
use capstan_types::Image;
use futures::future::FutureExt;

use super::{HostDriver, command::Command, contents::ContainerContents, directories::CONTAINER};
use crate::work::{
    images::Images,
    instance::{
        actions::Scope,
        driver::{DriverError, Keep, Process, ProcessEnd, RunningProcess, StepId},
        network::listen_address,
        ports::PortMapping,
    },
    launch::SECRETS_DIRECTORY,
};

/// The directory with the secret files in a container.
const SECRETS: &str = "/run/secrets";

impl HostDriver {
    /// Pulls the image. If the action is the image's command, returns the image's health check. Otherwise starts an
    /// idle container, and returns `None`.
    pub(super) async fn prepare_container(
        &self,
        contents: &ContainerContents,
        mounts: Vec<Bind>,
        scope: &Scope,
    ) -> Result<Option<Health>, DriverError> {
        let images = self.images()?;
        let pulled = self.pull_all(contents, scope).await?;
        images.networks.prepare_start().await?;
        let image = Image { digest: Some(pulled.digest), ..contents.image.clone() };
        self.launch.get_or_init(|| self.launch_request(images, &image, contents, mounts));
        if !contents.is_idle {
            return Ok(pulled.health.map(health_of));
        }
        let RunningProcess { executed, end, .. } =
            self.launch(scope.keep(), Some(StepId::ROOT.named("container"))).await?;
        let end = end.map(why_ended).boxed().shared();
        let is_started = tokio::select! {
            biased;
            is_started = executed => is_started,
            never = scope.end_replay_and_wait_forever() => match never {},
        };
        if !is_started {
            return Err(DriverError::Process(end.await));
        }
        self.helper_failure.get_or_init(|| end);
        Ok(None)
    }

    /// Starts the launcher of the container, or adopts the one that is still running. The `executed` future of the
    /// result is true once the container has started, and false if the launcher ends first.
    pub(super) async fn launch(
        &self,
        keep: Keep,
        step: Option<StepId>,
    ) -> Result<RunningProcess, DriverError> {
        let launch = self.launch.get().ok_or(DriverError::NoImage)?;
        let user = self.images()?.user.name.clone();
        let process = Process { keep, step, ..Process::held(PROGRAM.into(), vec![], "".into()) };
        let launcher =
            self.start_command(Command::of_binary(launch.invocation(), user.clone()), process).await?;

        // A process that enters the container without a command exits as soon as the container has started.
        let waiter = self.spec(PROGRAM, self.enter("").invocation(), user);
        let (_, waiter) = self.spawn(waiter, Some(StepId::ROOT.named("started")))?;
        let waiter_end = waiter.await?.end;
        let end = launcher.end.shared();
        let launcher_end = end.clone();
        let executed = async move {
            tokio::select! {
                biased;
                Ok(waiter_exit) = waiter_end => waiter_exit.end == End::Exited(0),
                _ = launcher_end => false,
            }
        };
        Ok(RunningProcess { process: launcher.process, executed: executed.boxed(), end: end.boxed() })
    }

    /// The request to enter the container as `user`, without a command. An empty `user` is the container's own.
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

    pub(super) fn images(&self) -> Result<&Arc<Images>, DriverError> {
        self.cell.images.as_ref().ok_or(DriverError::ImagesDisabled)
    }

    fn container_directory(&self) -> PathBuf {
        self.cell.directories.instance(self.id).join(CONTAINER)
    }

    /// Describes the container as a member of its networks; `None` if it has no network. `address` is the one that
    /// the cluster has given to an instance.
    fn membership(
        &self,
        images: &Images,
        contents: &ContainerContents,
        address: Option<Ipv4Addr>,
    ) -> Option<Membership> {
        let first_network = contents.network.as_ref()?;
        let further = &contents.extras.networks;
        let listen = listen_address(self.environment.address);
        let tunnel = self.contents.private_ports().tunnel;
        let tunnel_port = tunnel.map(|tunnel| TunnelPort {
            address: listen,
            port: tunnel.port,
            token: tunnel.token,
            secret: tunnel.secret,
        });

        let mut names: Vec<String> = first_network.names.iter().map(ToString::to_string).collect();
        names.extend(further.iter().flat_map(|network| network.names.clone()));
        let has_tunnel = tunnel_port.is_some();
        if has_tunnel {
            names.push(self.contents.name.clone());
        }

        // Ranks the networks of the container's own compose stack first. Their names begin with that of the stack, as
        // the name of the service does.
        let common_prefix_len = |name: &str| {
            name.bytes().zip(self.contents.name.bytes()).take_while(|(one, other)| one == other).count()
        };
        let mut ranked: Vec<&str> = Vec::new();
        if contents.extras.like_docker {
            ranked.push(&first_network.name);
            ranked.extend(further.iter().map(|network| &*network.name));
            ranked.sort_by_key(|name| Reverse(common_prefix_len(name)));
        }
        Some(Membership {
            ranked: ranked.into_iter().map(|name| images.networks.file(name)).collect(),
            file: images.networks.file(&first_network.name),
            names,
            tunnel_port,
            address: if has_tunnel { address } else { Some(images.range.of_guest(self.id.0)) },
            further: further.iter().map(|network| images.networks.file(&network.name)).collect(),
        })
    }

    /// Builds the request for the launcher of the container.
    fn launch_request(
        &self,
        images: &Images,
        image: &Image,
        contents: &ContainerContents,
        mut mounts: Vec<Bind>,
    ) -> Launch {
        let (cluster_address, name) = images.networks.identity(self.id.0).unzip();
        let network = self.membership(images, contents, cluster_address);
        let environment = self.environment.with_inside(network.as_ref().and_then(|network| network.address));
        let mut env = environment.of_process(&[]);
        let listen = listen_address(self.environment.address);

        // Docker does not set `PORT`, so a container that imitates it gets the variable only if it defines it.
        let defines_port = self.environment.env.iter().any(|variable| *variable.name == *"PORT");
        if contents.extras.like_docker && !defines_port {
            env.retain(|(name, _)| name != "PORT");
        }
        if self.secrets().has_files() {
            let source = BindSource::CopyOf(SECRETS_DIRECTORY.to_owned());
            mounts.push(Bind { source, path: SECRETS.to_owned(), read_only: true });
            env.push((SECRETS_DIRECTORY.to_owned(), SECRETS.to_owned()));
        }

        let forwarded_port = |port: &PortMapping| Port {
            listen: SocketAddr::new(listen, port.host),
            inside: port.container,
            udp: false,
        };

        // As in Docker, the address `host-gateway` stands for the machine.
        let mut extras = contents.extras.clone();
        let gateways = extras.extra_hosts.values_mut().flatten().filter(|address| *address == "host-gateway");
        for address in gateways {
            *address = self.environment.address.to_string();
        }

        let sockets = self.sockets();
        let ports = self.ports.ports().iter().map(forwarded_port).chain(contents.publish.iter().copied());
        let proxy_port = self.contents.private_ports().proxy.map(|proxy| ProxyPort {
            listen: SocketAddr::new(listen, proxy.port),
            certificate: proxy.certificate.to_vec(),
            key: proxy.key.to_vec(),
            closable: self.ports.ports().iter().map(|port| port.host).collect(),
        });

        let name = name.unwrap_or_else(|| self.contents.name.clone());
        let node_defaults = images.launch(image.to_string(), self.container_directory(), name);
        Launch {
            egress: Egress { diego_rules: contents.diego_rules.clone(), ..node_defaults.egress },
            proxy_port,
            guid: self.contents.name.clone(),
            container: contents.options.clone(),
            idle: contents.is_idle,
            env,
            inherit: self.secrets().variables(),
            mounts,
            files: self.contents.files.clone(),
            ports: if sockets.is_none() { ports.collect() } else { Vec::new() },
            sockets,
            network,
            extras,
            ..node_defaults
        }
    }
}

fn health_of(ImageHealth { command, every_ms, timeout_ms, retries, .. }: ImageHealth) -> Health {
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
