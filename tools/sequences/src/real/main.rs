//! `sequences data|releases FIRST_SEED COUNT LENGTH`: runs sequences on the engine of `tools/compose/compare`, which
//! sets the variables.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "it is a command")]

mod data;
mod releases;
mod shell;

use std::{env, error::Error, fs, io, path::Path, process::ExitCode};

const USAGE: &str = "expected data or releases, and then FIRST_SEED COUNT LENGTH";

/// Runs one sequence in the directory `top`. Returns the number of its checks.
type Sequence = fn(seed: u64, length: usize, top: &Path) -> io::Result<usize>;

fn run_data(seed: u64, length: usize, top: &Path) -> io::Result<usize> {
    let image = env::var("REGISTRY").map_err(io::Error::other)? + "/web";
    let mut programs = data::Programs::new()?;
    programs.reset()?;
    capstan_sequences::run(seed, length, &image, top, &mut programs)
}

/// Runs one sequence for each seed that the command line names, and prints a summary. Fails if a sequence fails, or if
/// nothing was checked.
fn run() -> Result<(), Box<dyn Error>> {
    let sequence: Sequence = match env::args().nth(1).as_deref() {
        Some("data") => run_data,
        Some("releases") => releases::run,
        _ => return Err(USAGE.into()),
    };
    let numbers = env::args().skip(2).map(|word| word.parse()).collect::<Result<Vec<u64>, _>>()?;
    let [first, count, length] = numbers[..] else { return Err(USAGE.into()) };
    let mut failed = Vec::new();
    let mut checks = 0;
    for seed in first..first + count {
        let top = Path::new(&env::var("HOME")?).join(seed.to_string());
        fs::create_dir(&top)?;
        match sequence(seed, length.try_into()?, &top) {
            Ok(passed) => checks += passed,
            Err(error) => {
                println!("{error}");
                failed.push(seed.to_string());
            }
        }
        fs::remove_dir_all(top)?;
    }
    let seeds = if failed.is_empty() { "none".to_owned() } else { failed.join(", ") };
    println!("{count} sequences of {length} actions have passed {checks} checks; failed seeds: {seeds}");
    if failed.is_empty() && checks > 0 { Ok(()) } else { Err("the sequences have failed".into()) }
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
