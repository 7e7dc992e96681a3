//! The checks of Capstan's additions to the grammar, timeouts and growing waits: `C1` to `C8`.

use std::sync::Arc;

use super::{
    Factor, Rule, Wait,
    finding::SequenceFindings,
    grammar::{Category, Node, Sequence},
    unit_hint,
    words::invalid,
};
use crate::yaml::Text;

const TIMEOUT: &str = "a duration above zero, such as 30s, 5m or 1h30m";

/// Checks the `timeout` of a sequence, which is allowed only with `request: true` (C1, C2).
pub(super) fn check_sequence(body: &Sequence, findings: &mut SequenceFindings<'_>) {
    let Some(timeout) = non_empty(body.timeout.as_ref()) else { return };
    if body.request != Some(true) {
        let message = "field 'timeout' is for sequences with 'request: true' only: it bounds a whole request; \
                       give the jobs of the sequence one each";
        findings.error(Rule::C2, timeout.at, message);
    }
    check_timeout(timeout, findings);
}

/// Checks that only a job node without `each` has a timeout (C3, C4), and that its timeout and backoff are valid.
pub(super) fn check_node(node: &Node, findings: &mut SequenceFindings<'_>) {
    if let Some(timeout) = non_empty(node.timeout.as_ref()) {
        let non_job_category = match node.category() {
            Some(Category::Sequence) => Some("sequence"),
            Some(Category::Conditional) => Some("conditional"),
            Some(Category::Job) | None => None,
        };
        if let Some(category) = non_job_category {
            let message = format!(
                "field 'timeout' is for job nodes only, where it bounds each try: this is a {category}; give its jobs one each"
            );
            findings.error(Rule::C3, timeout.at, message);
        }
        if node.each.is_some() {
            let message = "field 'timeout' is not for nodes with 'each': put the job into a sequence, with its timeout, and \
                           expand that";
            findings.error(Rule::C4, timeout.at, message);
        }
        check_timeout(timeout, findings);
    }
    check_backoff(node, findings);
}

/// Checks that a timeout is a duration above zero (C1).
fn check_timeout(timeout: &Text, findings: &mut SequenceFindings<'_>) {
    if wait(timeout).is_none_or(|wait| wait.duration().is_zero()) {
        let message = invalid("timeout", &timeout.value, TIMEOUT) + unit_hint(&timeout.value);
        findings.error(Rule::C1, timeout.at, message);
    }
}

/// Checks `retryBackoff` and `retryWaitMax` (C5 to C8).
fn check_backoff(node: &Node, findings: &mut SequenceFindings<'_>) {
    let retry_wait = non_empty(node.retry_wait.as_ref());
    let backoff = non_empty(node.retry_backoff.as_ref());
    let wait_max = non_empty(node.retry_wait_max.as_ref());
    let retries = node.retry.as_ref().is_some_and(|retry| retry.value > 0);
    for (field, text) in [("retryBackoff", backoff), ("retryWaitMax", wait_max)] {
        let Some(text) = text else { continue };
        if !retries || retry_wait.is_none() {
            let message = format!("field '{field}' needs 'retry' and 'retryWait'");
            findings.error(Rule::C6, text.at, message);
        }
    }
    if let Some(backoff) = backoff
        && factor(backoff).is_none()
    {
        let expected = "a factor from 1 to 1000 with at most three decimals, such as 2 or 1.5";
        findings.error(Rule::C5, backoff.at, invalid("retryBackoff", &backoff.value, expected));
    }
    let Some(wait_max) = wait_max else { return };
    if backoff.is_none() {
        let message = "field 'retryWaitMax' needs 'retryBackoff'";
        findings.error(Rule::C7, wait_max.at, message);
    }
    match (wait(wait_max), retry_wait.and_then(wait)) {
        (None, _) => {
            let expected = "a duration such as 500ms, 30s or 1h30m";
            let message = invalid("retryWaitMax", &wait_max.value, expected) + unit_hint(&wait_max.value);
            findings.error(Rule::C8, wait_max.at, message);
        }
        (Some(max), Some(first)) if max.duration() < first.duration() => {
            let message = format!("field 'retryWaitMax' ({max}) is below 'retryWait' ({first})");
            findings.error(Rule::C8, wait_max.at, message);
        }
        (Some(_), _) => {}
    }
}

/// The text, unless it is empty.
fn non_empty(text: Option<&Text>) -> Option<&Text> {
    text.filter(|text| !text.value.is_empty())
}

pub(super) fn wait(text: &Text) -> Option<Wait> {
    Wait::try_from(Arc::from(text.value.as_str())).ok()
}

pub(super) fn factor(text: &Text) -> Option<Factor> {
    Factor::try_from(Arc::from(text.value.as_str())).ok()
}
