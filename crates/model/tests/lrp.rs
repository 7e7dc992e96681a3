//! Runs the transcripts in `lrp_scripts`. Each shows one behaviour of LRPs, tasks or cells.
//!
//! `1.2` is the second incarnation of node 1, `a/0` an index of LRP `a`, and `i7` an instance. Each command
//! that changes something is one log entry, a second after the last one or at `at`. Its output is its reply,
//! then the events. A report comes from the cell of the instance, or from `by`. After each entry, the replica
//! loads the rows again and checks all invariants. `UPDATE_GOLDENFILES=1` records.

use std::{fs, panic::catch_unwind, path::Path};

use capstan_model::mutants::assert_caught;

use crate::{lrp_runner::Runner, script_common::run_all};

#[test]
fn every_script_holds() {
    run_all::<Runner>("lrp_scripts");
}

#[test]
fn scripts_catch_the_planted_bugs_that_the_simulator_cannot_show() {
    assert_caught("stale-placement-accepted", || holds("a_placement_is_checked_again"));
    assert_caught("place-not-checked", || holds("a_placement_is_checked_again"));
    assert_caught("stale-task-report-accepted", || holds("case_66_a_task_is_done_once"));
}

/// Whether a script gives its recorded output without breaking an invariant. This never records.
fn holds(name: &str) -> bool {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lrp_scripts").join(name);
    let script = fs::read_to_string(path).unwrap();
    let output = catch_unwind(|| goldenscript::generate(&mut Runner::default(), &script));
    matches!(output, Ok(Ok(output)) if output == script)
}
