//! `run`: a process, until it exits.

use std::{convert::Infallible, sync::Arc, time::Duration};

use capstan_model::{mutant, processes::lrp::action::Run};
use capstan_types::{receptor::OutputEvent, words::EXIT_LINE};
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::{ActionFailure, ActionResult, Scope};
use crate::work::instance::driver::{
    Driver, Keep, Process, ProcessEnd, ProcessNo, RunningProcess, Signal, Stream,
};

/// The time from SIGTERM to SIGKILL, unless the LRP has another one.
pub const GRACE: Duration = Duration::from_secs(10);
/// The time to wait for the end after SIGKILL. Only a broken disk or kernel delays it.
pub const DEATH_WAIT: Duration = Duration::from_secs(60);

/// Runs a process until it exits, and writes its exit status to the output. If the scope is cancelled, stops the
/// process with SIGTERM and then SIGKILL, and fails.
pub(super) async fn perform(driver: &dyn Driver, run: &Run, scope: Scope) -> ActionResult {
    let scope = scope.with_log_source(&run.log_source);
    if scope.is_cancelled() {
        return Err(ActionFailure::cancelled());
    }
    let RunningProcess { process, executed, mut end } = driver.start(process(run, &scope)).await?;
    let (end, cancelled) = tokio::select! {
        biased;
        never = track_execution(executed, &scope) => match never {},
        end = &mut end => (end, false),
        never = scope.end_replay_and_wait_forever() => match never {},
        () = scope.cancelled() => match stop(driver, process, scope.grace(), &mut end).await {
            Some(end) => (end, true),
            None => return Err(ActionFailure::plain("process did not exit")),
        },
    };

    match end {
        ProcessEnd::Failed(reason) => {
            scope.say(driver, Stream::Stderr, &format!("{reason}\n"), "failed");
            Err(ActionFailure::plain(reason))
        }
        ProcessEnd::Exited { status, out_of_memory, held } => {
            let suffix = if out_of_memory && status != 0 { " (out of memory)" } else { "" };
            // Names the version, because after an update this line follows the first lines of the new one.
            let stop_note = match scope.version() {
                Some(version) if cancelled => format!(" (version {version}, stopped by Capstan)"),
                _ => String::new(),
            };
            let line = format!("{EXIT_LINE}{status}{suffix}{stop_note}\n");
            if !run.suppress_log_output {
                scope.hold(&held);
                scope.report(driver, OutputEvent::Exited { status }, &line);
            }
            match status {
                _ if cancelled => Err(ActionFailure::cancelled()),
                0 => Ok(()),
                status => Err(ActionFailure::quotable(format!("Exited with status {status}{suffix}"))),
            }
        }
    }
}

/// Notes in the scope when the program was executed. Never completes.
async fn track_execution(executed: BoxFuture<'static, bool>, scope: &Scope) -> Infallible {
    if executed.await {
        scope.note_executed();
    }
    std::future::pending().await
}

fn process(run: &Run, scope: &Scope) -> Process {
    let mut step = scope.step();
    mutant!("leaf-started-again", step = None);
    Process {
        path: Arc::clone(&run.path),
        args: run.args.clone(),
        dir: Arc::clone(&run.dir),
        env: run.env.clone(),
        user: Arc::clone(&run.user),
        open_files: run.resource_limits.nofile,
        keep: if run.suppress_log_output { Keep::Held } else { scope.keep() },
        step,
    }
}

/// Sends SIGTERM, then SIGKILL after `grace`; `None` if the process survives both.
async fn stop(
    driver: &dyn Driver,
    process: ProcessNo,
    grace: Duration,
    end: &mut BoxFuture<'static, ProcessEnd>,
) -> Option<ProcessEnd> {
    driver.signal(process, Signal::Terminate);
    if let Ok(end) = timeout(grace, &mut *end).await {
        return Some(end);
    }
    driver.signal(process, Signal::Kill);
    timeout(DEATH_WAIT, end).await.ok()
}
