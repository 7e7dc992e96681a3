//! Runs the process of a try to its end. Meanwhile it masks its status, and saves the artifacts of one that hangs.

use std::{
    ffi::OsStr,
    fs, io,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use capstan_guardian::protocol::End;
use capstan_model::requests::job::JOB_DATA_BYTES_MAX;

use super::{JobLaunch, Masks, StepOutputs, artifacts, caches::CacheUse, directory::Umask, program::Program};
use crate::work::executor::result_file::{self, STATUS_CHARS_MAX};

pub(super) const STATUS: &str = "CAPSTAN_STATUS";
/// The time between two masked copies of the real-time status.
const STATUS_PERIOD_MS: u16 = 500;
/// A process that runs for this long after SIGTERM may get SIGKILL, which also ends its launcher.
const HANGS_AFTER: Duration = Duration::from_secs(2);
/// Printed to the log of the try, because a timeout replaces the error of the try.
const PACKING_NOTICE: &str =
    "capstan: packing the artifacts of the stopped step; they are lost if SIGKILL comes first";

/// How the process of a job ended, with the output and cache status that its launcher needs.
pub(super) struct ExecutionResult {
    pub(super) end: End,
    /// If another step reads it, its beginning: a little more than an output may have.
    pub(super) stdout: Vec<u8>,
    pub(super) cache_use: CacheUse,
}

/// Starts the command of a try, and waits for its end. Meanwhile it masks the secrets in its status, and packs the
/// artifacts early if the program hangs after SIGTERM. Kills the remaining processes after a stop, or if the step
/// has caches.
pub(super) fn execute(
    command: &Command,
    launch: &JobLaunch,
    masks: &Masks,
    status_file: &Path,
    (scratch, top): (&Path, &Path),
) -> io::Result<ExecutionResult> {
    let keeps_stdout = launch.outputs().is_some_and(StepOutputs::reads_stdout);
    let umask = if launch.container.is_none() { launch.umask.map(Umask::set) } else { None };
    let started = Program::start_job(command, launch, masks.clone(), keeps_stdout);
    drop(umask);
    let mut program = match started {
        Ok(program) => program,
        Err(failure) => {
            return Ok(ExecutionResult {
                end: End::NotStarted(failure),
                stdout: Vec::new(),
                cache_use: CacheUse::Unused,
            });
        }
    };
    program.stdout_bytes_max = if keeps_stdout { JOB_DATA_BYTES_MAX + 1 } else { 0 };
    program.stops_descendants = launch.container.is_none();

    let mut last_status = String::new();
    let mut status_copied_at = Instant::now();
    let mut needs_packing = !launch.artifacts.is_empty();
    // Polls only while there is a status to mask, or an archive to pack if the program hangs.
    while needs_packing || !masks.is_empty() {
        let has_ended = program.poll(STATUS_PERIOD_MS.into())?.is_some();
        if has_ended {
            break;
        }
        if !masks.is_empty() && status_copied_at.elapsed().as_millis() >= STATUS_PERIOD_MS.into() {
            copy_status(status_file, launch.variable(STATUS), &mut last_status, masks);
            status_copied_at = Instant::now();
        }
        if needs_packing && program.stopped_at.is_some_and(|at| at.elapsed() >= HANGS_AFTER) {
            needs_packing = false;
            eprintln!("{PACKING_NOTICE}");
            if let Err(error) = artifacts::pack(launch, scratch, top) {
                eprintln!("capstan: {}", masks.text(&error.to_string()));
            }
        }
    }

    let end = program.wait()?;
    // A daemon must not write to a cache that the next try has, or to the artifacts of a stopped one.
    let must_kill_descendants = launch.caches.is_some() || program.stopped_at.is_some();
    let kill_result = if must_kill_descendants { program.kill_descendants() } else { Ok(()) };
    let may_have_survivors = kill_result.is_err();
    let cache_use = if may_have_survivors {
        CacheUse::Abandoned
    } else {
        CacheUse::of(end, program.stopped_at.is_some())
    };
    program.flush()?;
    if needs_packing && program.stopped_at.is_some() {
        // The caller packs them next.
        eprintln!("{PACKING_NOTICE}");
    }
    Ok(ExecutionResult { end, stdout: program.stdout, cache_use })
}

/// Copies the newest status line of the program from `from` to the node's file `to`, with secrets masked. Does
/// nothing if it equals `last`, which this updates.
fn copy_status(from: &Path, to: Option<&OsStr>, last: &mut String, masks: &Masks) {
    if let (Ok(Some(status)), Some(to)) = (result_file::last_status(from), to)
        && status != *last
    {
        // A truncated status may end in the middle of a secret.
        let is_whole = status.chars().count() < STATUS_CHARS_MAX;
        // The try does not depend on its status.
        let _ = fs::write(to, masks.drain_masked(&mut status.clone().into_bytes(), is_whole));
        *last = status;
    }
}
