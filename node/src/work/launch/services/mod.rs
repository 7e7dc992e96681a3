//! Runs the services of a step, and the step's own launcher beside them (ADR 55).
//!
//! All are children of this process. So they share the limits of the try, and its keeper ends them if this process
//! cannot.
//!
//! * `container`: starts and stops a service, and keeps its last output. `health`: waits until it is healthy.

mod container;
mod health;

use std::{
    collections::BTreeMap,
    env, fs, io, mem,
    os::unix::process::ExitStatusExt,
    process::{ExitCode, ExitStatus},
    time::Duration,
};

use capstan_container::{
    PROGRAM, PrivateNetwork,
    image::{self, ImageError, LocalImage},
    request::{Forward, Launch},
};
use capstan_guardian::memory_file;
use capstan_model::requests::steps::{ServiceCheck, ServiceRun};
use capstan_types::words::service_output::labelled;
use futures::future::{join_all, select_all, try_join_all};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::{Deserialize, Serialize};
use tokio::{
    process::{Child, Command},
    runtime, select,
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use self::container::ServiceContainer;
use super::{JobLaunch, LaunchRequest, Masks, program::KILL_GROUP};
use crate::work::helper::{self, Subcommand};

/// The time between SIGTERM and SIGKILL for a step that has lost a service.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The idle container whose network a host step joins. No service can have this name.
const NETWORK_HOLDER: &str = "_network";

/// How to start a sidecar container (service) of a pipeline step, and check that it is ready.
#[derive(Clone, Serialize, Deserialize)]
pub struct ServiceLaunch {
    container: Launch,
    checks: Vec<ServiceCheck>,
    start_timeout: Duration,
    #[serde(default)]
    localhost_ports: BTreeMap<u16, u16>,
}

#[derive(Debug, thiserror::Error)]
enum ServiceError {
    #[error("service {0}: {1}")]
    Image(String, ImageError),
    #[error("service {0} exited with status {1}")]
    Exited(String, u8),
    #[error("service {0} was not healthy after {1} s: {2}")]
    Unhealthy(String, f32, String),
    #[error("cannot run the services: {0}")]
    Io(#[from] io::Error),
}

impl ServiceLaunch {
    /// Combines the definition of a `service` with `launch`, which has the node's settings for its container.
    pub(crate) fn new(mut launch: Launch, service: ServiceRun) -> Self {
        let ServiceRun { command, env, checks, start_timeout, localhost_ports, .. } = service;
        launch.container.args = Some(command).filter(|command| !command.is_empty());
        // A service needs no graceful stop, because none of its data outlives it.
        launch.container.stop_signal = "SIGKILL".to_owned();
        Self { container: Launch { env, ..launch }, checks, start_timeout, localhost_ports }
    }

    /// Pulls the image, and pins the container to its digest. The image stays on the machine while the result
    /// exists.
    fn pull(&mut self) -> Result<LocalImage, ServiceError> {
        let Launch { store, image, name, .. } = &mut self.container;
        eprintln!("{}", labelled(name, &format!("starting {image}")));
        let local = image::acquire(store, image).map_err(|error| ServiceError::Image(name.clone(), error))?;
        if !image.contains('@') {
            *image = format!("{image}@{}", local.digest);
        }
        Ok(local)
    }
}

pub(super) fn main(job: Box<JobLaunch>) -> ExitCode {
    let masks = job.masks();
    run(job, &masks).map_or_else(|error| helper::end_job(Err(masks.text(&error.to_string()))), ExitCode::from)
}

/// Starts the services, runs the step beside them, and stops them. Returns the exit code of the step.
fn run(mut job: Box<JobLaunch>, masks: &Masks) -> Result<u8, ServiceError> {
    let mut services = mem::take(&mut job.services);
    // The images and the network must stay until the end.
    let _images = services.iter_mut().map(ServiceLaunch::pull).collect::<Result<Vec<_>, _>>()?;
    let (_network, step_request) = connect(&mut services, job)?;
    runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let started = services.iter().map(|service| ServiceContainer::start(&service.container, masks));
        let mut containers = started.collect::<io::Result<Vec<_>>>()?;
        let mut result = supervise(&services, &mut containers, &step_request).await;

        let early_exits = join_all(containers.iter_mut().map(ServiceContainer::stop)).await;
        // The step may have noticed the end of a service first.
        let has_step_failed = matches!(result, Ok(1..));
        if has_step_failed && let Some(exit) = early_exits.into_iter().flatten().next() {
            result = Err(exit);
        }

        // A success prints no output of services, and the failure of a service prints only its own.
        match &result {
            Ok(0) => containers.clear(),
            Err(ServiceError::Exited(name, _) | ServiceError::Unhealthy(name, ..)) => {
                containers.retain(|container| container.name == *name);
            }
            _ => {}
        }
        for container in containers {
            container.print_output(result.is_err());
        }
        result
    })
}

