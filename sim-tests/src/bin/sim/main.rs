//! The binary `sim`. `README.md` explains its output.

mod corpus;
mod determinism;
mod instructions;
mod mutants;
mod one;
mod output;
mod sweep;
mod tables;
mod try_file;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Simulates whole clusters in virtual time
#[derive(Parser)]
#[command(name = "sim", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    one: one::Args,
}

#[derive(Subcommand)]
enum Command {
    /// Runs your own spec, manifest or compose file under faults, and reports its weaknesses
    Try(try_file::Args),
    /// Runs many seeds, and reports failures and coverage
    Sweep(sweep::Args),
    /// Plants each known bug, and counts the seeds that catch it; fails if no seed does
    Mutants(mutants::Args),
    /// Runs the plans that once failed
    Corpus(corpus::Args),
    /// Runs each seed in two processes; fails if their events differ, or if it violates an invariant
    Determinism(determinism::Args),
    /// Counts the instructions of nodes for each write and each job; fails if they have grown
    Instructions(instructions::Args),
}

fn main() -> anyhow::Result<ExitCode> {
    let cli = Cli::parse();
    if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    }
    let has_passed = match cli.command {
        None => one::run(&cli.one)?,
        Some(Command::Try(args)) => return Ok(try_file::run(&args)),
        Some(Command::Sweep(args)) => sweep::run(&args)?,
        Some(Command::Mutants(args)) => mutants::run(&args)?,
        Some(Command::Corpus(args)) => corpus::run(&args)?,
        Some(Command::Determinism(args)) => determinism::run(&args)?,
        Some(Command::Instructions(args)) => instructions::run(&args)?,
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
