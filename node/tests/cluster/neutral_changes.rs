//! Metamorphic test of pipelines on real processes: a change that should have no effect has none.
//!
//! A generated file runs as it is, with each neutral change, and with several at once. Its second step ends badly, and
//! the request is retried. `CAPSTAN_NEUTRAL_FILES` is the number of files, and `PROPTEST_RNG_SEED` chooses them.

use std::{fs, path::Path};

use futures::future::join_all;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Value, json};

use crate::harness::{Cluster, Plan, cli::User, until};

/// Appends what a step sees to its trace. It leaves out the values that differ between any two tries or machines.
const PROBE: &str = r#"#!/bin/bash
{
  echo "step $*"
  env | grep -Ev '^(item|UNUSED|trace)=' | sort |
    sed -E 's/^(CAPSTAN_(JOB_ID|KEY|INCARNATION|NODE_DIR|NODE_ID|MACHINE_NAME|OUTPUT|RESULT|STATUS)|HOME|PWD)=.+/\1/'
  grep -E '^(Umask|Uid|Gid|SigBlk|SigIgn|CapEff|NoNewPrivs)' /proc/self/status
  echo "files:" $(ls) "descriptors:" $(ls /proc/self/fd) "input: $(cat)" "limit: $(ulimit -n)"
  [ "$(cut -d' ' -f5,6 /proc/$PPID/stat)" != "$PPID $PPID" ] || echo "leads its session"
} >>"$trace"
touch "from-$1"
"#;

/// Runs until it gets a signal. timeout(1) makes a process group of its own if it can.
const WAITS: &str = r#"exec timeout 600 sh -c '
    trap "trap \"\" TERM; echo got SIGTERM >>$trace; exit 0" TERM; : >$trace.waits; while :; do sleep 0.1; done' 2>&-"#;

const VALUES: [&str; 5] = ["plain", "two  words", "1.10", "größer €", "\"; $(id) ${{ 1 }}"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    IdleFinally,
    Group,
    EachOfOne,
    UnusedSecret,
    Worker,
}

const CHANGES: [Change; 5] =
    [Change::IdleFinally, Change::Group, Change::EachOfOne, Change::UnusedSecret, Change::Worker];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BadEnd {
    Stop,
    Exit,
    Signal,
    Timeout,
    ResultFile,
}

const BAD_ENDS: [BadEnd; 5] =
    [BadEnd::Stop, BadEnd::Exit, BadEnd::Signal, BadEnd::Timeout, BadEnd::ResultFile];

#[derive(Debug)]
struct Pipeline {
    end: BadEnd,
    /// The script that causes it.
    failure: String,
    value: &'static str,
    /// The output that later steps read.
    output: &'static str,
    shell: &'static str,
    retries: u32,
    has_workspace: bool,
    /// The second step has no files, and nobody reads its outputs. Only a secret then makes it need the launcher.
    is_bare: bool,
}

impl Pipeline {
    fn generate(random: &mut StdRng, end: BadEnd, is_bare: bool) -> Self {
        let failure = match end {
            BadEnd::Stop | BadEnd::Timeout => WAITS.to_owned(),
            BadEnd::Exit => format!("sleep 600 & exit {}", random.random_range(1..=255)),
            BadEnd::Signal => {
                let signal = ["KILL", "TERM", "HUP", "USR1", "PIPE"].choose(random).unwrap();
                format!("kill -{signal} {}", ["$$", "0"].choose(random).unwrap())
            }
            BadEnd::ResultFile => {
                r#"echo '{"state":"FAIL","exit":7,"error":"no luck"}' >"$CAPSTAN_RESULT""#.to_owned()
            }
        };
        Self {
            end,
            failure,
            value: VALUES.choose(random).unwrap(),
            output: ["v", "stdout", "lines"].choose(random).unwrap(),
            shell: ["bash", "sh"].choose(random).unwrap(),
            retries: if end == BadEnd::Timeout { 0 } else { random.random_range(0..3) },
            has_workspace: !is_bare && random.random_bool(0.5),
            is_bare,
        }
    }

