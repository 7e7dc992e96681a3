//! Tools for this crate's tests: a console that records output, and a node that responds from a table.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Write},
    path::Path,
    sync::{Arc, Mutex},
};

use capstan_client::spin_cycle::UtcTime;
use capstan_formats::{
    spec::{JobSignature, SpecFiles},
    text_file,
};
use capstan_model::requests::build::graph::{CreateCall, CreateError, CreateOutput, CreateResponse};
use clap::Parser;
use futures::future::{BoxFuture, ready};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::{
    Command,
    console::{Console, Terminal},
    context::Store,
    failure::{self, Exit},
    ports::{JobFactory, SpecTools, ToolError},
};

/// A program with the client commands alone.
#[derive(Debug, Parser)]
#[command(name = "capstan", version)]
pub(crate) struct Capstan {
    #[command(subcommand)]
    command: Command,
}

/// The output of a command, and its exit code.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ran {
    pub(crate) out: String,
    pub(crate) err: String,
    pub(crate) exit: Exit,
}

/// Runs a command line against a node, at 14:17 UTC on 20 November 2026.
pub(crate) async fn run(node: &str, line: &[&str]) -> Ran {
    run_on(Terminal::default(), node, line).await
}

/// As [`run`], on streams that are terminals.
pub(crate) async fn run_on(terminal: Terminal, node: &str, line: &[&str]) -> Ran {
    run_with_input("", terminal, node, line).await
}

/// As [`run_on`], with text on standard input.
pub(crate) async fn run_with_input(
    input: &'static str,
    terminal: Terminal,
    node: &str,
    line: &[&str],
) -> Ran {
    let address: &[&str] = if node.is_empty() { &[] } else { &["--addr", node] };
    run_with_contexts(&Store::default(), input, terminal, &[line, address].concat()).await
}

/// Creates an empty context store in a temporary directory. Keep the directory for as long as the store is used.
pub(crate) fn store() -> (tempfile::TempDir, Store) {
    let directory = tempfile::tempdir().unwrap();
    let store = Store { directory: Some(directory.path().join("capstan")) };
    (directory, store)
}

/// Runs a command line as a user with these contexts.
pub(crate) async fn run_with_contexts(
    store: &Store,
    input: &'static str,
    terminal: Terminal,
    line: &[&str],
) -> Ran {
    let words = ["capstan"].iter().chain(line);
    let command = Capstan::try_parse_from(words).unwrap_or_else(|error| panic!("{error}")).command;
    let out = Sink::default();
    let err = Sink::default();
    let mut console = Console {
        input: Box::new(Lines(input)),
        out: Box::new(out.clone()),
        err: Box::new(err.clone()),
        terminal,
        now: || UtcTime::parse("2026-11-20T14:17:00Z").unwrap(),
        take_keys: || Ok(None),
    };
    let result = crate::execute(command, &Files, store, &mut console).await;
    let exit = failure::conclude(result, &mut console);
    Ran { out: out.text(), err: err.text(), exit }
}

/// An input that arrives line by line, as from a terminal.
struct Lines(&'static str);

impl Read for Lines {
    /// Reads at most one line for each call, as a terminal does.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let line = self.0.split_inclusive('\n').next().unwrap_or_default();
        let count = line.len().min(buffer.len());
        buffer[..count].copy_from_slice(&line.as_bytes()[..count]);
        self.0 = &self.0[count..];
        Ok(count)
    }
}

/// Reads the files of one directory, and has the job types of a node without plugins.
struct Files;

impl SpecTools for Files {
    fn read(&self, directory: &Path) -> Result<SpecFiles, ToolError> {
        let mut found = SpecFiles::default();
        // A file stands for its directory.
        let directory = if directory.is_file() { directory.parent().unwrap_or(directory) } else { directory };
        for entry in fs::read_dir(directory).map_err(|error| ToolError::Specs(error.into()))? {
            let path = entry.map_err(|error| ToolError::Specs(error.into()))?.path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            if name.ends_with(".yaml") {
                found.files.push((name, text_file::decode(&fs::read(&path).unwrap())));
            } else {
                found.passed_over.push(name);
            }
        }
        Ok(found)
    }

    fn job_types(&self, _: Option<&Path>) -> BoxFuture<'static, Result<Box<dyn JobFactory>, ToolError>> {
        Box::pin(ready(Ok(Box::new(Self) as Box<dyn JobFactory>)))
    }
}

impl JobFactory for Files {
    fn create(&self, calls: Vec<CreateCall>) -> BoxFuture<'static, Vec<CreateResponse>> {
        let created = |call: CreateCall| {
            let built_in = matches!(&*call.job_type, "noop" | "sleep" | "shell-command" | "http-request");
            let result = if built_in { Ok(CreateOutput::default()) } else { Err(CreateError::UnknownType) };
            CreateResponse { job: call.job, result }
        };
        Box::pin(ready(calls.into_iter().map(created).collect()))
    }

    fn signatures(&self) -> BoxFuture<'static, BTreeMap<Arc<str>, JobSignature>> {
        let needs = |name: &str, args: &[&str]| (name.into(), JobSignature::needing(args));
        Box::pin(ready(BTreeMap::from([
            needs("noop", &[]),
            needs("sleep", &["duration"]),
            needs("shell-command", &["cmd"]),
            needs("http-request", &["url"]),
        ])))
    }
}

#[derive(Clone, Default)]
struct Sink(Arc<Mutex<Vec<u8>>>);

impl Sink {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The response to calls that contain the text `call`. If several entries match, each responds once, in order,
/// and the last one responds to all further calls.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) call: &'static str,
    pub(crate) status: &'static str,
    pub(crate) body: String,
}

pub(crate) fn ok(call: &'static str, body: impl Into<String>) -> Reply {
    Reply { call, status: "200 OK", body: body.into() }
}

/// Starts a node that responds from the table until the test ends, and returns its address.
pub(crate) async fn node(replies: Vec<Reply>) -> String {
    recording_node(replies, Arc::default()).await
}

/// As [`node`], and adds the text of each HTTP request to `calls`.
pub(crate) async fn recording_node(mut replies: Vec<Reply>, calls: Arc<Mutex<Vec<String>>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut call = Vec::new();
            while !is_complete_request(&String::from_utf8_lossy(&call)) {
                assert!(
                    stream.read_buf(&mut call).await.unwrap() > 0,
                    "the connection ended before the call did"
                );
            }
            let call = String::from_utf8_lossy(&call).into_owned();
            let reply = take_reply(&mut replies, &call);
            calls.lock().unwrap().push(call);
            let length = reply.body.len();
            let head =
                format!("HTTP/1.1 {}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n", reply.status);
            stream.write_all((head + &reply.body).as_bytes()).await.unwrap();
            stream.shutdown().await.ok();
        }
    });
    address
}

fn is_complete_request(call: &str) -> bool {
    let Some((head, body)) = call.split_once("\r\n\r\n") else { return false };
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    body.len() >= length.map_or(0, |length| length.parse().unwrap())
}

/// Returns the first reply that matches `call`, and removes it unless it is the only match. Without one, returns a 404.
fn take_reply(replies: &mut Vec<Reply>, call: &str) -> Reply {
    let matching_indexes: Vec<usize> =
        (0..replies.len()).filter(|index| call.contains(replies[*index].call)).collect();
    match matching_indexes[..] {
        [] => Reply {
            call: "",
            status: "404 Not Found",
            body: format!(r#"{{"message":"{}"}}"#, call.lines().next().unwrap_or_default()),
        },
        [only] => replies[only].clone(),
        [first, ..] => replies.remove(first),
    }
}
