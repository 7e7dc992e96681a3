//! Runs every key of the steps format and of manifests, and every example, on the cluster of `script/cluster`.
//!
//! * `table` reads the rows of `steps.yaml`, `manifests.yaml` and `examples.yaml`.
//! * `keys` checks that no key and no example lacks a row. It is part of the quick set.
//! * `files` is a web server for the rows.
//! * `builds.sh`, `contract.sh` and `projects.sh` are the rows of these names.
//! * `outage.sh` comes last, as the row `outage`, because it restarts all nodes.
//! * `online/run` tests ingress, deployments and backups of data, on a cluster of its own.
//! * `upgrade/run` is the check `script/test upgrade`.
//!
//! Each row at each place is a test. They share one cluster, so run them with `cargo test`, and not with nextest. In the
//! shell of `script/cluster` they use that cluster, so you can look around afterwards. `--test-threads=1` runs one row at
//! a time, for a slow machine.

#![expect(clippy::unwrap_used, reason = "clippy takes the helpers of a test file for production code")]

mod files;
mod script;
mod table;

use std::{
    env, fs,
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode},
    sync::mpsc,
    thread,
};

use capstan_testing::skip;
use libtest_mimic::{Arguments, Failed, Trial};

use crate::{
    script::{SHARED, SPECS, Script},
    table::{PLACES, Table, checkout},
};

/// Scripts that run one after the other, each with the channel for its result.
type Lane = Vec<(Script, mpsc::Sender<Result<(), Failed>>)>;

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    // The harness has no lanes. So its tests only wait for their results, in order.
    let lanes_max = arguments.test_threads.replace(1).filter(|count| *count > 0).unwrap_or(usize::MAX);
    let mut tests = Vec::new();
    let mut select = |script: Script| {
        let (sender, result) = mpsc::channel();
        let test = Trial::test(&script.name, move || result.recv()?);
        let is_selected = !arguments.is_filtered_out(&test) && !arguments.is_ignored(&test);
        tests.push(test);
        is_selected.then_some((script, sender))
    };
    let lanes: Vec<Lane> = lanes().map(|lane| lane.into_iter().filter_map(&mut select).collect()).collect();
    let last = [Script::of_function("check_cluster"), Script::of_file("outage")];
    let last: Lane = last.into_iter().filter_map(select).collect();

    if !arguments.list {
        if last.is_empty() && lanes.iter().all(Vec::is_empty) {
            eprintln!("error: no row matches; --list shows their names");
            return ExitCode::FAILURE;
        }
        if env::var_os("INSTALLED_CLUSTER").is_none() {
            return restart_in_cluster();
        }
        if let Err(failure) = prepare(&lanes) {
            eprintln!("error: cannot prepare the cluster: {}", failure.message().unwrap_or_default());
            return ExitCode::FAILURE;
        }
        thread::spawn(move || {
            lanes.chunks(lanes_max).for_each(run_side_by_side);
            run_side_by_side(&[last]);
        });
    }
    libtest_mimic::run(&arguments, tests).exit_code()
}

/// Each place has a lane, and so have the examples and each long row.
fn lanes() -> impl Iterator<Item = Vec<Script>> {
    let scripts = |tables: &[Table], place| {
        tables.iter().flat_map(|table| table.rows()).map(|row| Script::of_row(&row, place)).collect()
    };
    let places = PLACES.map(|place| scripts(&[Table::Manifests, Table::Steps], place));
    let long = ["builds", "contract", "projects"].map(|name| vec![Script::of_file(name)]);
    places.into_iter().chain([scripts(&[Table::Examples], PLACES[0])]).chain(long)
}

/// Replaces this process by `script/cluster`, which runs it again.
fn restart_in_cluster() -> ExitCode {
    let binary = env::var_os("CAPSTAN_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_capstan").into());
    let error = Command::new(checkout().join("script/cluster"))
        .arg(env::current_exe().unwrap())
        .args(env::args_os().skip(1))
        .env("CAPSTAN_BIN", checkout().join(binary))
        .exec();
    eprintln!("error: cannot run script/cluster: {error}");
    ExitCode::FAILURE
}

fn prepare(lanes: &[Lane]) -> Result<(), Failed> {
    if env::var_os("CAPSTAN_PREVIOUS_PROGRAM").is_none() {
        skip("only the calls of the previous release: CAPSTAN_PREVIOUS_PROGRAM does not name that binary");
    }
    files::serve(Path::new(SHARED));
    fs::create_dir_all(SPECS)?;
    for (script, _) in lanes.iter().flatten() {
        script.write_document();
    }
    Script::of_function("prepare_cluster").run()
}

fn run_side_by_side(lanes: &[Lane]) {
    thread::scope(|scope| {
        for lane in lanes {
            scope.spawn(move || lane.iter().try_for_each(|(script, result)| result.send(script.run())));
        }
    });
}
