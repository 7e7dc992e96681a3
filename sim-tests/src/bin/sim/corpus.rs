//! The command `corpus`: plans that once failed.

use std::path::PathBuf;

use capstan_sim_tests::{corpus, report, run};

use crate::output::say;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The directory with the plans; by default the one that comes with the simulator
    #[arg(long, value_name = "FOLDER")]
    directory: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<bool> {
    let directory = args.directory.clone().unwrap_or_else(corpus::directory);
    let plans = corpus::read(&directory)?;
    let mut failed = 0;
    for (path, plan) in &plans {
        let report = run::run(plan);
        let has_passed = report.violations.is_empty();
        say!("{:<8} {}", if has_passed { "holds" } else { "FAILS" }, path.display());
        if !has_passed {
            failed += 1;
            say!("{}", report::failure(plan, &report::replay_of(path, None)));
        }
    }
    say!("{} plans, {failed} failed", plans.len());
    Ok(failed == 0)
}
