//! `bench __web`: the program of the instances, an HTTP server with one thread. It also writes a numbered
//! line every second.

use std::{
    env,
    fmt::Display,
    io::{self, Write},
    net::Ipv4Addr,
    path::PathBuf,
    process,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use bytes::{Buf, BytesMut};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    pin, select,
    time::{interval, sleep},
};

use super::marks::Mark;
use crate::http_client;

pub(crate) const COMMAND: &str = "__web";
/// The beginning of each line. Its number follows.
pub(super) const LINE: &str = "line ";
const LINE_EVERY: Duration = Duration::from_secs(1);
const HEADERS_MAX: usize = 32;
const CALL_BYTES: usize = 1024;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ServerArgs {
    /// Directory for the marks of this start
    #[arg(long, value_name = "DIR")]
    marks: PathBuf,
    /// Crash after this time
    #[arg(long, value_name = "SECONDS")]
    crash_after: Option<u64>,
    /// Answer every call with the status 503
    #[arg(long)]
    unhealthy: bool,
}

/// The response to every call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InstanceStatus {
    pub(crate) pid: u32,
    /// The number of lines so far.
    pub(crate) lines: u64,
}

/// Serves HTTP, and prints a numbered line every second. With `--crash-after`, it records a crash and fails.
pub(crate) async fn run(args: &ServerArgs) -> anyhow::Result<()> {
    let mark = Mark::create_for_start(&args.marks, variable("CF_INSTANCE_INDEX")?)?;
    let port: u16 = variable(&format!("CAPSTAN_PORT_{}", super::PORT))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let status = if args.unhealthy { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let lines = Arc::new(AtomicU64::new(0));
    let mut next_line = interval(LINE_EVERY);
    let crash = async {
        match args.crash_after {
            Some(seconds) => sleep(Duration::from_secs(seconds)).await,
            None => std::future::pending().await,
        }
    };
    pin!(crash);

    loop {
        select! {
            accepted = listener.accept() => {
                let (caller, _) = accepted?;
                tokio::spawn(serve(caller, status, Arc::clone(&lines)));
            }
            _ = next_line.tick() => {
                let number = lines.load(Ordering::Relaxed) + 1;
                writeln!(io::stdout(), "{LINE}{number}")?;
                lines.store(number, Ordering::Relaxed);
            }
            () = &mut crash => {
                mark.note_crash()?;
                bail!("crashed, as --crash-after says");
            }
        }
    }
}

/// Reads an environment variable.
fn variable<T: FromStr<Err: Display>>(name: &str) -> anyhow::Result<T> {
    let text =
        env::var(name).with_context(|| format!("{name}: run this command as an instance of an LRP"))?;
    text.parse().map_err(|error| anyhow!("{name} = {text}: {error}"))
}

/// Responds to the calls of a connection.
async fn serve(mut caller: TcpStream, status: StatusCode, lines: Arc<AtomicU64>) -> io::Result<()> {
    caller.set_nodelay(true)?;
    let mut received = BytesMut::with_capacity(CALL_BYTES);
    loop {
        let call = loop {
            if let Some(call) = Call::parse(&received)? {
                break call;
            }
            if caller.read_buf(&mut received).await? == 0 {
                return Ok(());
            }
        };
        received.advance(call.bytes);
        let response = InstanceStatus { pid: process::id(), lines: lines.load(Ordering::Relaxed) };
        let body = serde_json::to_string(&response)?;
        let close_header = if call.is_last { "Connection: close\r\n" } else { "" };
        let text = format!("HTTP/1.1 {status}\r\n{close_header}Content-Length: {}\r\n\r\n{body}", body.len());
        caller.write_all(text.as_bytes()).await?;
        if call.is_last {
            return Ok(());
        }
    }
}

/// A call without a body.
#[derive(Debug, PartialEq, Eq)]
struct Call {
    bytes: usize,
    /// Whether the caller wants no further answer on this connection.
    is_last: bool,
}

impl Call {
    /// Returns `None` if the call is incomplete.
    fn parse(received: &[u8]) -> io::Result<Option<Self>> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut call = httparse::Request::new(&mut headers);
        let parsed = call.parse(received).map_err(io::Error::other)?;
        let httparse::Status::Complete(bytes) = parsed else { return Ok(None) };
        let is_http_1_1 = call.version == Some(1);
        let is_last = !is_http_1_1 || http_client::has_connection_close(call.headers);
        Ok(Some(Self { bytes, is_last }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_are_answered_until_the_caller_wants_no_more() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut caller = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (served, _) = listener.accept().await.unwrap();
        let served = tokio::spawn(serve(served, StatusCode::OK, Arc::new(AtomicU64::new(7))));
        // The second call arrives with the first, and in pieces.
        caller.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\r\nConn").await.unwrap();
        tokio::task::yield_now().await;
        caller.write_all(b"ection: close\r\n\r\n").await.unwrap();
        let mut text = String::new();
        caller.read_to_string(&mut text).await.unwrap();
        served.await.unwrap().unwrap();
        let body = serde_json::to_string(&InstanceStatus { pid: process::id(), lines: 7 }).unwrap();
        let answer =
            |end: &str| format!("HTTP/1.1 200 OK\r\n{end}Content-Length: {}\r\n\r\n{body}", body.len());
        assert_eq!(text, answer("") + &answer("Connection: close\r\n"));
    }
}
