//! The output of the benchmarks: tables, and JSON for `--json`.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context, ensure};
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

use crate::{counters::Counters, load::Measured};

/// The figures of one run.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Run {
    /// Successful calls per second.
    pub(crate) per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    example_of_an_error: Option<String>,
    /// Syncs of the log, per node.
    fsyncs_per_second: f64,
    /// Successful calls for each sync of a node.
    calls_per_fsync: f64,
    /// Processors in use by all nodes together.
    node_cpus: f64,
    /// Processor time that all nodes together use for a call, in microseconds.
    pub(crate) cpu_us_each: f64,
    /// Syncs of log and state for a call, on all nodes together.
    syncs_each: f64,
    /// Context switches of all nodes together for a call.
    #[serde(skip_serializing_if = "Option::is_none")]
    switches_each: Option<f64>,
}

impl Run {
    /// `counted` is the sum over all `nodes` during the run.
    pub(crate) fn new(measured: &Measured, counted: Counters, nodes: usize) -> Self {
        let seconds = measured.elapsed.as_secs_f64();
        let fsyncs_per_second = counted.log_fsyncs / seconds / nodes as f64;
        let per_second = measured.per_second();
        let per_call = |count: f64| count / measured.calls().max(1) as f64;
        Self {
            per_second,
            p50_ms: measured.percentile_ms(50.0),
            p99_ms: measured.percentile_ms(99.0),
            max_ms: measured.max_ms(),
            errors: measured.errors,
            example_of_an_error: measured.example.clone(),
            fsyncs_per_second,
            calls_per_fsync: if fsyncs_per_second > 0.0 { per_second / fsyncs_per_second } else { 0.0 },
            node_cpus: counted.cpu_seconds / seconds,
            cpu_us_each: per_call(counted.cpu_seconds) * 1e6,
            syncs_each: per_call(counted.log_fsyncs + counted.state_fsyncs),
            switches_each: counted.switches.map(per_call),
        }
    }
}

/// Runs by number of clients, with the speed of the disk without Capstan.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    what: &'static str,
    disk_fsyncs_per_second: f64,
    clients: BTreeMap<usize, Run>,
}

impl Report {
    pub(crate) fn new(what: &'static str, disk_fsyncs_per_second: f64) -> Self {
        Self { what, disk_fsyncs_per_second, clients: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, clients: usize, run: Run) {
        self.clients.insert(clients, run);
    }

    pub(crate) fn print(&self) {
        let mut table = table(&[
            "clients",
            self.what,
            "p50 ms",
            "p99 ms",
            "max ms",
            "errors",
            "fsyncs/s",
            "per fsync",
            "node CPUs",
            "CPU us each",
            "syncs each",
            "switches each",
        ]);
        for (clients, run) in &self.clients {
            table.add_row([
                clients.to_string(),
                format!("{:.0}", run.per_second),
                format!("{:.2}", run.p50_ms),
                format!("{:.2}", run.p99_ms),
                format!("{:.1}", run.max_ms),
                run.errors.to_string(),
                format!("{:.0}", run.fsyncs_per_second),
                format!("{:.1}", run.calls_per_fsync),
                format!("{:.2}", run.node_cpus),
                format!("{:.0}", run.cpu_us_each),
                format!("{:.2}", run.syncs_each),
                run.switches_each.map_or_else(|| "-".to_owned(), |switches| format!("{switches:.1}")),
            ]);
        }
        println!("{}", render_table(table));
        for run in self.clients.values() {
            if let Some(error) = &run.example_of_an_error {
                println!("one of the errors: {error}");
            }
        }
        println!("disk without Capstan: {:.0} fsyncs/s", self.disk_fsyncs_per_second);
    }
}

/// A table without borders.
pub(crate) fn table(headings: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headings.iter().copied());
    table
}

/// Aligns all columns to the right, and renders the table.
pub(crate) fn render_table(mut table: Table) -> String {
    for column in table.column_iter_mut() {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.to_string()
}

/// The heading of a column, its digits after the point, and its figure.
pub(crate) type Column<R> = (&'static str, usize, fn(&R) -> f64);

/// Prints a line for each round of a benchmark, and one with the medians.
pub(crate) fn print_rounds<R>(rounds: &[R], columns: &[Column<R>]) {
    let headings = ["round"].into_iter().chain(columns.iter().map(|(heading, ..)| *heading));
    let mut rows = table(&headings.collect::<Vec<_>>());
    // Each line shows the median of its rounds. All lines except the last have only one round.
    let single_lines = rounds.iter().enumerate().map(|(index, round)| ((index + 1).to_string(), vec![round]));
    let median_line = ("median".to_owned(), rounds.iter().collect::<Vec<_>>());
    for (name, rounds) in single_lines.chain([median_line]) {
        let figures = columns.iter().map(|&(_, digits, figure_of)| {
            let figure = median(rounds.iter().map(|round| figure_of(round)).collect());
            format!("{figure:.digits$}")
        });
        rows.add_row([name].into_iter().chain(figures).collect::<Vec<_>>());
    }
    println!("{}", render_table(rows));
}

/// Writes `report` as JSON to the file of `--json`, if there is one.
pub(crate) fn write_json(path: Option<&Path>, report: &impl Serialize) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    let text = serde_json::to_string_pretty(report)?;
    fs::write(path, text + "\n").with_context(|| format!("cannot write {}", path.display()))
}

pub(crate) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

/// Fails if any of these counts is above zero.
pub(crate) fn ensure_none(counts: &[(&str, u64)]) -> anyhow::Result<()> {
    let nonzero = counts.iter().filter(|(_, count)| *count > 0);
    let faults: Vec<String> = nonzero.map(|(what, count)| format!("{count} {what}")).collect();
    ensure!(faults.is_empty(), "{}; there must be none", faults.join(", "));
    Ok(())
}

/// Prints each measured time beside its budget. Fails if one exceeds it.
pub(crate) fn check_budgets(times: &[(&str, Duration, Duration)]) -> anyhow::Result<()> {
    let mut rows = table(&["", "ms", "budget, ms"]);
    for (what, time, budget) in times {
        rows.add_row([what.to_string(), time.as_millis().to_string(), budget.as_millis().to_string()]);
    }
    println!("{}", render_table(rows));
    let over: Vec<_> =
        times.iter().filter(|(_, time, budget)| time > budget).map(|(what, ..)| *what).collect();
    ensure!(over.is_empty(), "over budget: {}", over.join("; "));
    Ok(())
}

/// Returns 0 if there are no values.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => 0.0,
        odd if odd % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_above_its_budget_fails() {
        let [one, two] = [1, 2].map(Duration::from_secs);
        assert!(check_budgets(&[("a", one, one)]).is_ok());
        let error = check_budgets(&[("a", one, two), ("b", two, one)]).unwrap_err();
        assert_eq!(error.to_string(), "over budget: b");
    }

    #[test]
    fn a_median_ignores_the_one_that_was_disturbed() {
        let cases = [(vec![], 0.0), (vec![3.0], 3.0), (vec![9.0, 1.0, 2.0], 2.0), (vec![4.0, 1.0], 2.5)];
        for (values, expected) in cases {
            assert_eq!(median(values.clone()), expected, "{values:?}");
        }
    }
}
