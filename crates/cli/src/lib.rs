//! The client commands of the `capstan` program, such as `capstan request`.
//!
//! They call a running cluster through `capstan-client`. They never open a data directory, so this crate does
//! not link the store. `capstan spec lint` and `graph` need no cluster: they read files through [`ports`].
//! `capstan backup inspect` and `verify` need none either. The binary embeds [`Command`] in its command line
//! and passes the parsed command to [`run()`]:
//!
//! ```
//! #[derive(clap::Parser)]
//! enum Capstan {
//!     // The binary has more subcommands than these.
//!     #[command(flatten)]
//!     Client(capstan_cli::Command),
//! }
//! ```
//!
//! It embeds [`ReferenceCommand`] too, which prints completion scripts and man pages of the whole command
//! line.
//!
//! Results go to standard output, as a table or as JSON. Progress and errors go to standard error. An error
//! ends with the next step to try, and each kind of error has an exit code ([`EXIT_CODES`]).

mod approval;
mod auth;
mod backup;
mod cell;
mod cluster;
mod completion;
mod compose;
mod confirm;
mod console;
mod context;
mod domain;
mod endpoints;
mod event;
mod exec;
mod failure;
mod image;
mod ingress;
mod keys;
mod login;
mod lrp;
pub mod machines;
mod manifest;
mod node;
mod options;
mod period;
pub mod ports;
mod project;
mod proxy;
mod reference;
mod request;
mod run;
mod secret;
mod settings;
mod spec;
mod status;
mod stopping;
mod task;
#[cfg(test)]
mod testing;
mod text;
mod token;
mod trigger;
mod ui;
mod variable;
mod volume;

use std::{process::ExitCode, time::Duration};

pub use completion::{COMPLETE_ARGUMENT, complete};
use console::Console;
use context::Store;
pub use context::current_context;
pub use failure::EXIT_CODES;
use failure::Failure;
pub use options::CallOptions;
use ports::SpecTools;
pub use reference::{ReferenceCommand, commands_page, help_and_default, with_overview};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Run a pipeline from a file, or one command, and show its output
    Run(LeafCommand<run::Run>),
    /// Start here: show what runs, what fails and what needs attention, on one screen
    #[command(after_help = status::EXIT_CODES)]
    Status(LeafCommand<status::Status>),
    /// Store the address, the CA and the token of a cluster, for all later commands
    #[command(after_help = format!("{}\n\n{EXIT_CODES}", login::HELP))]
    Login(LeafCommand<login::Login>),
    /// List the clusters that you have logged in to, and switch between them
    Context(ClientCommand<context::ContextCommand>),
    /// Read and write variables, the cluster's named values
    Variable(ClientCommand<variable::VariableCommand>),
    /// Show the state of the cluster, and manage its version and certificates
    Cluster(ClientCommand<cluster::ClusterCommand>),
    /// Back up and restore stacks, volumes and the cluster
    Backup(ClientCommand<backup::BackupCommand>),
    /// List, add, drain and remove nodes
    Node(ClientCommand<node::NodeCommand>),
    /// Start, follow and control requests, the runs of pipelines
    Request(ClientCommand<request::RequestCommand>),
    /// Show, pause and run the schedules, webhooks and other triggers of requests
    Trigger(ClientCommand<trigger::TriggerCommand>),
    /// Store passwords and keys for steps and services
    Secret(ClientCommand<secret::SecretCommand>),
    /// List jobs that wait for approval
    Approval(ClientCommand<approval::ApprovalCommand>),
    /// List past events of the cluster
    Event(ClientCommand<event::EventCommand>),
    /// Create, update and show long-running processes (LRPs)
    #[command(visible_alias = "process")]
    Lrp(ClientCommand<lrp::LrpCommand>),
    /// Deploy and manage stacks, the services of a compose file
    Compose(LeafCommand<compose::Compose>),
    /// Upload, list and delete the images that the cluster stores
    Image(ClientCommand<image::ImageCommand>),
    /// Run a command in an instance
    #[command(after_help = exec::EXIT_CODES)]
    Exec(LeafCommand<exec::Exec>),
    /// Show the healthy instances under a name, or keep a file for a proxy up to date
    Endpoints(LeafCommand<endpoints::Endpoints>),
    /// Serve LRPs under their host names, with HTTPS
    Ingress(ClientCommand<ingress::IngressCommand>),
    /// Create, show and cancel tasks, which run once
    Task(ClientCommand<task::TaskCommand>),
    /// Create, list, move and delete volumes, which keep data on one node
    Volume(ClientCommand<volume::VolumeCommand>),
    /// Show the capacity of nodes, and move their instances away
    Cell(ClientCommand<cell::CellCommand>),
    /// List and mark domains for clients of Diego's API
    Domain(ClientCommand<domain::DomainCommand>),
    /// Show and change the settings of the cluster
    Settings(ClientCommand<settings::SettingsCommand>),
    /// Create and list projects, which limit a role to one application
    Project(ClientCommand<project::ProjectCommand>),
    /// Create and revoke tokens, which identify callers
    Token(ClientCommand<token::TokenCommand>),
    /// Show and change who may do what, and set up single sign-on
    Auth(ClientCommand<auth::AuthCommand>),
    /// Show the audit log: who has changed what
    Audit(LeafCommand<auth::audit::Audit>),
    /// Check the files of pipelines (specs), and push them to the cluster
    Spec(ClientCommand<spec::SpecCommand>),
    /// Open the web UI in a browser, signed in
    Ui(LeafCommand<ui::Ui>),
    /// Forward plain HTTP of this machine to the cluster, for programs that cannot use TLS
    Proxy(LeafCommand<proxy::Proxy>),
}

