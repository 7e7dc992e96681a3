//! The command `determinism`: the same seed must give the same events.

use std::{collections::BTreeMap, path::PathBuf};

use capstan_sim_tests::{determinism, plan::Plan, sweep::sweep};

use crate::{output::say, sweep::Seeds};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    seeds: Seeds,
    /// Another build of this binary that runs the seeds too, such as one with debug assertions
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
}

/// Runs each seed in a sweep and in a process of its own. Returns whether all pass and have the same events.
pub(crate) fn run(args: &Args) -> anyhow::Result<bool> {
    let mut sweep_hashes = BTreeMap::new();
    let summary = sweep(&args.seeds.sweep(), |report| {
        if !report.violations.is_empty() {
            return say!("{report}");
        }
        sweep_hashes.insert(report.seed, report.trace.hash);
    });

    let mut differing = Vec::new();
    for (seed, sweep_hash) in &sweep_hashes {
        let own_process_hash = match &args.against {
            Some(program) => determinism::hash_from_binary(program, *seed)?,
            None => determinism::hash_in_new_process(*seed)?,
        };
        if own_process_hash == *sweep_hash {
            continue;
        }
        differing.push(*seed);
        say!("seed {seed}: {sweep_hash:016x} among others, {own_process_hash:016x} alone");
        if let Err(difference) = determinism::run_twice(&Plan::from_seed(*seed)) {
            say!("  two runs in this process differ after {} events:", difference.same);
            for event in [difference.first, difference.second] {
                say!("  {}", event.map_or_else(|| "(ended)".to_owned(), |event| event.to_string()));
            }
        }
    }
    say!(
        "{} seeds, each among others and in a process of its own: {} differ",
        sweep_hashes.len(),
        differing.len()
    );
    args.seeds.write_json(&differing)?;
    Ok(differing.is_empty() && summary.failed.is_empty())
}
