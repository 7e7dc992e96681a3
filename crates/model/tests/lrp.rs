//! Runs the transcripts in `lrp_scripts`. Each shows one behaviour of LRPs, tasks or cells.
//!
//! `1.2` is the second incarnation of node 1, `a/0` an index of LRP `a`, and `i7` an instance. Each command
//! that changes something is one log entry, a second after the last one or at `at`. Its output is its reply,
//! then the events. A report comes from the cell of the instance, or from `by`. After each entry, the replica
//! loads the rows again and checks all invariants. `UPDATE_GOLDENFILES=1` records.

use crate::{lrp_runner::Runner, script_common::run_all};

#[test]
fn every_script_holds() {
    run_all::<Runner>("lrp_scripts");
}
