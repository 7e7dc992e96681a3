//! `capstan compose exec` and `run`.

use std::{env, slice};

use capstan_compose::{
    Error, Selection, deployed,
    one_off::{OneOffContainer, RunOptions},
    split_words,
};
use tokio::signal::unix::{SignalKind, signal};

use super::{Reporter, images::BuildArgs, up::WaitOptions};
use crate::{
    confirm::Consent,
    console::Console,
    exec::Exec,
    failure::{Exit, Failure},
    options::CallOptions,
};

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
    /// Do not allocate a terminal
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
    /// Take the service from the cluster, not from the file; the default with -p and without a file
    #[arg(long, conflicts_with = "build")]
    deployed: bool,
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
    images: BuildArgs,
    #[command(flatten)]
    patience: WaitOptions,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    invocation: Invocation,
}

fn parse_words(line: &str) -> Result<Box<[String]>, &'static str> {
    split_words(line).map(|(words, _)| words.into()).ok_or("a quote is not closed")
}

impl Invocation {
    /// The words after the service, without a leading `--`.
    fn command(&self) -> &[String] {
        let has_separator = self.words.get(1).is_some_and(|word| word == "--");
        if has_separator { &self.words[2..] } else { &self.words[1..] }
    }

    /// Returns the variables of `--env`. A name without `=VALUE` gets its value from the environment of this process,
    /// and is skipped if it is not set there.
    fn variables(&self) -> impl Iterator<Item = (&str, String)> {
        self.env.iter().filter_map(|given| match given.split_once('=') {
            Some((name, value)) => Some((name, value.to_owned())),
            None => Some((given, env::var(given).ok()?)),
        })
    }

    /// Builds the arguments of the `capstan exec` that runs `command` in an instance of the LRP `guid`.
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

/// Runs a command in a running instance of a service.
pub(super) async fn exec(
    args: &ExecInService,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let ExecInService { index, invocation } = args;
    invocation.command().first().ok_or(Error::NoCommand)?;
    let service = &invocation.words[0];
    let deployed = deployed::named(&options.client()?, project, slice::from_ref(service)).await?.remove(0);
    let records = options.client()?.explain_lrp(&deployed.lrp.process_guid).await?.records;
    if !deployed::is_running(&records) {
        let text = format!("{} is not running", deployed.marker.service);
        return Err(Failure::new(Exit::Refused, text, deployed.how_to_start()));
    }

    // `Exec` has no working directory and no environment, so wrap the command in `sh` and `env` to set them.
    let mut command = Vec::new();
    if let Some(dir) = &invocation.workdir {
        command.extend(["sh", "-c", r#"cd -- "$0" && exec "$@""#, dir].map(str::to_owned));
    }
    if !invocation.env.is_empty() {
        command.push("env".to_owned());
    }
    command.extend(invocation.variables().map(|(name, value)| format!("{name}={value}")));
    command.extend_from_slice(invocation.command());

    // `--index` counts from 1, as in Docker.
    let index = index.map(|number| number - 1);
    let exec = invocation.exec(&deployed.lrp.process_guid, index, command);
    crate::exec::run(exec, options, console).await
}

/// Runs a command in a new container of a service, and removes the container afterwards. With `--detach`, only starts
/// it and prints its guid.
pub(super) async fn run(
    args: RunOnce,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let invocation = &args.invocation;
    let wanted = RunOptions {
        service: invocation.words[0].clone(),
        command: invocation.command().to_vec(),
        entrypoint: args.entrypoint.map(Vec::from),
        env: invocation.variables().map(|(name, value)| (name.to_owned(), value)).collect(),
        user: invocation.user.clone(),
        workdir: invocation.workdir.clone(),
        deployed: args.deployed,
        no_deps: args.no_deps,
        service_ports: args.service_ports,
        images: args.images.into(),
        wait_max: args.patience.limit(),
    };

    let reporter = &mut Reporter::with_consent(console, args.consent);
    let mut container = OneOffContainer::prepare(&wanted, selection, &client, reporter).await?;
    let guid = &container.guid().to_owned();
    if args.detach {
        container.detach(reporter).await?;
        return Ok(console.line(guid)?);
    }

    // A signal ends the wait for the start with the exit code of a shell: 128 plus its number.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let started = tokio::select! {
        started = container.start(reporter) => started.map_err(Failure::from),
        _ = interrupt.recv() => Err(Failure::Shown(Exit::Code(130))),
        _ = terminate.recv() => Err(Failure::Shown(Exit::Code(143))),
    };
    let ended = match started {
        Ok(command) => crate::exec::run(invocation.exec(guid, None, command), options, console).await,
        Err(failure) => Err(failure),
    };

    // The container is removed after a failure too.
    let removed = container.remove(&mut Reporter::new(console)).await;
    ended.and(removed.map_err(|error| match error {
        Error::Call(error) => Failure::from(error).suggesting(format!("capstan lrp rm {guid}")),
        other => other.into(),
    }))
}
