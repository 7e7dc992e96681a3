//! Checks that the tables of cases are complete, and that each test in them exists.

use std::{fs, path::Path};

/// The tests in the last column: the texts between backticks.
fn named(row: &str) -> Vec<String> {
    let last = row.trim_end_matches(['|', ' ']).rsplit(" | ").next().unwrap();
    last.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The first table of a page must have a row for each case, in order, each with tests. The tests in all
/// tables must exist.
fn check(page: &str, cases: usize) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let text = fs::read_to_string(root.join(page)).unwrap();
    let rows: Vec<&str> = text.lines().filter(|line| line.starts_with("| ")).collect();
    let is_case = |row: &&&str| row.as_bytes()[2].is_ascii_digit();
    for (number, row) in rows.iter().filter(is_case).enumerate() {
        assert!(row.starts_with(&format!("| {} |", number + 1)), "the row of case {}: {row}", number + 1);
        assert!(!named(row).is_empty(), "no test: {row}");
    }
    assert_eq!(rows.iter().filter(is_case).count(), cases);
    for test in rows.iter().flat_map(|row| named(row)) {
        let (path, name) = test.split_once("::").unwrap_or((&test, ""));
        let file = fs::read_to_string(root.join(path));
        let has_it = file.as_ref().is_ok_and(|file| name.is_empty() || file.contains(&format!("fn {name}(")));
        assert!(has_it, "{page}: {test} does not exist");
    }
}

#[test]
fn every_case_of_the_receptor_has_a_row_and_tests_that_exist() {
    check("node/tests/cases/receptor.md", 66);
}

#[test]
fn every_case_of_spin_cycle_has_a_row_and_tests_that_exist() {
    check("node/tests/cases/spin-cycle.md", 51);
}
