//! Problems that nodes report themselves.

use super::{Finding, Problem, seen::Observations};

/// Returns a finding for each alarm of a node whose problem code none of the findings in `found` has.
pub(super) fn unexplained(seen: &Observations<'_>, found: &[Finding]) -> Vec<Finding> {
    let mut unexplained = Vec::new();
    for status in seen.statuses {
        let texts: Vec<&String> = match &status.diagnosis {
            Some(facts) => {
                let has_no_finding = |code: Problem| found.iter().all(|finding| finding.code != code);
                facts
                    .alarms
                    .iter()
                    .filter(|alarm| has_no_finding(alarm.code))
                    .map(|alarm| &alarm.text)
                    .collect()
            }
            // Nodes of the first release do not report what their alarms are about.
            None => status.alarms.iter().collect(),
        };
        let node = seen.best.name_of(status.node_id);
        unexplained.extend(texts.into_iter().map(|text| {
            let next = format!("journalctl -u capstan on node {node} has more about it");
            Finding::new(Problem::Alarm, text, format!("an alarm of node {node}"), next)
        }));
    }
    unexplained
}
