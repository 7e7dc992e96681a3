//! The command `instructions`: counts the instructions for each write and each job, with valgrind.
//!
//! Starting the nodes takes many instructions. So this command also runs the nodes without work, and
//! subtracts these instructions from those of each other run.

use std::{
    env,
    ffi::OsString,
    fs, iter,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use anyhow::{Context, ensure};
use capstan_sim_tests::counted::{self, Work};
use clap::ValueEnum;

use crate::{output::say, tables};

/// The instructions of all nodes together at the last count: for a write of one client, a write of 64
/// clients, a job of a small request, and a job of a large one. They are those of an incremental build with
/// the profile `dev` and `.cargo/optimised.toml`.
const LAST: [(Work, u64); 4] = [
    (Work::Writes, 1_058_000),
    (Work::ParallelWrites, 163_000),
    (Work::SmallRequests, 353_000),
    (Work::LargeRequest, 409_000),
];
/// The check fails if one of these numbers has grown by more than this. Other compilers and CPUs may
/// change them a little.
const GROWTH_MAX_PERCENT: u64 = 10;
const THIS_FILE: &str = "sim-tests/src/bin/sim/instructions.rs";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Also writes a profile of each run to this directory, for callgrind_annotate
    #[arg(long, value_name = "DIR")]
    profiles: Option<PathBuf>,
    /// Does this work without valgrind, and prints the number of its writes or jobs
    #[arg(long, hide = true)]
    only: Option<Work>,
}

/// The result of a run under valgrind.
struct Count {
    instructions: u64,
    /// Writes or jobs.
    units: u64,
}

/// Counts the instructions, and prints them beside the last ones. Returns `false` if one has grown too much.
pub(crate) fn run(args: &Args) -> anyhow::Result<bool> {
    // `count` starts this binary under valgrind with `--only`.
    if let Some(work) = args.only {
        say!("{}", counted::run(work)?);
        return Ok(true);
    }
    if let Some(directory) = &args.profiles {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    }
    let program = env::current_exe().context("cannot find this program")?;
    let profiles = args.profiles.as_deref();
    // The run without work comes first, and is the baseline that is subtracted from the others.
    let works = iter::once(Work::Nothing).chain(LAST.map(|(work, _)| work));
    let counts = thread::scope(|scope| {
        let program = &program;
        let runs: Vec<_> = works.map(|work| scope.spawn(move || count(program, work, profiles))).collect();
        let ended = runs.into_iter().map(|run| run.join().expect("counting does not panic"));
        ended.collect::<anyhow::Result<Vec<Count>>>()
    })?;
    let (baseline, counts) = counts.split_first().context("no run was counted")?;

    let mut table = tables::new(&["", "instructions each", "last", "growth"]);
    let mut has_grown = false;
    let mut has_shrunk = false;
    for ((work, last), count) in LAST.iter().zip(counts) {
        let per_unit = count.instructions.saturating_sub(baseline.instructions) / count.units.max(1);
        has_grown |= is_above(per_unit, *last);
        has_shrunk |= is_above(*last, per_unit);
        let growth = (per_unit as f64 / *last as f64 - 1.0) * 100.0;
        table.add_row([name(*work), per_unit.to_string(), last.to_string(), format!("{growth:+.1} %")]);
    }
    say!("{}", tables::right_aligned(table, &[1, 2, 3]));
    if has_grown {
        say!(
            "a write or a job needs over {GROWTH_MAX_PERCENT} % more instructions than last time\n\
             next: `script/sim instructions --profiles DIR` and `callgrind_annotate DIR/NAME` show the \
             functions that need them; if the change is worth it, write the new numbers into {THIS_FILE}"
        );
    } else if has_shrunk {
        say!("next: write the lower numbers into {THIS_FILE}, so that this check notices the next growth");
    }
    Ok(!has_grown)
}

/// Whether `now` is above `last` by more than the check allows.
fn is_above(now: u64, last: u64) -> bool {
    now * 100 > last * (100 + GROWTH_MAX_PERCENT)
}

/// Does the work in another process, under valgrind.
fn count(program: &Path, work: Work, profiles: Option<&Path>) -> anyhow::Result<Count> {
    let name = name(work);
    let mut profile = OsString::from("--callgrind-out-file=");
    profile.push(profiles.map_or_else(|| PathBuf::from("/dev/null"), |directory| directory.join(&name)));
    let output = Command::new("valgrind")
        .args(["--tool=callgrind".into(), profile])
        .arg(program)
        .args(["instructions", "--only", &name])
        .env_remove("RUST_LOG")
        .output()
        .context("cannot run valgrind: `script/test counts` installs it")?;
    let log = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{name} failed under valgrind ({}):\n{log}", output.status);
    let units = String::from_utf8_lossy(&output.stdout).trim().parse::<u64>();
    Ok(Count {
        instructions: instructions_in(&log).with_context(|| format!("valgrind did not count:\n{log}"))?,
        units: units.with_context(|| format!("{name} printed no number"))?,
    })
}

fn name(work: Work) -> String {
    work.to_possible_value().expect("all work has a name").get_name().to_owned()
}

/// The number of instructions in the log of callgrind.
fn instructions_in(log: &str) -> Option<u64> {
    log.lines().find_map(|line| line.split_once("Collected :")?.1.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_is_in_the_log() {
        let log = "==7== Events    : Ir\n==7== Collected : 1234567\n==7== \n==7== I   refs:      1,234,567\n";
        assert_eq!(instructions_in(log), Some(1_234_567));
        assert_eq!(instructions_in("valgrind: fatal error"), None);
    }

    #[test]
    fn a_little_growth_is_allowed() {
        assert!(!is_above(1_100, 1_000) && is_above(1_101, 1_000));
        assert!(!is_above(900, 1_000));
    }
}