impl Command {
    fn options_mut(&mut self) -> &mut CallOptions {
        match self {
            Self::Run(args) => &mut args.options,
            Self::Status(args) => &mut args.options,
            Self::Variable(args) => &mut args.options,
            Self::Cluster(args) => &mut args.options,
            Self::Backup(args) => &mut args.options,
            Self::Node(args) => &mut args.options,
            Self::Request(args) => &mut args.options,
            Self::Trigger(args) => &mut args.options,
            Self::Secret(args) => &mut args.options,
            Self::Approval(args) => &mut args.options,
            Self::Event(args) => &mut args.options,
            Self::Lrp(args) => &mut args.options,
            Self::Compose(args) => &mut args.options,
            Self::Image(args) => &mut args.options,
            Self::Exec(args) => &mut args.options,
            Self::Endpoints(args) => &mut args.options,
            Self::Ingress(args) => &mut args.options,
            Self::Task(args) => &mut args.options,
            Self::Volume(args) => &mut args.options,
            Self::Cell(args) => &mut args.options,
            Self::Domain(args) => &mut args.options,
            Self::Settings(args) => &mut args.options,
            Self::Project(args) => &mut args.options,
            Self::Token(args) => &mut args.options,
            Self::Auth(args) => &mut args.options,
            Self::Audit(args) => &mut args.options,
            Self::Spec(args) => &mut args.options,
            Self::Ui(args) => &mut args.options,
            Self::Proxy(args) => &mut args.options,
            Self::Login(args) => &mut args.options,
            Self::Context(args) => &mut args.options,
        }
    }

    /// Whether the command only prints a stream that may be endless. Such a command ends when the reader of its
    /// standard output closes the pipe.
    fn is_stream(&self) -> bool {
        use lrp::LrpCommand as Lrp;
        use request::RequestCommand as Request;
        match self {
            Self::Lrp(args) => matches!(args.command, Lrp::Logs(_) | Lrp::Events(_)),
            Self::Request(args) => matches!(args.command, Request::Log(_) | Request::Export(_)),
            Self::Task(args) => matches!(args.command, task::TaskCommand::Logs(_)),
            Self::Compose(args) => args.command.is_stream(),
            _ => false,
        }
    }
}

/// A subcommand with the options of every client command.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub struct ClientCommand<C: clap::Subcommand> {
    #[command(flatten)]
    options: CallOptions,
    #[command(subcommand)]
    command: C,
}

/// A command without subcommands, with the options of every client command.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub struct LeafCommand<C: clap::Args> {
    #[command(flatten)]
    options: CallOptions,
    #[command(flatten, next_help_heading = None::<&str>)]
    command: C,
}

/// Runs one client command on the process's own standard streams.
///
/// Not `async`, because the caller's crate would then compile all commands again.
pub fn run(command: Command, tools: &dyn SpecTools) -> ExitCode {
    let mut console = Console::of_process();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failure::conclude(Err(error.into()), &mut console).into(),
    };
    let is_stream = command.is_stream();
    let store = Store::of_process();
    let reader_left = async {
        // A command that fails at its start has time to say so, even if its reader has left already.
        tokio::time::sleep(Duration::from_secs(1)).await;
        console::closed(std::io::stdout()).await;
    };
    let result = runtime.block_on(async {
        tokio::select! {
            result = execute(command, tools, &store, &mut console) => result,
            () = reader_left, if is_stream => Ok(()),
        }
    });
    failure::conclude(result, &mut console).into()
}

