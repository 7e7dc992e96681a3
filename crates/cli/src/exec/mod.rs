//! `capstan exec NAME -- COMMAND…`.

mod session;
mod stdio;

use std::{env, io};

use capstan_client::{
    CallError,
    cluster::{ExecEnd, ExecStart},
    input::search::quoted,
};
use futures::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

use self::{session::Session, stdio::RawMode};
use crate::{
    console::Console,
    failure::{Exit, Failure, Message},
    options::CallOptions,
};

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  The exit code is that of the command, or 128 plus the number of its signal. Otherwise:
    2  the command line is wrong
  125  capstan could not start the command, or lost it
  126  the program cannot be executed
  127  the program was not found";

/// As in `docker exec` and `timeout`. The usual exit codes could be those of the command.
const FAILED: Exit = Exit::Code(125);

#[derive(Debug, clap::Args)]
pub struct Exec {
    /// Name of the LRP
    pub(crate) name: String,
    /// Index of the instance [default: the lowest healthy one]
    #[arg(long, value_name = "N")]
    pub(crate) index: Option<u32>,
    /// Give the command a terminal [default: if standard input and output are terminals]
    #[arg(short = 't', long, conflicts_with = "no_tty")]
    pub(crate) tty: bool,
    /// Do not allocate a terminal
    #[arg(short = 'T', long)]
    pub(crate) no_tty: bool,
    /// User of the command [default: that of the instance]
    #[arg(short, long)]
    pub(crate) user: Option<String>,
    /// The program and its arguments, after `--`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

/// Runs a command in an instance, connected to the standard streams of this process. Ends with the exit code of the
/// command, or with [`FAILED`] if it could not be started or was lost.
pub(crate) async fn run(exec: Exec, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let is_interactive = console.terminal.input && console.terminal.out;
    let has_terminal = exec.tty || (is_interactive && !exec.no_tty);
    let start = ExecStart {
        command: exec.command,
        index: exec.index,
        user: exec.user,
        terminal: has_terminal.then(stdio::size),
        term: has_terminal.then(|| env::var("TERM").unwrap_or_else(|_| "xterm".to_owned())),
    };

    let started =
        client.start_exec(&exec.name, &start).await.map_err(|error| start_failure(&exec.name, error))?;
    let session = Session { client, id: started.session, has_terminal };
    let uses_raw_mode = has_terminal && console.terminal.input;
    let outcome = follow(&session, uses_raw_mode).await;
    session.close().await;

    let instance = format!("{}/{}", exec.name, started.index);
    let reason = match outcome {
        Ok(ExecEnd::ExitCode(0)) => return Ok(()),
        Ok(ExecEnd::ExitCode(code)) => return Err(Failure::Shown(Exit::Code(code))),
        Err(Failure::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            return Err(Failure::Shown(Exit::Code(exit_code_of(SignalKind::pipe()))));
        }
        Ok(ExecEnd::Failure(reason)) => {
            return Err(Failure::new(FAILED, format!("{instance}: {reason}"), show_command(&exec.name)));
        }
        Err(Failure::Message(message)) => message.text,
        Err(Failure::Io(error)) => error.to_string(),
        Err(shown @ Failure::Shown(_)) => return Err(shown),
    };
    let next = "the command may have run in part; check its effects before you run it again";
    Err(Failure::new(FAILED, format!("lost the command in {instance}: {reason}"), next))
}

/// Gives exit code 125 to a failure before the command has started, so that it differs from the command's own
/// codes. Usage errors and explicit codes stay.
pub(crate) fn not_started(mut failure: Failure) -> Failure {
    if let Failure::Shown(exit) | Failure::Message(Message { exit, .. }) = &mut failure
        && !matches!(exit, Exit::Usage | Exit::Code(_))
    {
        *exit = FAILED;
    }
    failure
}

/// Copies the streams until the command ends or a signal arrives. With `raw`, the terminal is in raw mode
/// meanwhile.
async fn follow(session: &Session, raw: bool) -> Result<ExecEnd, Failure> {
    let kinds = [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()];
    let mut signals = kinds.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?;
    let _raw_mode = if raw { Some(RawMode::enter()?) } else { None };
    tokio::select! {
        end = session.follow() => end,
        (_, index, _) = select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => {
            Err(Failure::Shown(Exit::Code(exit_code_of(kinds[index]))))
        }
    }
}

/// The exit code of a process that this signal has ended, as in a shell.
fn exit_code_of(signal: SignalKind) -> u8 {
    u8::try_from(128 + signal.as_raw_value()).expect("signals have small numbers")
}

/// Converts an error in creating the session. The command has not run then.
fn start_failure(name: &str, error: CallError) -> Failure {
    let next = match error.code() {
        Some("no_such_lrp") => Some("capstan lrp ls".to_owned()),
        Some("not_running") => Some(show_command(name)),
        _ if error.may_have_happened() => Some("the command has not run; try again".to_owned()),
        _ => None,
    };
    match Failure::from(error) {
        Failure::Message(message) => Failure::new(FAILED, message.text, next.unwrap_or(message.next)),
        other => other,
    }
}

fn show_command(name: &str) -> String {
    format!("capstan lrp show {}", quoted(name))
}
