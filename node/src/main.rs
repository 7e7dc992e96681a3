//! The `capstan` program: a node, a development cluster, or a client command.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use capstan_node::{
    commands::{
        dev,
        guardian::{self, GuardianArgs},
        init,
        isolate::{self, IsolateArgs},
        recover::{self, RecoverArgs},
        spec_tools::NodeTools,
    },
    config::{Config, EXIT_CONFIG, ServerArgs, Start, UNITS_CONFIG, environment, secret_flags, telemetry},
    server::{self, ExitReason, Supervision, shutdown::lost},
    work::helper::Subcommand,
};
use clap::CommandFactory;
use mimalloc::MiMalloc;

/// Needs about half the time of the allocator in the C library.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const VERSION: &str = if capstan_model::HAS_SIMULATION_HOOKS {
    concat!(env!("CARGO_PKG_VERSION"), " (development build with simulation hooks)")
} else {
    env!("CARGO_PKG_VERSION")
};

/// Runs pipelines and keeps services running on your own machines
#[derive(Debug, clap::Parser)]
#[command(name = "capstan", version = VERSION)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run one node
    #[command(after_help = EXIT_CODES)]
    Server(Box<ServerArgs>),
    /// Run the supervisor of a node, which keeps its work running while the node restarts
    Guardian(GuardianArgs),
    /// Run a whole cluster on this machine, for development and tests
    Dev(dev::DevArgs),
    /// Rebuild a cluster from one server, after most servers are lost for good
    Recover(RecoverArgs),
    /// Run the work of an existing node as another user, who cannot read the node's keys
    Isolate(IsolateArgs),
    #[command(flatten)]
    Client(Box<capstan_cli::Command>),
    #[command(flatten)]
    Reference(capstan_cli::ReferenceCommand),
}

const EXIT_CODES: &str = "\
Exit codes of a node:
   0  stopped by a signal or a supervisor, or removed from its cluster
   2  the command line is wrong
  70  the guardian died or refuses the node; a restart is safe
  74  the storage failed or cannot be trusted
  78  the configuration is wrong, or an address or directory in it cannot be used
   1  another error";

fn main() -> ExitCode {
    // Processes that a node starts from this binary. They need one thread, and clap must not parse their
    // arguments.
    let mut args = std::env::args_os().skip(1);
    match args.next().as_deref().and_then(|first| first.to_str()) {
        Some(capstan_cli::COMPLETE_ARGUMENT) => return capstan_cli::complete(args, Cli::command()),
        Some(argument) => {
            let helper_exit_code =
                Subcommand::parse(argument).map(|subcommand| subcommand.run(args.collect()));
            if let Some(exit_code) = helper_exit_code.or_else(|| capstan_container::run_process(argument)) {
                return exit_code;
            }
        }
        None => {}
    }

    match environment::parse::<Cli>(&secret_flags::hide()).command {
        // Process 1 of a container must reap orphans, so it becomes an init that runs the node as its child.
        Command::Server(_) | Command::Dev(_) if std::process::id() == 1 => {
            init::run().unwrap_or_else(|error| report(&error, 1))
        }
        Command::Server(args) => run_server(*args),
        Command::Guardian(args) => guardian::run(&args).unwrap_or_else(|error| report(&error, EXIT_CONFIG)),
        Command::Dev(args) => {
            report_misspelt_variables();
            exit_code_of(dev::run(&args))
        }
        Command::Recover(args) => exit_code_of(recover::run(&args)),
        Command::Isolate(args) => exit_code_of(isolate::run(&args)),
        Command::Client(command) => {
            report_misspelt_variables();
            capstan_cli::run(*command, &NodeTools)
        }
        Command::Reference(command) => capstan_cli::describe(&command, Cli::command()),
    }
}

/// Reports the error of a command, if it has failed.
fn exit_code_of(result: Result<(), impl std::error::Error>) -> ExitCode {
    result.map_or_else(|error| report(&error, 1), |()| ExitCode::SUCCESS)
}

/// Runs `capstan server` until the node stops. With `--check`, it only checks the configuration.
fn run_server(args: ServerArgs) -> ExitCode {
    if let Some(warning) = args.unread_file(UNITS_CONFIG.as_ref()) {
        // Standard error may be closed.
        let _ = writeln!(io::stderr(), "capstan: {warning}");
    }
    let check_only = args.check;
    let supervision = if args.supervised { Supervision::Stdin } else { Supervision::None };
    let config = match Config::load(args) {
        Ok(config) => config,
        Err(error) => return report(&error, EXIT_CONFIG),
    };

    if check_only {
        // Errors in specs and plugins are printed, but do not change the exit code, on which scripts rely.
        let errors = match server::check(config.clone()) {
            Ok(errors) => errors,
            Err(error) => return report(&error, EXIT_CONFIG),
        };
        for error in &errors {
            // Standard error may be closed.
            let _ = writeln!(io::stderr(), "capstan: {error}");
        }
        match config.start {
            _ if !errors.is_empty() => {
                println!("the settings are valid, but the node will not start with these files");
            }
            Start::Node(node) => println!("the configuration of node {node} is fine"),
            Start::Worker(node) => println!("the configuration of worker {node} is fine"),
            Start::Found => println!("the configuration is fine: the node bootstraps a cluster"),
            Start::Join(_) => println!("the configuration is fine: the node joins a cluster"),
            Start::Restore(_) => println!("the configuration is fine: the node restores a cluster"),
        }
        return ExitCode::SUCCESS;
    }

    let log_lines = telemetry::start_log(&config.settings.log);
    match server::run(config, supervision, log_lines) {
        Ok(ExitReason::Stopped | ExitReason::Removed) => ExitCode::SUCCESS,
        Ok(ExitReason::Lost) => report(&lost::restart(), 1),
        Err(error) => report(&error, error.exit_code()),
    }
}

/// Reports variables that look like misspelt settings.
fn report_misspelt_variables() {
    for problem in environment::misspelt_variables() {
        // Standard error may be closed; the command runs all the same.
        let _ = writeln!(io::stderr(), "capstan: {problem}");
    }
}

/// Reports an error with all its causes.
fn report(error: &dyn std::error::Error, exit_code: u8) -> ExitCode {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let reason = error.to_string();
        // Some errors include the text of their cause.
        if !text.contains(&reason) {
            text = format!("{text}: {reason}");
        }
        cause = error.source();
    }
    // Standard error may be closed.
    let _ = writeln!(io::stderr(), "capstan: {text}");
    ExitCode::from(exit_code)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use capstan_node::config;
    use goldenfile::Mint;

    use super::*;

    /// `UPDATE_GOLDENFILES=1` records them again.
    #[test]
    fn the_references_in_docs_are_those_of_this_program() {
        let mut mint = Mint::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference"));
        let commands = capstan_cli::commands_page(Cli::command());
        for (file, page) in [("commands.md", commands), ("settings.md", config::reference::page())] {
            mint.new_goldenfile(file).unwrap().write_all(page.as_bytes()).unwrap();
        }
    }

    #[test]
    fn the_overview_lists_every_command_once() {
        let help = capstan_cli::with_overview(Cli::command()).render_help().to_string();
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let row = format!("\n  {:<12}", command.get_name());
            assert_eq!(help.matches(&row).count(), 1, "{row} in {help}");
        }
    }
}
