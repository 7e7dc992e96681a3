//! Keeps a file up to date with a list of endpoints.

use std::{path::Path, process::Stdio, time::Duration};

use capstan_client::{
    CallError, Client, EndpointQuery,
    cluster::{Endpoint, EndpointList},
};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use super::{CHOOSE_PORT, Endpoints, file::replace, wrong_port};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    text::escape,
};

/// The longest wait for a change. After it, a command that has failed runs again.
const WAIT: Duration = Duration::from_secs(10);
/// The pause after a change, in which more changes may follow.
const DEBOUNCE: Duration = Duration::from_secs(1);
/// The pause after an API call without a response.
const RETRY_WAIT: Duration = Duration::from_secs(2);
/// A node that has had no leader for longer than this may miss changes that other nodes have.
const STALE_MAX: Duration = Duration::from_secs(10);
/// The longest run of a command. While it runs, the file does not change.
const RUN_MAX: Duration = Duration::from_secs(60);

/// Writes the file now, and after each change. Runs the command after the first poll and after each change of
/// the file. If the command fails, it runs again later.
///
/// # Errors
/// The file cannot be written, the nodes refuse the calls, or the first list lacks the port. Without a
/// response, the file stays as it is.
pub(super) async fn follow(
    client: &Client,
    wanted: &Endpoints,
    path: &Path,
    render: impl Fn(Vec<Endpoint>) -> Result<String, Failure>,
    console: &mut Console,
) -> Result<(), Failure> {
    let name = &*wanted.name;
    let command = wanted.run.as_deref();
    let mut known: Option<EndpointList> = None;
    let mut is_unreachable = false;
    // An earlier run may have ended between a change of the file and its command.
    let mut must_run = true;
    loop {
        let list = match &known {
            None => fetch_initial(client, name).await,
            Some(known) => wait_for_change(client, name, known).await,
        };
        let list = match list {
            Ok(list) => list,
            Err(error) => {
                let reason = escape::line(&error.to_string());
                let failure = Failure::from(error);
                if !failure.is_unavailable() {
                    return Err(failure);
                }
                if !is_unreachable {
                    console.note(&format!("{} stays as it is: {reason}", path.display()))?;
                }
                is_unreachable = true;
                sleep(RETRY_WAIT).await;
                continue;
            }
        };
        is_unreachable = false;

        match (wrong_port(wanted, &list), &known) {
            (Some(problem), None) => return Err(Failure::new(Exit::NotFound, problem, CHOOSE_PORT)),
            // An update has removed the port, and a revert may bring it back.
            (Some(problem), Some(known)) if *known != list => console.note(&escape::line(&problem))?,
            _ => {}
        }

        let count = list.endpoints.len();
        let has_changed = replace(path, &render(list.endpoints.clone())?).map_err(|error| {
            let next = "choose another file, or run the command as a user who may replace this one";
            Failure::new(Exit::Refused, format!("cannot write {}: {error}", path.display()), next)
        })?;
        known = Some(list);
        if has_changed {
            console.note(&format!("{} has changed: {count} endpoints", path.display()))?;
            must_run = true;
        }

        if must_run && let Some(command) = command {
            let problem = execute(command, RUN_MAX).await;
            must_run = problem.is_some();
            if let Some(problem) = problem {
                console.note(&format!("{command}: {problem}"))?;
            }
        }
    }
}

/// Reads the current endpoints. A slightly stale list is accepted, so that this works without a leader. If the node is
/// too far behind for that, it falls back to a normal read.
async fn fetch_initial(client: &Client, name: &str) -> Result<EndpointList, CallError> {
    let query = EndpointQuery { max_stale: Some(STALE_MAX), ..EndpointQuery::default() };
    match client.endpoints(name, query).await {
        Err(error) if error.code() == Some("too_stale") => {
            client.endpoints(name, EndpointQuery::default()).await
        }
        response => response,
    }
}

/// Waits until the list differs from `known`, and then for [`DEBOUNCE`] to collect further changes. If nothing changes
/// within [`WAIT`], it returns the unchanged list.
async fn wait_for_change(
    client: &Client,
    name: &str,
    known: &EndpointList,
) -> Result<EndpointList, CallError> {
    let changed = long_poll(client, name, known, WAIT).await?;
    sleep(DEBOUNCE).await;
    // If this call fails, the file gets the list with the first change.
    Ok(long_poll(client, name, &changed, Duration::ZERO).await.unwrap_or(changed))
}

/// Waits up to `wait` for a list that is newer than `known`, and returns `known` if there is none. The list is empty
/// once no LRP has the name.
async fn long_poll(
    client: &Client,
    name: &str,
    known: &EndpointList,
    wait: Duration,
) -> Result<EndpointList, CallError> {
    let query = EndpointQuery { after: Some(known.index), wait, max_stale: Some(STALE_MAX) };
    match client.endpoints(name, query).await {
        // This node may be behind the node that has sent the known list.
        Ok(list) if list.index > known.index => Ok(list),
        Ok(_) => Ok(known.clone()),
        Err(error) if error.code() == Some("no_such_name") => {
            Ok(EndpointList { endpoints: Vec::new(), ..known.clone() })
        }
        Err(error) => Err(error),
    }
}

/// Runs a shell command. Returns the reason if it fails. Kills it with all its processes after `limit`.
async fn execute(command: &str, limit: Duration) -> Option<String> {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(command).stdin(Stdio::null()).process_group(0);
    let mut running = match shell.spawn() {
        Ok(running) => running,
        Err(error) => return Some(error.to_string()),
    };
    match timeout(limit, running.wait()).await {
        Ok(Ok(status)) if status.success() => None,
        Ok(Ok(status)) => Some(status.to_string()),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_elapsed) => {
            if let Some(group) = running.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
                // The command may have ended just now.
                let _ = kill_process_group(group, Signal::KILL);
            }
            let _ = running.wait().await;
            Some(format!("killed, because it ran for {} s", limit.as_secs()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_that_hangs_is_killed() {
        let run = async |command, millis| execute(command, Duration::from_millis(millis)).await;
        assert_eq!(run("true", 60_000).await, None);
        assert_eq!(run("exit 3", 60_000).await.as_deref(), Some("exit status: 3"));
        let hung = run("sleep 600 & wait", 50).await;
        assert_eq!(hung.as_deref(), Some("killed, because it ran for 0 s"));
    }
}
