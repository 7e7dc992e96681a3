//! The process of an `lrp/…` job. It reads its order from standard input and carries it out.

use std::{
    env,
    fs::OpenOptions,
    io::{self, Write},
    process::ExitCode,
};

use super::{
    api_config::Input,
    steps::{self, ProgressSink},
};
use crate::work::helper;

/// Runs `capstan __lrp-job`. Exits with 0 on success, else with 1 and the reason in the file that
/// `CAPSTAN_RESULT` names.
pub fn main() -> ExitCode {
    helper::serve(|input| helper::end_job(run(&input)))
}

fn run(input: &Input) -> Result<(), String> {
    let client = input.api_config.client().map_err(|error| error.to_string())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start a runtime: {error}"))?;
    runtime
        .block_on(steps::follow(&client, &input.order, (&input.request, input.job.as_deref()), &mut ToFiles))
        .map_err(|error| error.to_string())
}

/// Writes results to standard output, and the progress to the file that `CAPSTAN_STATUS` names.
struct ToFiles;

impl ProgressSink for ToFiles {
    fn done(&mut self, what: &str) {
        // Without a reader the line is not needed.
        let _ = writeln!(io::stdout(), "{what}");
    }

    fn status(&mut self, progress: &str) {
        let Some(path) = env::var_os("CAPSTAN_STATUS") else { return };
        let file = OpenOptions::new().append(true).create(true).open(path);
        if let Err(error) = file.and_then(|mut file| writeln!(file, "{progress}")) {
            eprintln!("cannot write the status: {error}");
        }
    }
}
