//! Runs scripts in which `$COMPOSE` is the compose command, and `$CAPSTAN` the binary.

use std::{
    io,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

const RETRY_TIME_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn shell(script: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", script]).current_dir("/").stdin(Stdio::null());
    command
}

pub(crate) fn output(script: &str) -> io::Result<String> {
    let ended = shell(script).output()?;
    let [out, err] = [ended.stdout, ended.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if ended.status.success() { Ok(out) } else { Err(io::Error::other(format!("{script}: {out}{err}"))) }
}

/// Repeats a script until it succeeds.
pub(crate) fn retried(script: &str) -> io::Result<String> {
    let began = Instant::now();
    loop {
        match output(script) {
            Err(_) if began.elapsed() < RETRY_TIME_MAX => thread::sleep(POLL_INTERVAL),
            ended => return ended,
        }
    }
}
