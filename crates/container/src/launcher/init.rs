//! The second stage of a launcher: process 1 of the namespace around the container.

use std::{
    fs,
    io::{self, Write},
    os::{fd::AsFd, unix::net::UnixStream},
    process, thread,
};

use nix::{
    sys::{
        prctl,
        signal::Signal,
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::dup2_stdin,
};

use super::{
    Plan, bundle, crun, filter_cache, mounts, oci, offers, process::Template, signals, supervisor::Supervisor,
};
use crate::{
    channel::{receive, receive_fd},
    network::{self, Network},
    relay,
    streams::OutputCopiers,
};

/// Standard input is a socket to the first stage. Returns the exit code.
pub(crate) fn second_stage() -> io::Result<u8> {
    if process::id() != 1 {
        return Err(io::Error::other("this command is for capstan's own use"));
    }
    prctl::set_name(c"capstan-init")?;
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    let mut channel = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // This fails if the first stage died before the signal was set.
    channel.write_all(b"!")?;
    // The container inherits the raised limit.
    let connections = relay::allow_connections()?;
    let plan: Plan = receive(&channel)?;
    dup2_stdin(receive_fd(&channel)?)?;
    let entrance = receive_fd(&channel)?.into();
    let descriptors = (0..network::descriptors(&plan.launch)).map(|_| receive_fd(&channel));
    let descriptors: Vec<_> = descriptors.collect::<io::Result<_>>()?;

    if plan.launch.only_compares() {
        return offers::compare(&plan).map(|()| 0);
    }
    let template = Template::new(&plan.launch)?;
    let identity = template.identify(&mounts::mount_root(&plan)?, "", "")?;
    let binds = bundle::prepare(&plan, &identity)?;
    let sockets = plan.launch.sockets.clone();
    let variables = sockets.as_ref().map(|sockets| sockets.variables(1)).unwrap_or_default();
    let process = template.process(&identity, &plan.command, &variables, None)?;
    let mut config = oci::config(&plan, process, binds, template.capabilities())?;
    let missing_filter = filter_cache::complete(&mut config, &plan.launch.store.dir.join("seccomp"))?;
    fs::write("config.json", config.to_string())?;

    let mut streams = OutputCopiers::new()?;
    let (silence, _kept_open) = io::pipe()?;
    let pipes =
        if plan.launch.container.stdin { streams.pipes(silence) } else { streams.pipes(io::stdin()) }?;
    let container = match crun::create(pipes, if sockets.is_some() { &descriptors } else { &[] })? {
        Ok(container) => container,
        Err(code) => return Ok(code),
    };
    if let Some(code) = super::program::failure(container, &config["process"]) {
        return Ok(code);
    }
    template.limit(container)?;
    if let Some(filter) = missing_filter {
        // After an error the next container compiles it again.
        let _ = filter.store(&crun::filter());
    }
    let network = match sockets {
        Some(sockets) => {
            thread::Builder::new().spawn(move || sockets.open_when_healthy(descriptors)).map(|_| None)
        }
        None => Network::start(&plan.launch, container, descriptors, connections).map(Some),
    }?;

    let signals = SignalFd::with_flags(&signals(), SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let stop_signal = match plan.launch.container.stop_signal.to_ascii_uppercase() {
        name if name.is_empty() || plan.launch.idle => "SIGTERM".to_owned(),
        name => name,
    };
    let stop_wait = plan.launch.step.stop_wait;
    drop(plan);
    Supervisor { container, network, template, stop_signal, stop_wait, signals, entrance }.run()
}
