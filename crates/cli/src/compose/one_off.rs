//! `capstan compose exec` and `run`. The container of `run` is an idle LRP in which `capstan exec` runs the
//! command, because a task has neither input nor a terminal.

use std::{env, slice, time::Duration};

use capstan_client::{
    Client,
    cluster::{Health, OwnMembers, StopRules},
    receptor::EnvironmentVariable,
};
use capstan_model::processes::volumes::instance;
use tokio::signal::unix::{SignalKind, signal};

use super::{
    convert::{Service, VolumeKind, split_words},
    deployed::{self, Marker},
    down,
    due::Activity,
    images::BuildWishes,
    load::Selection,
    plan::Wishes,
    up::{self, Patience},
    watch::activity,
};
use crate::{
    confirm::Consent,
    console::Console,
    exec::Exec,
    failure::{Exit, Failure},
    lrp::wait::{self, Goal, Wait},
    options::CallOptions,
};

/// The path of catatonit in a container with `init`. With `-P` it only waits, so the image needs no `sleep`.
const INIT: &str = "/dev/init";

#[derive(Debug, clap::Args)]
struct Invocation {
    /// Set a variable, or pass on one of yours; may be repeated
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// User of the command
    #[arg(short, long)]
    user: Option<String>,
    /// Working directory of the command
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// Give the command no terminal
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Accepted as in Docker; the command gets a terminal if standard input and output are terminals
    #[arg(short = 't', long = "tty")]
    _tty: bool,
    /// Accepted as in Docker; the command always gets standard input
    #[arg(short = 'i', long = "interactive")]
    _interactive: bool,
    /// The service, and then the program with its arguments
    #[arg(required = true, trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"], num_args = 1..)]
    words: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct ExecInService {
    /// Number of the instance, from 1 as in Docker [default: the first healthy one]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    index: Option<u32>,
    #[command(flatten)]
    invocation: Invocation,
}

#[derive(Debug, clap::Args)]
pub(super) struct RunOnce {
    /// Do not start the services that it depends on
    #[arg(long)]
    no_deps: bool,
    /// Replace the entrypoint
    #[arg(long, value_name = "COMMAND", value_parser = parse_words)]
    entrypoint: Option<Box<[String]>>,
    /// Open the ports of the service
    #[arg(short = 'P', long, conflicts_with = "detach")]
    service_ports: bool,
    /// Run the command as a task, and print its name
    #[arg(short, long)]
    detach: bool,
    /// Accepted as in Docker; the container is always removed
    #[arg(long = "rm")]
    _rm: bool,
    #[command(flatten)]
    images: BuildWishes,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    invocation: Invocation,
}

fn parse_words(line: &str) -> Result<Box<[String]>, &'static str> {
    split_words(line).map(|(words, _)| words.into()).ok_or("a quote is not closed")
}

impl Invocation {
    fn command(&self) -> &[String] {
        &self.words[1 + usize::from(self.words.get(1).is_some_and(|word| word == "--"))..]
    }

    fn variables(&self) -> impl Iterator<Item = (&str, String)> {
        self.env.iter().filter_map(|given| match given.split_once('=') {
            Some((name, value)) => Some((name, value.to_owned())),
            None => Some((given, env::var(given).ok()?)),
        })
    }

    fn exec(&self, guid: &str, index: Option<u32>, command: Vec<String>) -> Exec {
        Exec {
            name: guid.to_owned(),
            index,
            tty: false,
            no_tty: self.no_tty,
            user: self.user.clone(),
            command,
        }
    }
}

fn no_command() -> Failure {
    Failure::new(Exit::Usage, "there is no command to run", "add one after the name of the service")
}

