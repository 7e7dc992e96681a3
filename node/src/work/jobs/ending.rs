//! The end of a job that is a process of this program.

use std::{env, fs, process::ExitCode};

use serde_json::json;

/// Returns the exit code of the job. Writes the reason of a failure to standard error, and to the file that
/// `CAPSTAN_RESULT` names.
pub(crate) fn conclude(result: Result<(), String>) -> ExitCode {
    let Err(reason) = result else { return ExitCode::SUCCESS };
    eprintln!("{reason}");
    if let Some(path) = env::var_os("CAPSTAN_RESULT") {
        let result = json!({ "state": "FAIL", "exit": 1, "error": reason });
        if let Err(error) = fs::write(path, result.to_string()) {
            eprintln!("cannot write the result: {error}");
        }
    }
    ExitCode::FAILURE
}
