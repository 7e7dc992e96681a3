//! Waits until a service is healthy.

use std::{io, process::Stdio, time::Duration};

use capstan_container::request::{Enter, Launch};
use capstan_model::requests::steps::ServiceCheck;
use tokio::{
    io::{AsyncRead, AsyncReadExt, copy, sink},
    time::{sleep, timeout},
    try_join,
};

use super::{ServiceError, ServiceLaunch, container::command, exit_code};
use crate::work::http_check::status_of;

/// The time between two attempts of a check.
const PAUSE: Duration = Duration::from_millis(200);
/// An attempt that takes longer is repeated.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The part of each stream of a command that an error quotes.
const QUOTED_BYTES: u64 = 500;

/// Repeats each check until it has succeeded once. The time limit begins when the container runs.
pub(super) async fn wait(service: &ServiceLaunch) -> Result<(), ServiceError> {
    let ServiceLaunch { container, checks, start_timeout, .. } = service;
    // Waits for the container to start. If it cannot, the caller sees its exit and drops this future.
    while run(container, &[]).await.is_err() {
        sleep(PAUSE).await;
    }
    let mut last_failure = String::new();
    let checking = async {
        for check in checks {
            last_failure = "its health check did not respond".to_owned();
            loop {
                match timeout(ATTEMPT_TIMEOUT, attempt(container, check)).await {
                    Ok(Ok(())) => break,
                    Ok(Err(error)) => last_failure = error.to_string(),
                    // An attempt that has timed out leaves the earlier failure.
                    Err(_) => {}
                }
                sleep(PAUSE).await;
            }
        }
    };
    let checked = timeout(*start_timeout, checking).await;
    checked.map_err(|_| {
        ServiceError::Unhealthy(container.name.clone(), start_timeout.as_secs_f32(), last_failure)
    })
}

/// Runs one health check of a service once.
async fn attempt(container: &Launch, check: &ServiceCheck) -> io::Result<()> {
    let connect = async |port: u16| {
        let refused = || io::Error::other(format!("nothing listens on port {port}, or only on 127.0.0.1"));
        container.connect(port).await.ok_or_else(refused)
    };
    match check {
        ServiceCheck::Tcp(port) => connect(*port).await.map(drop),
        ServiceCheck::Http { port, path } => {
            let host = format!("{}:{port}", container.name);
            match status_of(connect(*port).await?, &host, path).await {
                Ok(200..=399) => Ok(()),
                Ok(status) => Err(io::Error::other(format!("GET {path}: status {status}"))),
                Err(error) => Err(io::Error::other(format!("GET {path}: {error}"))),
            }
        }
        ServiceCheck::Command(words) => run(container, words).await,
    }
}

/// Runs a program in the container, and fails with its output unless it succeeds. With an empty `argv`, this only
/// waits until the container has started.
async fn run(container: &Launch, argv: &[String]) -> io::Result<()> {
    let enter = Enter {
        dir: container.dir.clone(),
        command: argv.to_vec(),
        user: String::new(),
        workdir: String::new(),
        env: Vec::new(),
        open_files: None,
        terminal: false,
    };
    let mut child = command(enter.invocation()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are piped");
    let (stdout, stderr, status) = try_join!(head(stdout), head(stderr), child.wait())?;
    if status.success() {
        return Ok(());
    }
    let cause = format!("its health check exited with status {}: {stdout}{stderr}", exit_code(status));
    Err(io::Error::other(cause.trim_end_matches([':', ' ', '\n'])))
}

/// Reads a stream to its end, and returns its beginning.
async fn head(mut stream: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut head = Vec::new();
    (&mut stream).take(QUOTED_BYTES).read_to_end(&mut head).await?;
    copy(&mut stream, &mut sink()).await?;
    Ok(String::from_utf8_lossy(&head).into_owned())
}
