//! `capstan run FILE [ARG…]`: runs a file in the steps format without a push, and shows its output.

use std::{
    io::{self, Write},
    num::NonZeroU32,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_client::{
    Client,
    cluster::{RunFile, SpecText},
    input,
};
use capstan_formats::spec::{SpecFile, lint_ad_hoc};
use capstan_model::{
    cluster::labels::Selector,
    requests::{
        spec::{self, Sequence},
        steps::{Action, Step},
    },
};
use serde_json::{Value, json};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};

use crate::{
    CallOptions,
    console::Console,
    failure::{Exit, Failure},
    ports::{LocalNode, SpecTools, ToolError},
    request,
    spec::{lint, project::InProject},
    text::arg,
};

/// The request type and the step of a command after `--`.
pub(crate) const COMMAND: &str = "command";
/// The longest wait for the start of a temporary node.
const LOCAL_START_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct Run {
    /// File in the steps format
    #[arg(required_unless_present = "command", conflicts_with = "command")]
    file: Option<PathBuf>,
    /// Args: NAME=TEXT, or NAME:=JSON for lists and other values
    #[arg(value_name = "ARG", value_parser = input::arg::parse)]
    args: Vec<(String, Value)>,
    /// Run on a temporary node on this machine; `secrets: {KEY: name}` reads the environment variable KEY
    #[arg(long, conflicts_with = "project")]
    local: bool,
    #[command(flatten)]
    scope: InProject,
    /// With --local, the directory with the job plugins
    #[arg(long, value_name = "DIR", requires = "local")]
    jobs: Option<PathBuf>,
    /// Print the id of the request, and do not wait
    #[arg(short, long, conflicts_with = "local")]
    detach: bool,
    /// Run the command on one machine with these labels, such as role=db,gpu=a100|h100
    #[arg(long = "where", value_name = "LABELS", conflicts_with_all = ["file", "local", "everywhere"])]
    selector: Option<Selector>,
    /// Run the command on every machine with these labels; without labels, on all but reserved workers
    #[arg(long, value_name = "LABELS", num_args = 0..=1, default_missing_value = "", conflicts_with_all = ["file", "local"])]
    everywhere: Option<Selector>,
    /// With --everywhere, the maximum number of machines that run it at once
    #[arg(long, value_name = "COUNT", requires = "everywhere", conflicts_with_all = ["file", "selector"])]
    parallel: Option<NonZeroU32>,
    /// With --everywhere, skip machines that are unreachable or drained, instead of failing
    #[arg(long, requires = "everywhere", conflicts_with_all = ["file", "selector"])]
    skip_down: bool,
    /// Instead of a file, a program and its arguments after `--`
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Checks a file of steps or a command, and starts it on the cluster or on a temporary node. Unless detached, shows its
/// output until it ends, and stops it on a signal.
pub(crate) async fn run(
    run: Run,
    options: &CallOptions,
    tools: &dyn SpecTools,
    console: &mut Console,
) -> Result<(), Failure> {
    let (spec, files) = match &run.file {
        Some(file) => read(file, tools)?,
        None => spec_for_command(&run),
    };
    let job_types = lint::job_types(run.jobs.as_deref(), tools).await?;
    let linted = lint_ad_hoc(
        &spec,
        files.iter().map(|(path, text)| (path, text.as_ref().map_err(Clone::clone))),
        &job_types,
    );
    for finding in &linted.findings {
        let level = if finding.level == spec::Level::Error { "error" } else { "warning" };
        console.note(&crate::text::escape::line(&format!("{level}: {finding}")))?;
    }
    let sequence = if linted.is_ok() { linted.built().next() } else { None };
    let Some(sequence) = sequence else {
        return Err(Failure::new(
            Exit::Refused,
            format!("{spec} has errors; nothing was started"),
            "correct them, and run it again",
        ));
    };

    let files =
        files.into_iter().filter_map(|(path, text)| Some(SpecText { path, text: text.ok()? })).collect();
    let file = RunFile { spec, files, args: arg::by_name(run.args, console)? };
    check_start(sequence, &file, run.local)?;

    let has_images = sequence.frame.as_ref().is_some_and(|frame| frame.has_images());
    let mut node = if run.local { Some(tools.local_node(run.jobs.as_deref(), has_images)?) } else { None };
    let client = match &mut node {
        Some(node) => local_client(&mut **node, sequence).await?,
        None => run.scope.client(options).await?,
    };
    run.scope.warn_of_cluster_wide_rights(linted.built(), &client, console).await?;

    // From here on, ctrl-C must not leave a request behind.
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    // Under `nohup`, SIGHUP must stay ignored, so this listener gets SIGTERM instead.
    let hangup = if ignores_hangups() { SignalKind::terminate() } else { SignalKind::hangup() };
    let mut hangups = signal(hangup)?;
    let request = client.run_file(&file).await?;
    if run.detach {
        options.output.print(&request, &request.id, console)?;
        return Ok(console.note(&format!("next: capstan request log {} --follow", request.id))?);
    }
    console.note(&format!("started {} request {}", request.kind, request.id))?;

    let stop_on_signals = async {
        // Any of these signals stops the request. Only ctrl-C then forces the stop, because `timeout` and a closing
        // terminal send their signal twice.
        tokio::select! {
            _ = interrupts.recv() => {}
            _ = terminations.recv() => {}
            _ = hangups.recv() => {}
        }
        // The terminal may be gone.
        let _ = writeln!(io::stderr(), "stopping; a second ctrl-C skips 'finally'");
        client.stop_request(&request.id).await?;
        interrupts.recv().await;
        client.force_stop_request(&request.id).await?;
        interrupts.recv().await;
        Err(Failure::new(
            Exit::Unknown,
            "the request is still being stopped",
            format!("capstan request wait {}", request.id),
        ))
    };

    let temporary_address = node.as_ref().map(|node| node.address());
    let follow = async {
        match request::follow_to_end(&client, &request.id, temporary_address, options, console).await {
            // A closed terminal must not end the temporary node before `finally` has run.
            Err(Failure::Io(_)) if console.terminal.out || console.terminal.err => {
                console.out = Box::new(io::sink());
                console.err = Box::new(io::sink());
                request::follow_to_end(&client, &request.id, temporary_address, options, console).await
            }
            followed => followed,
        }
    };
    let ended = tokio::select! {
        followed = follow => followed,
        stopped = stop_on_signals => stopped,
    };
    ended.map_err(|failure| match failure {
        // `Unavailable` promises that nothing has changed, so a script might start the request a second time.
        Failure::Message(message) if message.exit == Exit::Unavailable => {
            Failure::new(Exit::Unknown, message.text, format!("capstan request wait {}", request.id))
        }
        other => other,
    })
}

/// Whether this process ignores SIGHUP, as under `nohup`. `SigIgn` is the mask of the ignored signals, and SIGHUP is
/// its lowest bit.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

/// Fails if a required arg is missing, or if a local run has a step that starts another request. The node would
/// refuse these too, but with advice for callers of a cluster.
fn check_start(sequence: &Sequence, file: &RunFile, is_local: bool) -> Result<(), Failure> {
    let mut required = sequence.args.iter().filter(|arg| arg.kind == spec::ArgKind::Required);
    if let Some(arg) = required.find(|arg| !file.args.contains_key(&*arg.name)) {
        let message = format!("the required arg {} is missing", arg.name);
        return Err(Failure::new(Exit::Refused, message, format!("pass {}=VALUE", arg.name)));
    }
    let mut steps = sequence.frame.iter().flat_map(|frame| frame.all_steps());
    if is_local && let Some(step) = steps.find(|step| matches!(step.action, Action::Request { .. })) {
        let message = format!("step {}: a temporary node has no request type {}", step.name, step.called());
        return Err(Failure::new(
            Exit::Refused,
            message,
            "run it without --local, on a cluster with that spec",
        ));
    }
    Ok(())
}

/// The name of the spec, and all files to send.
fn read(file: &Path, tools: &dyn SpecTools) -> Result<(String, Vec<SpecFile>), Failure> {
    let unreadable =
        |reason| Failure::new(Exit::Usage, reason, "name a file in the steps format, or a command after --");
    let name = if file.is_file() { file.file_name() } else { None };
    let name = name.ok_or_else(|| unreadable(format!("there is no file {}", file.display())))?;
    let files = tools.read(file).map_err(|error| unreadable(error.to_string()))?.files;
    Ok((name.to_string_lossy().into_owned(), files))
}

/// Builds a spec with one step that runs the command after `--`. Returns the same as [`read`].
fn spec_for_command(run: &Run) -> (String, Vec<SpecFile>) {
    // The spec is written as JSON, which is YAML too. Escaping `{{` keeps the words from being read as templates.
    let words: Vec<String> = run.command.iter().map(|word| word.replace("{{", "${{ '{{' }}")).collect();
    let selector_as_json = |selector: &Selector| {
        let values =
            |values: &[Arc<str>]| values.iter().map(|value| Value::from(&**value)).collect::<Value>();
        selector
            .terms()
            .map(|(key, allowed_values)| (key.to_string(), values(allowed_values)))
            .collect::<Value>()
    };
    let mut step = json!({ "run": words });
    if let Some(selector) = &run.selector {
        step["where"] = selector_as_json(selector);
    }
    if let Some(selector) = &run.everywhere {
        step["everywhere"] = selector_as_json(selector);
        step["skip_down"] = run.skip_down.into();
        step["fail_fast"] = false.into();
    }
    if let Some(parallel) = run.parallel {
        step["parallel"] = parallel.get().into();
    }
    let spec = format!("{COMMAND}.yaml");
    let text = json!({ "steps": { COMMAND: step } }).to_string();
    (spec.clone(), vec![(spec, Ok(text))])
}

/// Returns a client of the temporary node, once that can run steps and has the secrets of the file.
async fn local_client(node: &mut dyn LocalNode, sequence: &Sequence) -> Result<Client, Failure> {
    let client = Client::new(vec![node.address().to_owned()])?;
    let began = Instant::now();
    while !is_usable(node.address()).await {
        if let Some(reason) = node.failure() {
            return Err(ToolError::Node(io::Error::other(reason)).into());
        }
        if began.elapsed() > LOCAL_START_MAX {
            return Err(ToolError::Node(io::Error::other("it is not ready in time")).into());
        }
        sleep(Duration::from_millis(5)).await;
    }
    put_secrets_from_environment(&client, sequence).await?;
    Ok(client)
}

/// Stores each secret that the steps use. Its value comes from the environment variable that has the name of the key or
/// file under which a step gets the secret, with `_` for `.` and `-`.
async fn put_secrets_from_environment(client: &Client, sequence: &Sequence) -> Result<(), Failure> {
    let environments = sequence
        .frame
        .iter()
        .flat_map(|frame| frame.all_steps().map(|step: &Step| &step.environment).chain([&frame.environment]));
    let secret_uses: Vec<_> = environments
        .flat_map(|environment| environment.secrets.env.iter().chain(&environment.secrets.files))
        .collect();
    let secrets: std::collections::BTreeSet<_> = secret_uses.iter().map(|(_, secret)| *secret).collect();
    for secret in secrets {
        let variables = || {
            secret_uses
                .iter()
                .filter(|(_, used)| *used == secret)
                .map(|(name, _)| name.replace(['.', '-'], "_"))
        };
        let Some(value) = variables().find_map(std::env::var_os) else {
            let next = format!("export {}=...", variables().next().unwrap_or_default());
            return Err(Failure::new(
                Exit::Usage,
                format!("a local run takes secret {secret} from the environment"),
                next,
            ));
        };
        client.put_secret(secret.as_str(), value.into_encoded_bytes()).await?;
    }
    Ok(())
}

/// Whether the node is ready, and its cluster has reached version 4. Does not wait for the node to start.
async fn is_usable(address: &str) -> bool {
    let options = capstan_client::ClientOptions { connect_patience: Duration::ZERO, ..Default::default() };
    let Ok(client) = Client::with_options(vec![address.to_owned()], options) else { return false };
    client.ready().await.is_ok_and(|response| response.ready)
        && client
            .cluster_status()
            .await
            .is_ok_and(|status| status.version >= Some(capstan_model::machine::versions::V4))
}
