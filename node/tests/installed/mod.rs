//! Runs every key of the steps format and of manifests, and every example, on the cluster of `script/cluster`.
//!
//! * `table` reads the rows of `steps.yaml`, `manifests.yaml` and `examples.yaml`.
//! * `keys` checks that no key and no example lacks a row.
//! * `files` is a web server for the rows.
//! * `builds.sh` and `projects.sh` are the rows of these names.
//! * `outage.sh` comes last, as the row `outage`, because it restarts all nodes.
//! * `online/run` tests ingress, deployments and backups of data, on a cluster of its own.
//! * `upgrade/run` is the check `script/test upgrade`.
//!
//! `ROWS=workspace` runs only the rows with this string in their names. In the shell of `script/cluster` the test
//! uses that cluster, so you can look around afterwards. `LANES=1` runs one row at a time, for a slow machine.

mod files;
mod keys;
mod table;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Instant,
};

use capstan_testing::{create_shared_dir, require_container_programs, require_programs, skip};

use self::table::{PLACES, Place, Row, Table};
use crate::harness::program;

const TEST: &str = "installed::every_key_and_example_works_as_installed_and_with_the_previous_cli";
/// The last line of the test inside the cluster.
const DONE: &str = "all rows passed";
/// Stands between the name of a row that has passed and its time.
const PASSED: &str = " passed in ";
/// All machines have this directory.
const SHARED: &str = "/run/shared";
const SPECS: &str = "/run/shared/specs";

fn checkout() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn own_file(name: &str) -> PathBuf {
    checkout().join("node/tests/installed").join(name)
}

#[test]
fn every_key_and_example_works_as_installed_and_with_the_previous_cli() {
    if env::var_os("INSTALLED_CLUSTER").is_some() {
        return run_tables();
    }
    if !require_container_programs() || !require_programs(&["dpkg-shlibdeps", "curl", "jq"]) {
        return;
    }
    if env::var_os("CAPSTAN_PREVIOUS_PROGRAM").is_none() {
        skip("only its calls of the previous release: CAPSTAN_PREVIOUS_PROGRAM does not name that binary");
    }
    let mut again = Command::new(checkout().join("script/cluster"));
    again.arg(env::current_exe().unwrap()).args(["--exact", TEST, "--nocapture"]);
    let output = again.env("CAPSTAN_BIN", program()).output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let (passed, other): (Vec<_>, Vec<_>) = printed.lines().partition(|line| line.contains(PASSED));
    println!("{}", passed.join("\n"));
    assert!(output.status.success() && printed.contains(DONE), "{}", other.join("\n"));
}

#[test]
fn slow_an_application_goes_online_stays_there_and_gets_its_data_back() {
    let programs = ["dpkg-shlibdeps", "curl", "jq", "openssl", "pebble", "traefik", "weed"];
    if !require_container_programs() || !require_programs(&programs) {
        return;
    }
    let mut cluster = Command::new(checkout().join("script/cluster"));
    cluster.arg(own_file("online/run")).env("CAPSTAN_BIN", program()).stdin(Stdio::null());
    let output = cluster.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success(), "{printed}");
    println!("{printed}");
}

/// The places and the examples run side by side, each with one row at a time.
fn run_tables() {
    files::serve(Path::new(SHARED));
    let wanted = env::var("ROWS").unwrap_or_default();
    let rows = |table: Table| table.rows().into_iter().filter(|row| row.name.contains(&wanted));
    let trials_at =
        |place| rows(Table::Manifests).chain(rows(Table::Steps)).map(move |row| Trial::new(&row, place));
    fs::create_dir_all(SPECS).unwrap();
    let mut lanes: Vec<Vec<Trial>> = PLACES.iter().map(|place| trials_at(*place).collect()).collect();
    lanes.push(rows(Table::Examples).map(|row| Trial::new(&row, PLACES[0])).collect());
    for id in ["builds", "projects"].into_iter().filter(|id| id.contains(&wanted)) {
        let script = format!("source node/tests/installed/{id}.sh");
        lanes.push(vec![Trial { id: id.into(), variables: Vec::new(), script }]);
    }
    let has_outage = "outage".contains(&wanted);
    assert!(has_outage || lanes.iter().any(|lane| !lane.is_empty()), "no row has {wanted} in its name");

    let whole =
        |function: &str| Trial { id: function.into(), variables: Vec::new(), script: function.into() };
    assert!(whole("prepare_cluster").passes());
    let at_once = env::var("LANES").map_or(lanes.len(), |count| count.parse().expect("LANES is a number"));
    let failed: Vec<&str> = lanes.chunks(at_once).flat_map(failures_side_by_side).collect();
    assert!(failed.is_empty(), "these rows failed: {}", failed.join(", "));
    assert!(whole("check_cluster").passes());
    assert!(!has_outage || whole("source node/tests/installed/outage.sh").passes());
    println!("{DONE}");
}

fn failures_side_by_side(lanes: &[Vec<Trial>]) -> Vec<&str> {
    thread::scope(|scope| {
        let threads: Vec<_> = lanes.iter().map(|lane| scope.spawn(|| failures(lane))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

fn failures(trials: &[Trial]) -> Vec<&str> {
    trials.iter().filter(|trial| !trial.passes()).map(|trial| &*trial.id).collect()
}

/// A row at one place.
struct Trial {
    id: String,
    variables: Vec<(&'static str, String)>,
    script: String,
}

impl Trial {
    /// Writes the document of the row.
    fn new(row: &Row, place: Place) -> Self {
        let id = row.id(place);
        let directory = format!("{SHARED}/{id}");
        create_shared_dir(Path::new(&directory));
        let (folder, script) = match (row.table, row.needs_image && !place.has_image) {
            (Table::Steps, false) => (SPECS, format!("{}\nshow_request_in_previous_cli", row.script)),
            (Table::Steps, true) => (&*directory, r#"fails image capstan spec lint "$FILE""#.into()),
            (Table::Manifests, false) => (&*directory, format!("{}\nend_process", row.script)),
            (Table::Manifests, true) => (&*directory, "fails image apply".into()),
            (Table::Examples, _) => (&*directory, row.script.clone()),
        };
        let file = format!("{folder}/{id}.yaml");
        fs::write(&file, row.document(place)).unwrap();
        let mut variables = row.variables(place);
        variables.extend([("FILE", file), ("DIR", directory)]);
        Self { id, variables, script }
    }

    fn passes(&self) -> bool {
        let begun = Instant::now();
        let mut shell = Command::new("timeout");
        shell
            .args(["5m", "bash", "-c", &format!("source \"$0\"\n{}", self.script)])
            .arg(own_file("functions.sh"));
        shell.envs(self.variables.iter().cloned()).env("SPECS", SPECS).current_dir(checkout());
        let output = shell.stdin(Stdio::null()).output().unwrap();
        if output.status.success() {
            println!("{}{PASSED}{:.1?}", self.id, begun.elapsed());
        } else {
            println!(
                "{} FAILED with {}:\n{}",
                self.id,
                output.status,
                String::from_utf8_lossy(&output.stdout)
            );
        }
        output.status.success()
    }
}