    /// The names of the steps are in alphabetical order, as the keys of a `Value` are.
    fn file(&self, changes: &[Change]) -> Value {
        let step = |name: &str, reads: Option<&str>, then: &str| {
            let script = format!(
                r#"bash "${{trace%/*}}/probe.sh" {name}; echo "{name}: $value"; echo warning >&2; echo "v={name} $value" >>"$CAPSTAN_OUTPUT"; {then}"#
            );
            let mut step = json!({ "run": script, "retry": self.retries });
            let mut index = "";
            if changes.contains(&Change::EachOfOne) {
                step["each"] = json!(["only"]);
                index = "[0]";
            }
            if let Some(earlier) = reads {
                step["env"] =
                    json!({ "READ": format!("${{{{ steps.{earlier}.{}{index} | tojson }}}}", self.output) });
            }
            step
        };
        let fails = format!(r#"if [ ! -e "$trace.fixed" ]; then {}; fi"#, self.failure);
        let last_read = if self.is_bare { "a" } else { "b" };
        let mut steps = json!({ "a": step("a", None, ":"), "b": step("b", Some("a"), &fails), "c": step("c", Some(last_read), ":") });
        if self.end == BadEnd::Timeout {
            // Long enough for a busy machine to reach the trap, and to complete the step in the retry.
            steps["b"]["timeout"] = json!("10s");
        }
        let mut file = json!({
            "name": "neutral", "args": { "trace": null, "value": null }, "shell": self.shell,
            "workspace": self.has_workspace, "where": { "kind": "server" }, "steps": steps,
        });
        if !self.is_bare {
            file["files"] = json!(["probe.sh"]);
        }
        for change in changes {
            match change {
                Change::IdleFinally => file["finally"] = json!({ "idle": ":" }),
                Change::Group => file["steps"] = json!({ "all": { "steps": steps } }),
                Change::UnusedSecret => file["secrets"] = json!({ "UNUSED": "unused" }),
                Change::Worker => file["where"] = json!({ "kind": "worker" }),
                Change::EachOfOne => {}
            }
        }
        file
    }

    /// Runs and retries it. Returns what its user and its steps have seen.
    async fn observe(&self, user: &User, trace: &Path, changes: &[Change]) -> String {
        let file = trace.with_extension("yaml");
        fs::write(&file, self.file(changes).to_string()).unwrap();
        let of_trace = format!("trace={}", trace.display());
        let value = format!("value={}", self.value);
        let first = user.done(&["run", "--detach", file.to_str().unwrap(), &of_trace, &value]).await;
        let first = first.trim();
        if self.end == BadEnd::Stop {
            until("the trap of the step", async || trace.with_extension("waits").exists().then_some(()))
                .await;
            user.done(&["request", "stop", first]).await;
        }
        let mut seen = end_of(user, first).await;
        seen.extend(planned(&user.json(&["request", "retry", first, "--preview"]).await["jobs"]));
        fs::write(trace.with_extension("fixed"), "").unwrap();
        let retry = user.done(&["request", "retry", first]).await;
        let (retry, _) = retry.split_once(' ').unwrap();
        seen.extend(end_of(user, retry).await);
        seen.push(fs::read_to_string(trace).unwrap_or_default());
        seen.join("\n").replace(first, "FIRST").replace(retry, "RETRY")
    }

    /// Equal observations prove nothing if all are equally wrong, or empty.
    fn miscount(&self, seen: &str) -> Option<String> {
        let failed = if self.end == BadEnd::Stop { 1 } else { self.retries as usize + 1 };
        let counts = [
            ("\nstep a\n", 1 + usize::from(self.has_workspace)),
            ("\nstep b\n", failed + 1),
            ("\nstep c\n", 1),
            ("log of b", failed + 1),
            ("preview of", 3),
            ("got SIGTERM", usize::from(self.failure == WAITS)),
            ("\"COMPLETE\" with exit code 0", 1),
        ];
        let (text, count) = counts.into_iter().find(|(text, count)| seen.matches(text).count() != *count)?;
        Some(format!("expected {text:?} {count} times in {self:?}\n{seen}"))
    }
}

/// Waits for a request, and describes its end and the tries of its steps.
async fn end_of(user: &User, id: &str) -> Vec<String> {
    let code = user.run(&["request", "wait", id]).await.code;
    let shown = user.json(&["request", "show", id]).await;
    let log = user.json(&["request", "log", id]).await;
    let tries =
        log.as_array().unwrap().iter().filter(|tried| tried["type"] == "step/run").filter_map(|tried| {
            let fields = ["try", "state", "exit", "error", "stdout", "stderr"].map(|field| &tried[field]);
            Some(format!("log of {}: {}", step_of(tried)?, json!(fields)))
        });
    tries.chain([format!("{} with exit code {code}", shown["capstan"]["state"])]).collect()
}

/// The innermost jobs of a preview.
fn planned(jobs: &Value) -> Vec<String> {
    let of_job = |job: &Value| match planned(&job["steps"]) {
        inner if inner.is_empty() => {
            Vec::from_iter(step_of(job).map(|step| format!("preview of {step}: kept {}", job["kept"])))
        }
        inner => inner,
    };
    jobs.as_array().into_iter().flatten().flat_map(of_job).collect()
}

/// `None` for a job that a change or Capstan has added.
fn step_of(job: &Value) -> Option<&str> {
    job["name"].as_str()?.split('[').next().filter(|name| ["a", "b", "c"].contains(name))
}

fn variable(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neutral_changes_change_nothing() {
    let mut cluster = Cluster::start_single(Plan::default()).await;
    let token = cluster.invite_workers(1).await;
    let worker = cluster.place_worker("");
    cluster.join_worker(worker, &token).await;
    cluster.node(1).client().put_secret("unused", "a-value-that-no-step-prints".to_owned()).await.unwrap();
    let user = User::of(&cluster.addresses(&[1]));
    let directory = cluster.directory.path().to_owned();
    fs::write(directory.join("probe.sh"), PROBE).unwrap();

    let mut random = StdRng::seed_from_u64(variable("PROPTEST_RNG_SEED", 1) as u64);
    let mut differences = Vec::new();
    for (number, end) in
        (0..variable("CAPSTAN_NEUTRAL_FILES", BAD_ENDS.len())).zip(BAD_ENDS.into_iter().cycle())
    {
        let pipeline = Pipeline::generate(&mut random, end, number.is_multiple_of(2));
        let mut variants =
            vec![Vec::new(), CHANGES.into_iter().filter(|_| random.random_bool(0.7)).collect()];
        variants.extend(CHANGES.map(|change| vec![change]));
        let seen = join_all(variants.iter().enumerate().map(async |(variant, changes)| {
            pipeline.observe(&user, &directory.join(format!("trace-{number}-{variant}")), changes).await
        }))
        .await;
        differences.extend(pipeline.miscount(&seen[0]));
        for (changes, changed) in variants.iter().zip(&seen).filter(|(_, changed)| **changed != seen[0]) {
            let lines = seen[0].split('\n').zip(changed.split('\n')).find(|(before, after)| before != after);
            differences.push(format!("{changes:?} changes {lines:?}\n  in {pipeline:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    cluster.end().await;
}
