//! A headless Chromium with an empty profile, driven over its debugging pipe: messages in JSON, each ended by
//! a zero byte.

mod axe;
mod input;
pub(crate) mod look;
mod notes;

use std::{
    collections::HashSet,
    fs, mem,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::{Pid, Uid},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

/// The time limit of each wait, enough for a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Chromium reads commands from descriptor 3, and answers on 4. This shell connects them to its own standard
/// input and output.
const WITH_PIPES: &str = r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >&2"#;

/// A browser. It ends when this value is dropped.
pub(crate) struct Browser {
    process: Child,
    commands: ChildStdin,
    messages: BufReader<ChildStdout>,
    last_id: u64,
    /// The loaders of all documents that have loaded.
    loaded: HashSet<String>,
    /// The lines that the pages have logged since the last call of [`Browser::logged`].
    log: Vec<String>,
    /// It has the profile and the log.
    directory: TempDir,
}

/// One of its tabs.
#[derive(Debug, Clone)]
pub(crate) struct Page {
    session: String,
}

/// Finds the program: `CHROMIUM`, or `chromium` in the path. Without it the test is skipped.
fn program() -> Option<PathBuf> {
    let program = std::env::var_os("CHROMIUM").map_or_else(|| "chromium".into(), PathBuf::from);
    // On Ubuntu it may be a stub that asks for a snap.
    let runs =
        std::process::Command::new(&program).arg("--version").output().is_ok_and(|ran| ran.status.success());
    if !runs {
        capstan_testing::skip("needs chromium, in PATH or in $CHROMIUM");
    }
    runs.then_some(program)
}

impl Browser {
    /// Starts a browser in which these names lead to this machine, and no other name can be resolved. `None`
    /// if there is no browser.
    pub(crate) async fn start(names: &[&str]) -> Option<Self> {
        let program = program()?;
        let directory = tempfile::tempdir().unwrap();
        let log = fs::File::create(directory.path().join("log")).unwrap();
        let here = names.iter().map(|name| format!("MAP {name} {}, ", Ipv4Addr::LOCALHOST));
        let rules = format!("{}MAP * ~NOTFOUND, EXCLUDE {}", here.collect::<String>(), Ipv4Addr::LOCALHOST);
        let mut command = Command::new("sh");
        command
            .args(["-c", WITH_PIPES])
            .arg(program)
            .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"])
            .args([
                "--disable-background-networking",
                "--disable-component-update",
                "--remote-debugging-pipe",
            ])
            .arg(format!("--host-resolver-rules={rules}"))
            .arg(format!("--user-data-dir={}", directory.path().join("profile").display()))
            .env("HOME", directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .process_group(0);
        if Uid::effective().is_root() {
            // As root, Chromium refuses to start with its sandbox.
            command.arg("--no-sandbox");
        }
        let mut process = command.spawn().unwrap();
        let commands = process.stdin.take().expect("it is piped");
        let messages = BufReader::new(process.stdout.take().expect("it is piped"));
        let loaded = HashSet::new();
        let log = Vec::new();
        Some(Self { process, commands, messages, last_id: 0, loaded, log, directory })
    }

    /// Opens a page in a new tab, and waits until it has loaded.
    pub(crate) async fn open(&mut self, url: &str) -> Page {
        let page = self.new_tab().await;
        self.load(&page, url).await;
        page
    }

    /// Opens an empty tab in front of the others, which are hidden from then on.
    pub(crate) async fn new_tab(&mut self) -> Page {
        let made = self.command(None, "Target.createTarget", json!({ "url": "about:blank" })).await;
        let attach = json!({ "targetId": made["targetId"], "flatten": true });
        let mut attached = self.command(None, "Target.attachToTarget", attach).await;
        let page = Page { session: text(attached["sessionId"].take()) };
        for domain in ["Page", "Log", "Runtime"] {
            self.on(&page, &format!("{domain}.enable"), json!({})).await;
        }
        self.on(&page, "Page.setLifecycleEventsEnabled", json!({ "enabled": true })).await;
        page
    }

    /// Opens an address in a tab, and waits until the page has loaded.
    pub(crate) async fn load(&mut self, page: &Page, url: &str) {
        let mut begun = self.on(page, "Page.navigate", json!({ "url": url })).await;
        assert_eq!(begun["errorText"], Value::Null, "{url}");
        let loader = text(begun["loaderId"].take());
        while !self.loaded.contains(&loader) {
            self.message().await;
        }
    }

    /// Brings a tab to the front.
    pub(crate) async fn show(&mut self, page: &Page) {
        self.on(page, "Page.bringToFront", json!({})).await;
    }

    /// Runs a script in a page like one of its own, and returns its value or that of its promise.
    pub(crate) async fn run(&mut self, page: &Page, script: &str) -> Value {
        self.evaluate(page, script).await.unwrap_or_else(|error| panic!("{error} in {script}"))
    }

    /// As [`Browser::run`].
    ///
    /// # Errors
    /// The exception of the script, or that its page went away.
    pub(crate) async fn evaluate(&mut self, page: &Page, script: &str) -> Result<Value, String> {
        let evaluate = json!({ "expression": script, "awaitPromise": true, "returnByValue": true });
        let mut ran = self.attempt(Some(&page.session), "Runtime.evaluate", evaluate).await?;
        match &ran["exceptionDetails"] {
            Value::Null => Ok(ran["result"]["value"].take()),
            exception => Err(notes::exception(exception)),
        }
    }

    /// Returns the lines that pages have logged since the last call, with errors and violations of their
    /// policy.
    pub(crate) async fn logged(&mut self, page: &Page) -> Vec<String> {
        // The browser sends its messages in order.
        self.run(page, "0").await;
        mem::take(&mut self.log)
    }

    async fn on(&mut self, page: &Page, method: &str, params: Value) -> Value {
        self.command(Some(&page.session), method, params).await
    }

    async fn command(&mut self, session: Option<&str>, method: &str, params: Value) -> Value {
        self.attempt(session, method, params).await.unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    async fn attempt(&mut self, session: Option<&str>, method: &str, params: Value) -> Result<Value, String> {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = session {
            command["sessionId"] = session.into();
        }
        let mut bytes = command.to_string().into_bytes();
        bytes.push(0);
        self.commands.write_all(&bytes).await.unwrap();
        loop {
            let mut message = self.message().await;
            if message["id"] == self.last_id {
                return match &message["error"] {
                    Value::Null => Ok(message["result"].take()),
                    error => Err(text(error["message"].clone())),
                };
            }
        }
    }

    /// The next response or event. Keeps the loaders of loaded documents, and the lines that pages log.
    async fn message(&mut self) -> Value {
        let mut bytes = Vec::new();
        let read =
            timeout(PATIENCE, self.messages.read_until(0, &mut bytes)).await.expect("the browser answers");
        if read.unwrap() == 0 {
            let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            panic!("the browser has ended:\n{log}");
        }
        bytes.pop();
        let message: Value = serde_json::from_slice(&bytes).unwrap();
        let method = message["method"].as_str().unwrap_or_default();
        let params = &message["params"];
        if method == "Page.lifecycleEvent" && params["name"] == "load" {
            self.loaded.insert(text(params["loaderId"].clone()));
        }
        self.log.extend(notes::line(method, params));
        message
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let group = self.process.id().and_then(|pid| pid.try_into().ok());
        if let Some(group) = group {
            // This ends its helper processes too. They may have ended already.
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
    }
}

/// A text, or the JSON of another value.
fn text(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// The URL of a listener on this machine, with a name that leads there.
pub(crate) fn url(name: &str, address: SocketAddr) -> String {
    format!("http://{name}:{}", address.port())
}
