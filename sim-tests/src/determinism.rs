//! The same plan must give the same events: twice in a row, and in a process of its own as among others in a
//! sweep.

use std::{
    env,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, bail};

use crate::{
    plan::Plan,
    run::{Options, run_as},
    trace::{Event, TraceSummary},
};

/// The first difference between two runs of one plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The number of events before it.
    pub same: usize,
    /// The next event of the first run, if it had one.
    pub first: Option<Event>,
    /// The next event of the second run, if it had one.
    pub second: Option<Event>,
}

/// Runs a plan twice. The error has the first event that differs.
pub fn run_twice(plan: &Plan) -> Result<TraceSummary, Box<Difference>> {
    let options = Options { keeps_events: true, ..Options::default() };
    let first = run_as(plan, &options);
    let second = run_as(plan, &options);
    if first.trace == second.trace {
        return Ok(first.trace);
    }
    let same = first.events.iter().zip(&second.events).take_while(|(a, b)| a == b).count();
    let nth = |events: &[Event]| events.get(same).cloned();
    Err(Box::new(Difference { same, first: nth(&first.events), second: nth(&second.events) }))
}

/// The hash of a seed's events, from a new process of this binary. Fails if it cannot run or prints no hash.
pub fn hash_in_new_process(seed: u64) -> anyhow::Result<u64> {
    let program = env::current_exe().context("cannot find this program")?;
    hash_from_binary(&program, seed)
}

/// As [`hash_in_new_process`], with another build of this binary.
pub fn hash_from_binary(program: &Path, seed: u64) -> anyhow::Result<u64> {
    let output = Command::new(program)
        .args(["--print-hash", "--seed", &seed.to_string()])
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot run {}", program.display()))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    match u64::from_str_radix(printed.trim(), 16) {
        Ok(hash) => Ok(hash),
        Err(_) => bail!("{} --seed {seed} printed {printed:?} in place of a hash", program.display()),
    }
}
