//! Describes each process of a scenario in words, such as `build @w1 try=1 work 500 stage=test`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use capstan_invariants::claims::Claims;

use super::MACHINES;
use crate::{
    instances::{Unit, UnitProcess},
    invariants::Invariant,
    oracle::Observation,
    processes::{Process, artifact_of},
};

#[derive(Clone, Default)]
pub(super) struct ProcessLog(Arc<Mutex<Vec<Entry>>>);

struct Entry {
    /// The name of its LRP or task, or the type of its root request.
    owner: String,
    words: String,
    /// Its identity, for as long as it runs.
    running: Option<String>,
}

/// Fills the log, and judges nothing.
#[derive(Default)]
struct Observer {
    log: ProcessLog,
    claims: Claims,
    /// The step and the try that has made each archive.
    archives: BTreeMap<String, String>,
}

impl ProcessLog {
    pub(super) fn observer(&self) -> Box<dyn Invariant> {
        Box::new(Observer { log: self.clone(), ..Observer::default() })
    }

    /// The processes of a case, in the order of their starts.
    pub(super) fn started(&self, case: &str) -> Vec<String> {
        self.select(|entry| entry.owner.contains(case))
    }

    pub(super) fn running(&self, case: &str) -> Vec<String> {
        self.select(|entry| entry.running.is_some() && entry.owner.contains(case))
    }

    fn select(&self, is_wanted: impl Fn(&&Entry) -> bool) -> Vec<String> {
        self.lock().iter().filter(is_wanted).map(|entry| entry.words.clone()).collect()
    }

    /// Marks the process with this identity as no longer running. Its entry stays in the log.
    fn end(&self, identity: &str) {
        for entry in self.lock().iter_mut() {
            entry.running.take_if(|running| running == identity);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.lock().expect("nothing panics while holding it")
    }
}

impl Invariant for Observer {
    fn name(&self) -> &'static str {
        "the processes of a scenario are logged"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                // Errors are ignored here, because another invariant checks the claims.
                for event in committed.workflow_events() {
                    _ = self.claims.record(committed.index, event);
                }
            }
            Observation::ProcessStarted { process } => self.log_try(process),
            Observation::ProcessEnded { process, .. } => self.log.end(&process.key.to_string()),
            Observation::UnitStarted { process } if !process.is_check => self.log_unit(process),
            Observation::UnitEnded { process, .. } => self.log.end(&process.number.to_string()),
            Observation::CalledBack { url, body } => {
                let words = format!("callback {url} {}", body.replace('"', "").replace(['{', ',', '}'], " "));
                self.log.lock().push(Entry { owner: (*url).to_owned(), words, running: None });
            }
            _ => {}
        }
        Ok(())
    }
}

impl Observer {
    /// Adds the process of a try to the log, described by its step, its machine and all that it was given. Also
    /// remembers which try makes its archive, so that later steps can name their inputs.
    fn log_try(&mut self, process: &Process) {
        let key = process.key;
        let given = &process.given;
        let job = self.claims.created(key.request).chain.place(key.job).expect("a try has a job");
        let name = &self.claims.spec(key.request, job).name;
        let try_no = key.try_no.0;
        let name = given.env.get("item").map_or_else(|| name.to_string(), |item| format!("{name}[{item}]"));
        self.archives.insert(artifact_of(&process.try_id()), format!("{name}.{try_no}"));

        let mut words = vec![format!(
            "{name} @{} try={try_no} epoch={} {}",
            machine(process.node),
            key.epoch.0,
            given.program
        )];
        words.extend(given.args.iter().chain(&given.options).cloned());
        words.extend(given.env.iter().map(|(name, value)| format!("{name}={value}")));
        words.extend(given.secrets.iter().map(|(name, value)| format!("{name}={value}")));
        words.extend(given.dir.iter().map(|dir| format!("dir={dir}")));
        if given.workspace.is_some() {
            words.push("workspace".to_owned());
        }
        let inputs: Vec<&str> = given
            .inputs
            .iter()
            .flat_map(|(_, archives)| archives)
            .map(|archive| self.archives.get(archive).unwrap_or(archive).as_str())
            .collect();
        words.push(format!("inputs={}", inputs.join("+")));

        let root = self.claims.policy(key.request).parent.map_or(key.request, |parent| parent.root);
        let owner = self.claims.created(root).request_type.to_string();
        self.log.lock().push(Entry { owner, words: words.join(" "), running: Some(key.to_string()) });
    }

    fn log_unit(&self, process: &UnitProcess) {
        let (owner, name) = match &process.unit {
            Unit::Instance { key, .. } => (key.guid.to_string(), format!("#{}", key.index)),
            Unit::Task { guid, .. } => (guid.to_string(), "task".to_owned()),
        };
        let words =
            format!("{name} @{} {} {}", machine(process.node), process.program, process.options.join(" "));
        self.log.lock().push(Entry { owner, words, running: Some(process.number.to_string()) });
    }
}

fn machine(node: u64) -> &'static str {
    MACHINES.get(node as usize - 1).unwrap_or(&"new")
}
