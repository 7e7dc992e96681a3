//! Executes the statements of one case.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use capstan_client::spin_cycle::UtcTime;
use capstan_model::{cluster::members::JoinToken, ids::RequestId};
use capstan_node::net::worker::admission::Application;
use capstan_raft_store::ports::Clock;
use capstan_testing::provider;
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode, header};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Cluster, MACHINES, http_call,
    pattern::{self, Variables},
    script::{Case, first_word},
};
use crate::{
    faults::{self, Planned},
    lrps::cleaner,
    members_load::joining,
    net::{Anonymous, Endpoint, Place},
};

const POLL_EVERY: Duration = Duration::from_millis(250);
/// The wait for processes, unless the statement names a time.
const STARTED_WITHIN: Duration = Duration::from_secs(3);
/// `after` allows this much less and more than its time.
const TOLERANCE: Duration = Duration::from_millis(1_200);
/// The most repeats of a call under random faults.
const REPEATS_MAX: u32 = 3;
/// The faults of a scenario get numbers above this one, and those of its plan below.
const FAULTS_FROM: u64 = 1_000;
/// The variables that each response sets, and their headers.
const FROM_HEADERS: [(&str, &str); 3] =
    [("etag", "etag"), ("next", "x-capstan-next"), ("index", "x-capstan-index")];

pub(super) struct Client<'a> {
    cluster: &'a Cluster,
    /// The value of `$n`. The names of the LRPs, tasks and request types of this case contain it.
    name: String,
    rng: SmallRng,
    variables: Variables,
    headers: HeaderMap,
    server: Option<Place>,
    /// The number of processes that `started` has matched.
    matched: usize,
}

impl<'a> Client<'a> {
    pub(super) fn new(cluster: &'a Cluster, case: &Case) -> Self {
        let rng = SmallRng::seed_from_u64(cluster.rng.borrow_mut().random());
        let name = case.name();
        let mut variables = cluster.variables.borrow().clone();
        // A scenario writes `$n` for the name of its case, and `$issuer` for the URL of the identity provider.
        variables.insert("n".to_owned(), name.clone());
        variables.insert("issuer".to_owned(), provider::URL.to_owned());
        Self { cluster, name, rng, variables, headers: HeaderMap::new(), server: None, matched: 0 }
    }

    /// Executes a statement after substituting its variables. The prefixes `in`, `after` and `for` take a time, and
    /// repeat the statement that follows it.
    pub(super) async fn execute(&mut self, statement: &str) -> anyhow::Result<()> {
        let statement = pattern::substitute(statement, &self.variables)?;
        let (keyword, rest) = first_word(&statement);
        let (time, timed_statement) = first_word(rest);
        match (keyword, time.split_once("..")) {
            ("in", _) => self.poll(Duration::ZERO, seconds(time)?, timed_statement).await,
            ("after", Some((earliest, latest))) => {
                self.poll(seconds(earliest)?, seconds(latest)?, timed_statement).await
            }
            ("after", None) => {
                self.poll(
                    seconds(time)?.saturating_sub(TOLERANCE),
                    seconds(time)? + TOLERANCE,
                    timed_statement,
                )
                .await
            }
            ("for", _) => self.check_holds_for(seconds(time)?, timed_statement).await,
            ("started" | "running", _) => self.poll(Duration::ZERO, STARTED_WITHIN, &statement).await,
            _ => self.attempt(&statement).await,
        }
    }

    /// Removes the LRPs of this case, to free the cells for the next cases.
    pub(super) async fn remove_lrps(&self) {
        let world = &self.cluster.world;
        let state = world.machines.oracle.committed_state();
        for desired in state.lrps.all_desired().filter(|desired| desired.guid.as_str().contains(&self.name)) {
            cleaner::call(world, Method::DELETE, &format!("/v1/desired_lrps/{}", desired.guid)).await;
        }
    }

