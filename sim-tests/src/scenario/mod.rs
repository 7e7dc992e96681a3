//! Scenarios: API calls with the responses and the processes that the manual promises. `scenarios/README.md` has
//! their syntax.
//!
//! Invariants allow every outcome that some fault could explain. A scenario injects only its own faults, so it can
//! demand exact values and times.

mod client;
mod http_call;
mod pattern;
mod process_log;
mod script;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{sync::Mutex, task::JoinSet, time::sleep};

use self::{client::Client, pattern::Variables, process_log::ProcessLog, script::Case};
use crate::{probes, trace::Trace, world::World};

/// The files in `scenarios/`. Each has one seed in every round.
pub(crate) const NAMES: [&str; 14] = [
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
];
/// The names of the machines, in the order of their ids.
const MACHINES: [&str; 6] = ["s1", "s2", "s3", "w1", "w2", "w3"];
/// Runs before each scenario.
const SETUP: &str = include_str!("setup.txt");
/// The cases of a part start this far apart, so that a push of specs rarely makes a server rebuild a request.
const STAGGER: Duration = Duration::from_millis(120);

/// What the cases of a scenario share.
struct Cluster {
    world: World,
    trace: Arc<Trace>,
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

/// Runs the parts of a scenario in order, and the cases of each part at the same time.
pub(crate) async fn run(name: &str, world: World, trace: Arc<Trace>, seed: u64) {
    let text = fs::read_to_string(path(name)).expect("the plan names a scenario that exists");
    let cluster = Cluster {
        world,
        trace,
        processes: ProcessLog::default(),
        specs: Mutex::default(),
        faults: RefCell::default(),
        variables: RefCell::default(),
    };
    cluster.world.machines.oracle.add(cluster.processes.observer());
    let mut rng = SmallRng::seed_from_u64(seed);
    for (name, text) in [("setup", SETUP), (name, &text)] {
        let parts = match script::parse(text) {
            Ok(parts) => parts,
            Err(error) => {
                return cluster
                    .world
                    .machines
                    .oracle
                    .violated("a scenario is valid", format!("{name}.txt: {error}"));
            }
        };
        for part in parts {
            join_all(
                part.iter()
                    .zip(0..)
                    .map(|(case, number)| cluster.check(name, case, STAGGER * number, rng.random())),
            )
            .await;
        }
    }
}

impl Cluster {
    async fn check(&self, file: &str, case: &Case, delay: Duration, seed: u64) {
        sleep(delay).await;
        let name = format!("p{:03}", case.line);
        let mut client = Client::new(self, name.clone(), seed);
        for (line, statement) in &case.statements {
            probes::judged("a scenario goes as the manual says");
            if let Err(error) = client.execute(statement).await {
                let found = format!("{file}.txt:{line}, where $n is {name}: {statement}\n  {error:#}");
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
