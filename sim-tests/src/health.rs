//! Extra checks for runs without faults: every outcome is known, and terms seldom end.

use std::time::Duration;

use crate::run::Report;

/// The most terms that may begin in a minute of virtual time.
const TERMS_PER_MINUTE_MAX: u64 = 4;

/// Checks that a run without faults knew the outcome of every write and had few elections. Returns each violated
/// property with what was observed.
pub(crate) fn check(report: &Report) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    if report.unknown > 0 {
        found.push((
            "without faults every outcome is known",
            format!("{} of {} writes have none", report.unknown, report.operations),
        ));
    }
    let minutes = report.virtual_time.as_secs().div_ceil(60);
    if report.tally.terms > TERMS_PER_MINUTE_MAX * minutes {
        let within = Duration::from_secs(60 * minutes);
        found.push(("without faults terms seldom end", format!("{} within {within:?}", report.tally.terms)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{oracle::Violation, probes::Counts, tally::Tally, trace::TraceSummary};

    fn report(unknown: u64, terms: u64, secs: u64) -> Report {
        Report {
            seed: 1,
            violations: Vec::<Violation>::new(),
            trace: TraceSummary { hash: 0, events: 0, hashes: vec![] },
            events: vec![],
            timeline: Default::default(),
            tally: Tally { terms, ..Tally::default() },
            counts: Counts::new(),
            verdicts: Default::default(),
            operations: 100,
            unknown,
            virtual_time: Duration::from_secs(secs),
        }
    }

    #[test]
    fn an_open_outcome_and_a_storm_of_elections_are_noticed() {
        assert!(check(&report(0, 1, 40)).is_empty());
        assert!(check(&report(0, 8, 90)).is_empty(), "two minutes have begun");
        assert_eq!(check(&report(1, 1, 40)).len(), 1);
        assert_eq!(check(&report(0, 9, 90)).len(), 1);
    }
}