/// Puts the services and the step into one network. Also returns the request for the step's launcher.
fn connect(
    services: &mut Vec<ServiceLaunch>,
    mut job: Box<JobLaunch>,
) -> io::Result<(PrivateNetwork, LaunchRequest)> {
    let dir = env::current_dir()?.join("services");
    fs::create_dir(&dir)?;
    for service in services.iter_mut() {
        service.container.dir = dir.join(&service.container.name);
    }
    let network_file = dir.join("network.json");
    let first_service = services[0].clone();
    let members = services.iter_mut().map(|service| &mut service.container);
    if let Some(container) = &mut job.container {
        let network = PrivateNetwork::create(network_file, members, container)?;
        container.step.forwards = forwards(services);
        return Ok((network, LaunchRequest::Job(job)));
    }

    // A host step joins the network of an idle container. That runs no program of its image, so any image will do.
    let mut holder = Launch {
        idle: true,
        name: NETWORK_HOLDER.into(),
        dir: dir.join(NETWORK_HOLDER),
        ..first_service.container
    };
    let network = PrivateNetwork::create(network_file, members, &mut holder)?;
    holder.step.forwards = forwards(services);
    services.push(ServiceLaunch {
        container: holder.clone(),
        checks: Vec::new(),
        start_timeout: Duration::MAX,
        localhost_ports: BTreeMap::new(),
    });
    Ok((network, LaunchRequest::JobInNetwork(job, Box::new(holder))))
}

/// The ports on the step's localhost that lead to services. The services must have joined their network.
fn forwards(services: &[ServiceLaunch]) -> Vec<Forward> {
    let tunnel_ports = services
        .iter()
        .filter_map(|service| Some((service, service.container.network.as_ref()?.tunnel_port?)));
    let forwards = tunnel_ports.flat_map(|(service, tunnel_port)| {
        service.localhost_ports.iter().map(move |(&local, &port)| Forward { local, tunnel_port, port })
    });
    forwards.collect()
}

/// Runs the step once all services are healthy, and returns its exit code. If a service exits first, this stops the
/// step, and returns that exit as the error.
async fn supervise(
    services: &[ServiceLaunch],
    containers: &mut [ServiceContainer],
    step: &LaunchRequest,
) -> Result<u8, ServiceError> {
    let mut sigterms = signal(SignalKind::terminate())?;
    select! {
        biased;
        _ = sigterms.recv() => return Ok(killed_by(Signal::SIGTERM)),
        exit = first_exit(containers) => return Err(exit),
        healthy = try_join_all(services.iter().map(health::wait)) => healthy?,
    };

    containers.iter().for_each(ServiceContainer::forget_output);
    let request = memory_file::with(&helper::encode(step))?;
    let mut step =
        Command::new(PROGRAM).args(Subcommand::Launch.args()).stdin(request).process_group(0).spawn()?;
    let exit = loop {
        select! {
            biased;
            status = step.wait() => return Ok(exit_code(status?)),
            // The services keep running, because the step may need them to clean up.
            _ = sigterms.recv() => send(&step, Signal::SIGTERM),
            exit = first_exit(containers) => break exit,
        }
    };

    // A service has exited, so the step has to stop.
    send(&step, Signal::SIGTERM);
    if timeout(STOP_GRACE, step.wait()).await.is_err() {
        send(&step, KILL_GROUP);
        step.wait().await?;
    }
    Err(exit)
}

async fn first_exit(containers: &mut [ServiceContainer]) -> ServiceError {
    let exits = containers.iter_mut().map(|container| Box::pin(container.exit()));
    let (exit, _index, _others) = select_all(exits).await;
    exit
}

/// Sends a signal to a child, unless it has ended.
fn send(child: &Child, signal: Signal) {
    if let Some(pid) = child.id() {
        let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
    }
}

/// The exit code that a shell would report.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX)
}

fn killed_by(signal: Signal) -> u8 {
    128 + signal as u8
}
