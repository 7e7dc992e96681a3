//! `bench lint` measures the time to check request specs, for several numbers of sequences.

use std::{fmt::Write as _, path::PathBuf, time::Instant};

use capstan_formats::spec::{JobTypes, lint};
use serde::Serialize;

use crate::report::{render_table, table, write_json};

/// Checks of the same specs; the report has the median.
const ROUNDS: usize = 5;
const SEQUENCES_PER_FILE: usize = 10;
/// Jobs of a sequence, without its calls of two other sequences.
const JOBS: usize = 8;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct LintArgs {
    /// Numbers of sequences, ten in each file
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000")]
    sequences: Vec<usize>,
    /// Also write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct Checked {
    sequences: usize,
    bytes: usize,
    clean_ms: f64,
    /// With a misspelt name in every job.
    wrong_ms: f64,
    findings: usize,
}

pub(crate) fn run(args: &LintArgs) -> anyhow::Result<()> {
    let all: Vec<_> = args.sequences.iter().map(|sequences| measure(*sequences)).collect();
    let mut rows = table(&["sequences", "KiB", "clean ms", "wrong ms", "findings"]);
    for checked in &all {
        rows.add_row([
            checked.sequences.to_string(),
            (checked.bytes / 1_024).to_string(),
            format!("{:.1}", checked.clean_ms),
            format!("{:.1}", checked.wrong_ms),
            checked.findings.to_string(),
        ]);
    }
    println!("{}", render_table(rows));
    write_json(args.json.as_deref(), &all)
}

/// Times the linter on this many sequences: once without findings, and once with a misspelt name in every job.
fn measure(sequences: usize) -> Checked {
    let clean = generate_specs(sequences);
    let wrong: Vec<_> =
        clean.iter().map(|(path, text)| (path.clone(), text.replace("given: host", "given: hots"))).collect();
    let (clean_ms, clean_findings) = time_lint(&clean);
    assert_eq!(clean_findings, 0, "the clean specs have findings");
    let (wrong_ms, findings) = time_lint(&wrong);
    let bytes = clean.iter().map(|(_, text)| text.len()).sum();
    Checked { sequences, bytes, clean_ms, wrong_ms, findings }
}

/// Returns the median time of a check in milliseconds, and the number of findings.
fn time_lint(files: &[(String, String)]) -> (f64, usize) {
    let mut times = Vec::new();
    let mut findings = 0;
    for _ in 0..ROUNDS {
        let files = files.iter().map(|(path, text)| (path, Ok(text)));
        let begun = Instant::now();
        let linted = lint(files, &JobTypes::default());
        times.push(begun.elapsed().as_secs_f64() * 1_000.0);
        findings = linted.findings.len();
    }
    times.sort_by(f64::total_cmp);
    (times[ROUNDS / 2], findings)
}

/// Specs in which each sequence calls the next two. The last one calls none.
fn generate_specs(sequences: usize) -> Vec<(String, String)> {
    let file = |first: usize| {
        let mut text = "sequences:\n".to_owned();
        for number in first..(first + SEQUENCES_PER_FILE).min(sequences) {
            write_sequence(&mut text, number, sequences);
        }
        (format!("{first:06}.yaml"), text)
    };
    (0..sequences).step_by(SEQUENCES_PER_FILE).map(file).collect()
}

/// Appends the YAML of sequence `number` to `text`: a chain of jobs, and then calls of the next two of all `sequences`.
fn write_sequence(text: &mut String, number: usize, sequences: usize) {
    let mut add =
        |line: std::fmt::Arguments<'_>| writeln!(text, "{line}").expect("writing to a String never fails");
    add(format_args!(
        "  s{number}:\n    args:\n      required:\n        - name: host\n          desc: where"
    ));
    add(format_args!("      optional:\n        - name: speed\n          default: 5\n    nodes:"));
    for job in 0..JOBS {
        let dep = if job == 0 { String::new() } else { format!("j{}", job - 1) };
        add(format_args!("      j{job}:\n        category: job\n        type: host/do-{job}\n        args:"));
        add(format_args!("          - expected: on\n            given: host\n          - expected: speed"));
        add(format_args!(
            "        sets:\n          - arg: done\n            as: done{job}\n        deps: [{dep}]"
        ));
        add(format_args!("        retry: 2\n        retryWait: 5s"));
    }
    for called in (number + 1..sequences).take(2) {
        add(format_args!(
            "      call-{called}:\n        category: sequence\n        type: s{called}\n        args:"
        ));
        add(format_args!("          - expected: host\n        deps: [j{}]", JOBS - 1));
    }
}
