//! The command `try`: a user's own file under faults.

use std::{num::NonZeroUsize, path::PathBuf, process::ExitCode};

use capstan_client::input::search::quoted;
use capstan_sim_tests::{
    timeline::Timeline,
    trial::{FAULTLESS_SEED, FaultKind, Trial, TrialError, TrialFiles, TrialSummary},
};
use clap::ValueEnum;
use indicatif::ProgressBar;
use serde_json::json;

use crate::output::{EXIT_BAD_INPUT, say};

const EXIT_FINDINGS: u8 = 1;
const EXIT_VIOLATION: u8 = 3;

#[derive(clap::Args)]
#[command(
    after_help = "Exit codes: 0 no findings; 1 findings; 2 bad input, or a failure without faults; 3 a bug of Capstan"
)]
pub(crate) struct Args {
    /// A spec, the manifest of an LRP, or a compose file
    file: PathBuf,
    /// The args of a spec, as NAME=TEXT or NAME:=JSON; otherwise a second file to update to
    #[arg(value_name = "ARG")]
    words: Vec<String>,
    /// The request type, if the spec has several
    #[arg(long, value_name = "TYPE")]
    request: Option<String>,
    /// A file with the durations, outputs and failure rates of the programs
    #[arg(long, value_name = "FILE")]
    stand_ins: Option<PathBuf>,
    /// Only these faults, separated by commas
    #[arg(long, value_delimiter = ',')]
    faults: Vec<FaultKind>,
    /// The number of runs with a fault
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Runs only this seed, and prints its timeline; 0 is the run without faults
    #[arg(long, conflicts_with = "count")]
    seed: Option<u64>,
    /// The number of runs at a time
    #[arg(long, default_value = "2")]
    jobs: NonZeroUsize,
    /// The format of the result
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    Text,
    Json,
}

pub(crate) fn run(args: &Args) -> ExitCode {
    let mut timeline = None;
    let result = run_trial(args, &mut timeline);
    match args.output {
        OutputFormat::Text => print_text(args, &result, timeline),
        OutputFormat::Json => print_json(&result, timeline),
    }
    match result {
        Err(TrialError::Input { .. }) => EXIT_BAD_INPUT.into(),
        Err(TrialError::Violation(_)) => EXIT_VIOLATION.into(),
        Ok(summary) if !summary.violations.is_empty() => EXIT_VIOLATION.into(),
        Ok(summary) if !summary.findings.is_empty() => EXIT_FINDINGS.into(),
        Ok(_) => ExitCode::SUCCESS,
    }
}

/// Runs the user's file under faults: all seeds, or only that of `--seed`. For a single seed it also sets `timeline`,
/// which is a parameter so that the caller gets it even if the run without faults fails.
fn run_trial(args: &Args, timeline: &mut Option<Timeline>) -> Result<TrialSummary, TrialError> {
    let files = TrialFiles {
        file: args.file.clone(),
        words: args.words.clone(),
        request_type: args.request.clone(),
        stand_ins: args.stand_ins.clone(),
    };
    if args.seed == Some(FAULTLESS_SEED) {
        *timeline = Some(Trial::faultless_timeline(&files)?);
    }
    let faults = if args.faults.is_empty() { FaultKind::value_variants() } else { &args.faults };
    let trial = Trial::new(&files, faults)?;
    Ok(match args.seed {
        Some(FAULTLESS_SEED) => {
            // `Trial::new` has made the run without faults, so no further seed is needed.
            let seed_count = 0;
            let jobs = 1;
            trial.run(seed_count, jobs, || {})
        }
        Some(seed) => {
            let (summary, replayed_timeline) = trial.replay(seed);
            *timeline = Some(replayed_timeline);
            summary
        }
        None => {
            let progress = ProgressBar::new(args.count);
            let summary = trial.run(args.count, args.jobs.get(), || progress.inc(1));
            progress.finish_and_clear();
            summary
        }
    })
}

fn print_text(args: &Args, result: &Result<TrialSummary, TrialError>, timeline: Option<Timeline>) {
    if let Some(timeline) = timeline {
        say!("{timeline}");
    }
    match result {
        Ok(summary) => {
            for warning in &summary.warnings {
                eprintln!("warning: {warning}");
            }
            say!("{}", summary.to_text(&args.command()));
        }
        Err(error) => eprintln!("error: {error}"),
    }
}

fn print_json(result: &Result<TrialSummary, TrialError>, timeline: Option<Timeline>) {
    let mut json = match result {
        Ok(summary) => json!(summary),
        Err(TrialError::Input { message, next }) => json!({ "error": message, "next": next }),
        Err(TrialError::Violation(violation)) => json!({ "violations": [violation] }),
    };
    if let Some(timeline) = timeline {
        json["timeline"] = timeline.to_string().lines().collect();
    }
    say!("{json:#}");
}

impl Args {
    /// The command with all options that decide what a seed does.
    fn command(&self) -> String {
        let mut words = vec![self.file.display().to_string()];
        words.extend(self.words.iter().cloned());
        words.extend(self.request.iter().map(|request| format!("--request={request}")));
        words.extend(self.stand_ins.iter().map(|file| format!("--stand-ins={}", file.display())));
        if !self.faults.is_empty() {
            let faults: Vec<String> = self.faults.iter().map(ToString::to_string).collect();
            words.push(format!("--faults={}", faults.join(",")));
        }
        let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        format!("script/sim try {}", words.join(" "))
    }
}