pub(super) async fn exec(
    args: &ExecInService,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let ExecInService { index, invocation } = args;
    invocation.command().first().ok_or_else(no_command)?;
    let deployed =
        deployed::named(&options.client()?, project, slice::from_ref(&invocation.words[0])).await?.remove(0);
    let records = options.client()?.explain_lrp(&deployed.lrp.process_guid).await?.records;
    if activity(&records) != Activity::Runs {
        let text = format!("{} is not running", deployed.marker.service);
        return Err(Failure::new(Exit::Refused, text, format!("capstan compose -p {project} start")));
    }
    let mut command = Vec::new();
    if let Some(dir) = &invocation.workdir {
        command.extend(["sh", "-c", r#"cd -- "$0" && exec "$@""#, dir].map(str::to_owned));
    }
    command.extend((!invocation.env.is_empty()).then(|| "env".to_owned()));
    command.extend(invocation.variables().map(|(name, value)| format!("{name}={value}")));
    command.extend_from_slice(invocation.command());
    let exec = invocation.exec(&deployed.lrp.process_guid, index.map(|number| number - 1), command);
    crate::exec::run(exec, options, console).await
}

pub(super) async fn run(
    args: &RunOnce,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let (client, name, wait_max) = (options.client()?, &args.invocation.words[0], args.patience.limit());
    let wishes = Wishes {
        services: vec![name.clone()],
        no_deps: args.no_deps,
        only_prepares: true,
        images: args.images,
        ..Wishes::default()
    };
    let plan = up::execute(&wishes, wait_max, args.consent, selection, &client, console).await?;
    let mut service = args.one_off(plan.project.service(name)?.clone());
    // As in Docker, these belong to the containers of the service.
    let is_anonymous =
        |name: &str| plan.project.volumes.get(name).is_some_and(|it| it.kind == VolumeKind::Anonymous);
    let own = Vec::from_iter(service.manifest.lrp.volumes.extract_if(.., |mount| is_anonymous(&mount.name)));
    let own = Vec::from_iter(own.into_iter().map(|mount| mount.path));
    service.manifest.extras.paths.retain(|path, _| !own.contains(path));
    let guid = &service.guid().to_owned();
    if args.detach {
        client.create_extended_task(&service.task()).await?;
        return Ok(console.line(guid)?);
    }
    let command = take_command(&mut service, &client).await?;
    service.manifest.extras.image_volumes = service.manifest.extras.like_docker.then_some(own);
    let ended = match start(&service, wait_max, &client, console).await {
        Ok(()) => crate::exec::run(args.invocation.exec(guid, None, command), options, console).await,
        failed => failed,
    };
    let removed = remove(guid, wait_max, &client, console).await;
    ended.and(removed.map_err(|failure| failure.suggesting(format!("capstan lrp rm {guid}"))))
}

async fn remove(
    guid: &str,
    wait_max: Duration,
    client: &Client,
    console: &mut Console,
) -> Result<(), Failure> {
    down::unless_gone(client.remove_lrp(guid).await)?;
    for volume in client.volumes().await? {
        if instance::owner(&volume.name).is_some_and(|owner| owner.guid.as_str() == guid) {
            wait::until(Goal::Gone, client, guid, Wait { no_wait: false, wait_max }, console).await?;
            if let Err(error) = down::unless_gone(client.remove_volume(&volume.name).await) {
                console.note(&format!("warning: the volume {} stays: {error}", volume.name))?;
            }
        }
    }
    Ok(())
}

impl RunOnce {
    /// The service under a new name, which no caller of the service reaches.
    fn one_off(&self, mut service: Service) -> Service {
        let (suffix, invocation) = (format!("-run-{:08x}", rand::random::<u32>()), &self.invocation);
        service.manifest.own = OwnMembers::default();
        let (lrp, extras) = (&mut service.manifest.base.lrp, &mut service.manifest.extras);
        extras.image_volumes = None;
        lrp.routes.clear();
        lrp.process_guid.push_str(&suffix);
        lrp.annotation =
            Marker { service: format!("{}{suffix}", service.name), one_off: true, ..Marker::default() }
                .annotation();
        lrp.network.iter_mut().chain(&mut extras.networks).for_each(|network| network.names.clear());
        if let Some(selector) = lrp.everywhere.take() {
            lrp.selector = selector;
        }
        if !self.service_ports {
            (lrp.ports, lrp.publish) = (Vec::new(), Vec::new());
        }
        for (name, value) in invocation.variables() {
            lrp.env.retain(|variable| variable.name != name);
            lrp.env.push(EnvironmentVariable { name: name.to_owned(), value });
        }
        let container = lrp.container.get_or_insert_default();
        container.hostname.clear();
        container.user = invocation.user.as_ref().unwrap_or(&container.user).clone();
        container.dir = invocation.workdir.as_ref().unwrap_or(&container.dir).clone();
        if let Some(entrypoint) = &self.entrypoint {
            (container.entrypoint, container.args) = (Some(entrypoint.to_vec()), None);
        }
        if !invocation.command().is_empty() {
            container.args = Some(invocation.command().to_vec());
        }
        service
    }
}

/// Returns what the container would run, and makes it idle instead.
async fn take_command(service: &mut Service, client: &Client) -> Result<Vec<String>, Failure> {
    let manifest = &mut service.manifest;
    let image = client.plan_extended_lrp(manifest, None).await?.image;
    let init = |flag| Some([INIT, flag].map(str::to_owned).to_vec());
    manifest.own.health = Some(Health { command: init("-V"), ..Health::default() });
    manifest.own.stop = Some(StopRules { after: Some("0s".to_owned()), within: Some("1s".to_owned()) });
    let container = manifest.lrp.container.get_or_insert_default();
    let command = match (container.entrypoint.take(), container.args.take(), image) {
        (Some(entrypoint), args, _) => [entrypoint, args.unwrap_or_default()].concat(),
        (None, args, Some(image)) => [image.entrypoint, args.unwrap_or(image.cmd)].concat(),
        (None, _, None) => {
            let text = "run can read the entrypoint of an image only from cluster version 5 on";
            return Err(Failure::new(Exit::Refused, text, "add --entrypoint or --detach"));
        }
    };
    (container.init, container.entrypoint) = (true, init("-P"));
    if command.is_empty() { Err(no_command()) } else { Ok(command) }
}

/// Also returns after a signal, so that the caller removes the LRP.
async fn start(
    service: &Service,
    wait_max: Duration,
    client: &Client,
    console: &mut Console,
) -> Result<(), Failure> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    client.apply_extended_lrp(&service.manifest, None, None).await?;
    let wait = Wait { no_wait: false, wait_max };
    tokio::select! {
        runs = wait::until(Goal::Running, client, service.guid(), wait, console) => runs.map(drop),
        _ = interrupt.recv() => Err(Failure::Shown(Exit::Code(130))),
        _ = terminate.recv() => Err(Failure::Shown(Exit::Code(143))),
    }
}
