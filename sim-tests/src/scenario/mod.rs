//! Scenarios: API calls with the responses and the processes that the manual promises. `scenarios/README.md` has
//! their syntax.
//!
//! Invariants allow every outcome that some fault could explain. A scenario injects only its own faults, so it can
//! demand exact values and times. `under_faults.rs` makes the same calls without these demands.

mod client;
mod http_call;
mod pattern;
mod process_log;
mod script;
mod under_faults;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use rand::{SeedableRng, rngs::SmallRng};
use tokio::{sync::Mutex, task::JoinSet, time::sleep};

pub(crate) use self::under_faults::{clean_up, time_under_faults};
use self::{client::Client, pattern::Variables, process_log::ProcessLog, script::Case};
use crate::{probes, trace::Trace, world::World};

/// The files in `scenarios/`. Each has two seeds in every round, one of them with random faults.
pub(crate) const NAMES: [&str; 17] = [
    "steps",
    "requests",
    "sequences",
    "locks",
    "triggers",
    "lrps",
    "tasks",
    "updates",
    "placement",
    "volumes",
    "access",
    "data",
    "drains",
    "failures",
    "incidents",
    "members",
    "hours",
];
/// The names of the machines, in the order of their ids.
const MACHINES: [&str; 6] = ["s1", "s2", "s3", "w1", "w2", "w3"];
/// Runs before each scenario.
const SETUP: &str = include_str!("setup.txt");
/// The cases of a part start this far apart, so that a push of specs rarely makes a server rebuild a request.
const STAGGER: Duration = Duration::from_millis(120);

/// What the cases of a scenario share.
pub(crate) struct Cluster {
    world: World,
    trace: Arc<Trace>,
    /// Whether the plan has random faults.
    has_faults: bool,
    rng: RefCell<SmallRng>,
    processes: ProcessLog,
    /// The pushed specs by path. A push replaces all of them.
    specs: Mutex<BTreeMap<String, String>>,
    /// All faults so far. They end with the scenario at the latest.
    faults: RefCell<JoinSet<()>>,
    /// Those that `let` has set. Later cases begin with them.
    variables: RefCell<Variables>,
}

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("scenarios/{name}.txt"))
}

/// The cases of each part of a file.
fn read(name: &str) -> anyhow::Result<Vec<Vec<Case>>> {
    script::parse(&fs::read_to_string(path(name))?)
}

impl Cluster {
    /// Waits for all machines, and gives them their names and labels. No fault may strike meanwhile.
    pub(crate) async fn set_up(world: World, trace: Arc<Trace>, seed: u64, has_faults: bool) -> Self {
        let cluster = Self {
            world,
            trace,
            has_faults,
            rng: RefCell::new(SmallRng::seed_from_u64(seed)),
            processes: ProcessLog::default(),
            specs: Mutex::default(),
            faults: RefCell::default(),
            variables: RefCell::default(),
        };
        cluster.world.machines.oracle.add(cluster.processes.observer());
        let setup = if has_faults { [SETUP, under_faults::SETUP].concat() } else { SETUP.to_owned() };
        cluster.check_parts("setup", &script::parse(&setup).expect("the setup is valid")).await;
        cluster
    }

    pub(crate) async fn run(self, name: &str) {
        match read(name) {
            Ok(parts) if self.has_faults => self.play_parts(&parts).await,
            Ok(parts) => self.check_parts(name, &parts).await,
            Err(error) => {
                self.world.machines.oracle.violated("a scenario is valid", format!("{name}.txt: {error}"));
            }
        }
    }

    /// Runs the parts in order, and the cases of each part at the same time.
    async fn check_parts(&self, file: &str, parts: &[Vec<Case>]) {
        for part in parts {
            join_all(part.iter().zip(0..).map(|(case, number)| self.check(file, case, STAGGER * number)))
                .await;
        }
    }

    /// Executes the statements of a case after `delay`, and removes its LRPs. The first statement that fails violates
    /// the promise of the case.
    async fn check(&self, file: &str, case: &Case, delay: Duration) {
        sleep(delay).await;
        let mut client = Client::new(self, case);
        for (line, statement) in &case.statements {
            probes::judged("a scenario goes as the manual says");
            if let Err(error) = client.execute(statement).await {
                let place = format!("{file}.txt:{line}, where $n is {}", case.name());
                let found = format!("{place}\n  expected: {statement}\n  found: {error:#}");
                self.world.machines.oracle.violated(&case.promise, found);
                break;
            }
        }
        client.remove_lrps().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_has_a_seed() {
        for entry in fs::read_dir(path("steps").with_file_name("")).expect("the directory exists") {
            let file = entry.expect("it can be read").path();
            assert!(
                file.ends_with("README.md") || NAMES.map(path).contains(&file),
                "NAMES lacks {}",
                file.display()
            );
        }
    }
}
