//! The result of a trial for a terminal.

use std::fmt;

use capstan_client::words::count;

use super::{FindingSummary, TrialSummary, ViolationSummary};
use crate::report::FOUND_MAX;

/// Later violations usually have the same cause.
const VIOLATIONS_SHOWN: usize = 3;

impl TrialSummary {
    /// `command` runs this trial, and replays a seed with `--seed`.
    pub fn to_text(&self, command: &str) -> String {
        let mut paragraphs = vec![self.statistics().join("\n")];
        for (level, findings) in [("finding", &self.findings), ("note", &self.notes)] {
            paragraphs.extend(findings.iter().map(|finding| finding.to_text(level, command)));
        }
        for violation in self.violations.iter().take(VIOLATIONS_SHOWN) {
            paragraphs.push(format!("{violation}\n  replay: {command} --seed {}", violation.seed));
        }
        paragraphs.push(self.verdict());
        paragraphs.join("\n\n")
    }

    /// Returns the first lines of the report: how often the work completed, and the outages of each service.
    fn statistics(&self) -> Vec<String> {
        let Self { file, runs, completed, .. } = self;
        if *runs == 0 {
            return vec![format!("{file} works without faults")];
        }
        let mut lines = vec![format!("{file}: {} with a fault", count(*runs, "run"))];
        let work = if self.request_type.is_some() { "request" } else { "update" };
        if let Some(secs) = self.faultless_secs {
            lines.push(format!(
                "  the {work} completed in {completed} of {runs}; without faults it takes {secs:.1} s"
            ));
        }
        if let Some(completed) = self.finally_completed {
            lines.push(format!("  `finally` completed in {completed} of {runs}"));
        }
        for (service, outage) in &self.outages {
            lines.push(match outage.runs {
                0 => format!("  {service} always had a healthy instance"),
                runs_with_outage => format!(
                    "  {service} had no healthy instance in {runs_with_outage} of {runs}, for {:.1} s on average and {:.1} s at most",
                    outage.mean_secs, outage.longest_secs
                ),
            });
        }
        lines
    }

    fn verdict(&self) -> String {
        let findings = count(self.findings.len() as u64, "finding");
        let notes = count(self.notes.len() as u64, "note");
        match self.violations.len() as u64 {
            0 => format!("{findings}, {notes}"),
            violations => {
                format!("{findings}, {notes}; {} violated an invariant of Capstan", count(violations, "run"))
            }
        }
    }
}

impl FindingSummary {
    fn to_text(&self, level: &str, command: &str) -> String {
        let mut faults: Vec<String> =
            self.faults.iter().map(|(fault, runs)| format!("{fault} {runs}")).collect();
        let without_fault = self.runs - self.faults.values().sum::<u64>();
        if without_fault > 0 {
            faults.push(format!("no fault {without_fault}"));
        }
        [
            format!("{level}: {}", self.message),
            format!("  in {}: {}", count(self.runs, "run"), faults.join(", ")),
            format!("  seed {}: {}", self.seed, self.example),
            format!("  advice: {}", self.advice),
            format!("  replay: {command} --seed {}", self.seed),
        ]
        .join("\n")
    }
}

impl fmt::Display for ViolationSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "bug: seed {} violates an invariant of Capstan, which is no fault of your file",
            self.seed
        )?;
        write!(f, "  {}: {:.FOUND_MAX$}", self.invariant, self.found)
    }
}
