//! Selects what needs a person. `capstan status` and the page Now of the web UI show the result.
//!
//! Both add all pending approvals, and all requests that failed [recently](FAILED_WITHIN) and have neither a retry
//! nor a later success.

use std::{cmp::Reverse, time::Duration};

use crate::{
    cluster::{LrpSummary, OpenUpdate, TriggerEntry, UpdateStage},
    doctor::{self, Finding, NextStep, Problem},
    words,
};

/// How long a failed request or a reverted update needs attention.
pub const FAILED_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The problems in a cluster that need an operator's attention. Each problem appears once, where it has the most
/// detail.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Attention {
    /// The problems of the cluster, each with its consequences.
    pub findings: Vec<Finding>,
    /// Those that wait for a promotion, then the newest failures. An update has its process if the failed
    /// version keeps instances down.
    pub updates: Vec<(OpenUpdate, Option<LrpSummary>)>,
    /// The other processes with a problem.
    pub processes: Vec<LrpSummary>,
    /// Those that are paused, or have missed their last start.
    pub triggers: Vec<TriggerEntry>,
}

impl Attention {
    /// Selects the problems, and removes duplicates among them. `processes` and `triggers` may include healthy ones.
    pub fn of(
        mut findings: Vec<Finding>,
        mut updates: Vec<OpenUpdate>,
        mut processes: Vec<LrpSummary>,
        mut triggers: Vec<TriggerEntry>,
    ) -> Self {
        processes.retain(|lrp| !lrp.problem.is_empty());
        triggers.retain(|entry| entry.paused.is_some() || entry.open_miss().is_some());
        // Drop the findings that an entry of `processes` or `triggers` already reports.
        findings.retain(|finding| match finding.code {
            Problem::UnplacedInstances | Problem::StrandedLrp => {
                processes.iter().all(|lrp| lrp.unplaced == 0)
            }
            Problem::MissedSchedule => triggers.iter().all(|entry| entry.open_miss().is_none()),
            _ => true,
        });
        // Drop the processes whose outage has its own finding.
        processes.retain(|lrp| {
            findings.iter().all(|finding| finding.outage_of.as_ref() != Some(&lrp.process_guid))
        });

        // Group the findings by cause. A process that a cause blocks moves to the consequences of that cause.
        let mut findings = doctor::fold(findings);
        for cause in &mut findings {
            let blocked = processes.extract_if(.., |lrp| cause.blocked_lrps.contains(&lrp.process_guid));
            cause.consequences.extend(blocked.map(|lrp| blocked_lrp_finding(&lrp)));
        }

        // Updates that wait for a promotion come first, then the newest failures. A failing update takes its process
        // out of `processes`.
        updates.sort_by_key(|OpenUpdate { update, .. }| {
            Reverse((update.stage == UpdateStage::Waiting, update.failed.as_ref().map(|failed| failed.at)))
        });
        let updates = updates.into_iter().map(|open| {
            // After a complete revert, a problem of the good version is another failure.
            let is_failing = matches!(open.update.stage, UpdateStage::Halted | UpdateStage::Reverting);
            if !is_failing {
                return (open, None);
            }
            let process = processes.extract_if(.., |lrp| lrp.process_guid == open.process_guid).next();
            (open, process)
        });
        Self { findings, updates: updates.collect(), processes, triggers }
    }
}

fn blocked_lrp_finding(lrp: &LrpSummary) -> Finding {
    let LrpSummary { process_guid: guid, running, wanted, problem: reason, .. } = lrp;
    let problem = format!("{guid} runs {running} of {}", words::count((*wanted).into(), "instance"));
    Finding::new(Problem::StrandedLrp, problem, reason, NextStep::run(format!("capstan lrp explain {guid}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_finding_gives_way_only_to_an_item_about_the_same_problem() {
        let at = "2026-11-20T13:57:00Z";
        let cases = [
            (0, "paused", json!({ "by": "", "since": at }), 3),
            (1, "missed", json!({ "at": at, "count": 1, "reason": "" }), 0),
        ];
        for (unplaced, key, value, expected) in cases {
            let findings = [Problem::UnplacedInstances, Problem::StrandedLrp, Problem::MissedSchedule]
                .map(|code| Finding::new(code, "", "", ""));
            let lrp = json!({
                "process_guid": "web", "domain": "d", "wanted": 2, "running": 0, "crashed": 1,
                "unplaced": unplaced, "problem": "down",
            });
            let trigger =
                json!({ "request": "r", "name": "n", "kind": "cron", "when": "", "next": [], key: value });
            let found = Attention::of(
                findings.to_vec(),
                vec![],
                vec![from_value(lrp).unwrap()],
                vec![from_value(trigger).unwrap()],
            );
            assert_eq!((found.findings.len(), found.processes.len(), found.triggers.len()), (expected, 1, 1));
        }
    }
}