/// Prints a completion script or writes the man pages, both made from `definitions`, the binary's whole
/// command line.
pub fn describe(command: &ReferenceCommand, definitions: clap::Command) -> ExitCode {
    let mut console = Console::of_process();
    let result = reference::run(command, definitions, &mut console);
    failure::conclude(result, &mut console).into()
}

/// Selects the context, exchanges an ID token for a session if there is one, runs the command, and ends that session.
/// `login` and `context` manage the contexts themselves, and skip these steps.
async fn execute(
    mut command: Command,
    tools: &dyn SpecTools,
    store: &Store,
    console: &mut Console,
) -> Result<(), Failure> {
    if matches!(command, Command::Login(_) | Command::Context(_)) {
        return dispatch(command, tools, store, console).await;
    }
    let is_ui = matches!(command, Command::Ui(_));
    let options = command.options_mut();
    options.select_context(store);
    let exchanged = options.exchange_id_token().await;
    // `capstan ui` keeps its token, because the session of the browser would end with it.
    let session_to_end = if is_ui { None } else { exchanged };
    let options = options.clone();
    let result = dispatch(command, tools, store, console).await;
    if let Some(client) = session_to_end {
        // Unused tokens would displace those of other jobs with the same name. If this fails, the token expires.
        let _ = tokio::time::timeout(Duration::from_secs(3), client.end_session()).await;
    }
    result.map_err(|failure| options.explain(failure))
}

async fn dispatch(
    command: Command,
    tools: &dyn SpecTools,
    store: &Store,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        Command::Login(args) => login::run(&args.command, &args.options, store, console).await,
        Command::Context(args) => context::run(args.command, &args.options, store, console),
        Command::Run(args) => run::run(args.command, &args.options, tools, console).await,
        Command::Status(args) => status::run(&args.options.with_local_node_ca().await, console).await,
        Command::Trigger(args) => trigger::run(args.command, &args.options, console).await,
        Command::Secret(args) => secret::run(args.command, &args.options, console).await,
        Command::Variable(args) => variable::run(args.command, &args.options, console).await,
        Command::Cluster(args) => {
            cluster::run(args.command, &args.options.with_local_node_ca().await, console).await
        }
        Command::Backup(args) => Box::pin(backup::run(args.command, &args.options, console)).await,
        Command::Node(args) => {
            node::run(args.command, &args.options.with_local_node_ca().await, console).await
        }
        Command::Request(args) => request::run(args.command, &args.options, console).await,
        Command::Approval(args) => approval::run(args.command, &args.options, console).await,
        Command::Event(args) => event::run(args.command, &args.options, console).await,
        Command::Lrp(args) => lrp::run(args.command, &args.options, console).await,
        Command::Compose(args) => compose::run(args.command, &args.options, console).await,
        Command::Image(args) => image::run(args.command, &args.options, console).await,
        Command::Exec(args) => exec::run(args.command, &args.options, console).await,
        Command::Endpoints(args) => endpoints::run(&args.command, &args.options, console).await,
        Command::Ingress(args) => ingress::run(args.command, &args.options, console).await,
        Command::Task(args) => task::run(args.command, &args.options, console).await,
        Command::Volume(args) => volume::run(args.command, &args.options, console).await,
        Command::Cell(args) => cell::run(args.command, &args.options, console).await,
        Command::Domain(args) => domain::run(args.command, &args.options, console).await,
        Command::Settings(args) => settings::run(args.command, &args.options, console).await,
        Command::Project(args) => project::run(args.command, &args.options, console).await,
        Command::Token(args) => token::run(args.command, &args.options, console).await,
        Command::Auth(args) => auth::run(args.command, &args.options, console).await,
        Command::Audit(args) => auth::audit::run(args.command, &args.options, console).await,
        Command::Spec(args) => spec::run(args.command, &args.options, tools, console).await,
        Command::Ui(args) => ui::run(&args.command, &args.options, console).await,
        Command::Proxy(args) => proxy::run(&args.command, &args.options, console).await,
    }
}
