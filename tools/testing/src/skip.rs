//! Tests that cannot run on this machine. Rust's test harness can only pass or fail a test once it runs.

use std::{fs::OpenOptions, io::Write};

/// Names the file in which `script/test` collects the skipped tests.
const SKIPPED: &str = "SKIPPED_TESTS_FILE";

/// Records that the current test, or a part of it, is skipped. `script/test` counts it as skipped, and CI
/// fails.
///
/// # Panics
/// If nothing collects the skipped tests, because the test would count as passed.
#[track_caller]
pub fn skip(reason: &str) {
    let Some(path) = std::env::var_os(SKIPPED) else {
        panic!("this test cannot run here: {reason}; script/test counts it as skipped");
    };
    let line = format!("{}\t{reason}\n", std::thread::current().name().unwrap_or("a test"));
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list of skipped tests is writable");
}