    /// Repeats a statement until it holds. Fails if it holds before `earliest`, or still does not after `latest`.
    async fn poll(&mut self, earliest: Duration, latest: Duration, statement: &str) -> anyhow::Result<()> {
        let start = Instant::now();
        while let Err(error) = self.attempt(statement).await {
            ensure!(start.elapsed() < latest, "after {latest:?}: {error:#}");
            sleep(POLL_EVERY).await;
        }
        ensure!(
            (earliest..latest + TOLERANCE).contains(&start.elapsed()),
            "it holds after {:?}",
            start.elapsed()
        );
        Ok(())
    }

    /// Repeats a statement for this time. It must hold each time.
    async fn check_holds_for(&mut self, time: Duration, statement: &str) -> anyhow::Result<()> {
        ensure!(!time.is_zero(), "`for` needs a time above 0");
        let start = Instant::now();
        while start.elapsed() < time {
            self.attempt(statement).await.with_context(|| format!("after {:?}", start.elapsed()))?;
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Executes a statement once. It has the form `KEYWORD ARGUMENTS`, and may end with ` -> ` and the expected
    /// response.
    async fn attempt(&mut self, statement: &str) -> anyhow::Result<()> {
        let (action, expected) = statement.split_once(" -> ").unwrap_or((statement, ""));
        let (keyword, arguments) = first_word(action);
        let (first_argument, other_arguments) = first_word(arguments);
        match keyword {
            "GET" | "PUT" | "POST" | "PATCH" | "DELETE" => {
                let is_body =
                    other_arguments.starts_with(['{', '[']) || !other_arguments.contains([' ', ';', '>']);
                let takes_body = !matches!(keyword, "GET" | "DELETE");
                ensure!(
                    other_arguments.is_empty() || (is_body && takes_body),
                    "`{other_arguments}` is no body of this call"
                );
                self.call(keyword, first_argument, &value(other_arguments)?, expected).await?;
            }
            "run" => {
                let path = format!("{}.yaml", self.name);
                let body = json!({ "spec": path, "files": [{ "path": path, "text": arguments }] });
                self.call("POST", "runs", &body, expected).await?;
            }
            "spec" => self.push(first_argument, other_arguments, expected).await?,
            "apply" => {
                let (name, manifest) = self.manifest(arguments, "process_guid")?;
                self.call("PUT", &format!("lrps/{name}"), &manifest, expected).await?;
            }
            "desire" => {
                let (_, manifest) = self.manifest(arguments, "process_guid")?;
                self.call("POST", "/v1/desired_lrps", &manifest, expected).await?;
            }
            "task" => {
                let (_, manifest) = self.manifest(arguments, "task_guid")?;
                self.call("POST", "/v1/tasks", &manifest, expected).await?;
            }
            "join" if matches!(expected, "" | "refused") => {
                let is_admitted = self.join(&arguments.parse()?).await;
                let expects_admission = expected != "refused";
                ensure!(is_admitted == expects_admission, "the server decides otherwise");
            }
            _ if !expected.is_empty() => bail!("`{keyword}` has no such response"),
            "started" | "running" if arguments.is_empty() => bail!("name the processes, or write `nothing`"),
            "started" => {
                let started = self.cluster.processes.started(&self.name).split_off(self.matched);
                ensure!(pattern::matches_processes(arguments, &started), "{started:?}");
                self.matched += started.len();
            }
            "running" => {
                let running = self.cluster.processes.running(&self.name);
                ensure!(pattern::matches_processes(arguments, &running), "{running:?}");
            }
            "with" if arguments.is_empty() => self.headers.clear(),
            "with" => {
                _ = self.headers.insert(
                    first_argument.trim_end_matches(':').parse::<HeaderName>()?,
                    other_arguments.parse()?,
                );
            }
            "via" => {
                let position =
                    MACHINES.iter().position(|name| *name == arguments).context("no such machine")?;
                self.server = Some(position as u64 + 1);
            }
            "let" => {
                self.variables.insert(first_argument.to_owned(), other_arguments.to_owned());
                self.cluster
                    .variables
                    .borrow_mut()
                    .insert(first_argument.to_owned(), other_arguments.to_owned());
            }
            "time" => {
                let time =
                    self.cluster.world.machines.machine(1).clock.wall().after(seconds(other_arguments)?);
                self.variables.insert(
                    first_argument.to_owned(),
                    pattern::plain(&json!(UtcTime::from_unix_nanos(time.0))),
                );
            }
            "sign" => _ = self.variables.insert("jwt".to_owned(), provider::id_token(0, &value(arguments)?)),
            "wait" => sleep(seconds(arguments)?).await,
            "fault" => self.inject(seconds(first_argument)?, other_arguments)?,
            _ => bail!("there is no such statement"),
        }
        Ok(())
    }

    /// Makes an API call, sets variables from its response, and checks that. `expected` is a status, a pattern, or
    /// both. Without a status the call must succeed.
    async fn call(&mut self, method: &str, path: &str, body: &Value, expected: &str) -> anyhow::Result<()> {
        let prefix = if path.starts_with('/') { "" } else { "/cluster/v1/" };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{prefix}{path}"))
            .body(Bytes::from(pattern::plain(body)))?;
        *request.headers_mut() = self.headers.clone();
        // `Authorization: none` asks for a call without any token.
        if self.headers.get(header::AUTHORIZATION).is_some_and(|token| token == "none") {
            request.headers_mut().remove(header::AUTHORIZATION);
            request.extensions_mut().insert(Anonymous);
        }

        let (head, body) = self.send(request).await?.into_parts();
        for (variable, name) in FROM_HEADERS {
            if let Some(value) = head.headers.get(name) {
                self.variables.insert(variable.to_owned(), value.to_str()?.to_owned());
            }
        }
        if head.status == StatusCode::CREATED
            && let Some(id) = body["id"].as_str()
            && id.parse::<RequestId>().is_ok()
        {
            self.variables.insert("id".to_owned(), id.to_owned());
        }

        let (status_matches, pattern) = match first_word(expected) {
            (status, pattern) if status.parse::<StatusCode>().is_ok() => {
                (head.status.as_str() == status, pattern)
            }
            _ => (head.status.is_success(), expected),
        };
        let body_matches =
            pattern.is_empty() || pattern::matches(&value(pattern)?, &body, &mut self.variables);
        ensure!(status_matches && body_matches, "{} {body}", head.status);
        Ok(())
    }

    /// Sends a request. Under random faults, it tries other servers while the call has certainly had no effect, or has
    /// no response.
    async fn send(&mut self, request: Request<Bytes>) -> anyhow::Result<Response<Value>> {
        let net = &self.cluster.world.machines.net;
        let server = self.server.unwrap_or_else(|| self.rng.random_range(1..=2));
        let mut response = http_call::call(net, server, request.clone()).await;
        let repeats = if self.cluster.has_faults { REPEATS_MAX } else { 0 };
        for _ in 0..repeats {
            let is_refusal =
                |status| [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&status);
            if response.as_ref().is_ok_and(|response| !is_refusal(response.status())) {
                break;
            }
            sleep(POLL_EVERY).await;
            response = http_call::call(net, net.any(&mut self.rng), request.clone()).await;
        }
        response
    }

    /// Adds or replaces one spec, by pushing all specs on the condition that their current version has not changed.
    /// Remembers the new spec unless the statement expects a refusal.
    async fn push(&mut self, name: &str, text: &str, expected: &str) -> anyhow::Result<()> {
        let mut specs = self.cluster.specs.lock().await;
        let mut pushed = specs.clone();
        pushed.insert(format!("{name}.yaml"), text.to_owned());
        let files: Vec<Value> =
            pushed.iter().map(|(path, text)| json!({ "path": path, "text": text })).collect();

        let (condition, version) =
            match self.cluster.world.machines.oracle.committed_state().specs.current_id() {
                Some(current) => (header::IF_MATCH, format!("\"{current}\"")),
                None => (header::IF_NONE_MATCH, "*".to_owned()),
            };
        self.headers.insert(&condition, version.parse()?);
        let result = self.call("PUT", "specs", &json!({ "files": files }), expected).await;
        self.headers.remove(condition);
        result?;
        let expects_refusal = expected.starts_with(['4', '5']);
        if !expects_refusal {
            *specs = pushed;
        }
        Ok(())
    }

    /// Parses a manifest, fills in the defaults, and expands its `run` commands. Its `name`, by default that of the
    /// case, moves to the field `name_field`. Returns the name and the manifest.
    fn manifest(&self, text: &str, name_field: &str) -> anyhow::Result<(String, Value)> {
        let Value::Object(mut fields) = value(text)? else { bail!("a manifest is a mapping") };
        let name = fields.remove("name").map_or_else(|| self.name.clone(), |name| pattern::plain(&name));
        fields.insert(name_field.to_owned(), name.clone().into());
        fields.entry("log_guid").or_insert(cleaner::OF_SCENARIO.into());
        fields.entry("domain").or_insert("default".into());
        fields.entry("rootfs").or_insert("preloaded:sim".into());
        if let Some(run) = fields.remove("run") {
            fields.insert("action".to_owned(), json!({ "run": run }));
        }
        fields.values_mut().for_each(expand_commands);
        Ok((name, fields.into()))
    }

    /// Asks the cluster to admit a new machine with this token, and returns whether it did. A server then starts, but
    /// a worker does not.
    async fn join(&mut self, token: &JoinToken) -> bool {
        let world = &self.cluster.world;
        if !token.is_worker {
            return joining::join(world, &mut self.rng, token, 0.0).await;
        }
        let Endpoint { key, newest, .. } = world.new_machine().setup().endpoint;
        let invitation = token.id;
        let hash = token.hash();
        let name = self.name.as_str().into();
        let application = Application { invitation, hash, key, name, newest, known_as: None };
        world.machines.net.join_as_worker(&token.addresses[0], application).await.is_ok()
    }

    /// Starts a fault, which is written in RON with the names of machines in place of its targets.
    fn inject(&self, lasts: Duration, fault: &str) -> anyhow::Result<()> {
        let targets = ["Node(1)", "Node(2)", "Node(3)", "Worker(0)", "Worker(1)", "Worker(2)"];
        let fault = MACHINES
            .iter()
            .zip(targets)
            .fold(fault.to_owned(), |text, (name, target)| text.replace(name, target));
        let planned = Planned { at: Duration::ZERO, lasts, fault: ron::from_str(&fault)? };
        let Cluster { world, trace, faults, .. } = self.cluster;
        let number = FAULTS_FROM + faults.borrow().len() as u64 + 1;
        faults.borrow_mut().spawn_local(faults::begin(world, trace, number, planned));
        Ok(())
    }
}

fn seconds(text: &str) -> anyhow::Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}

/// Reads a mapping or a list as YAML. Anything else is a string.
fn value(text: &str) -> anyhow::Result<Value> {
    let options = serde_saphyr::options! { strict_booleans: true };
    Ok(if text.starts_with(['{', '[']) {
        serde_saphyr::from_str_with_options(text, options)?
    } else {
        text.into()
    })
}

/// Turns each `run: PROGRAM ARG…` into Diego's action.
fn expand_commands(value: &mut Value) {
    if let Some((path, args)) = value["run"].as_str().map(first_word) {
        value["run"] =
            json!({ "path": path, "args": Vec::from_iter(args.split_whitespace()), "user": "app" });
    } else if let Value::Object(fields) = value {
        fields.values_mut().for_each(expand_commands);
    } else if let Value::Array(elements) = value {
        elements.iter_mut().for_each(expand_commands);
    }
}
