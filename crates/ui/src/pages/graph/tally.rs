//! The jobs of some steps, counted by status style.

use capstan_types::cluster::OutlineItem;

use crate::{
    pages::request::steps::{is_group, style},
    parts::StatusStyle,
};

/// All status styles with their words, the most urgent first.
pub(super) const WORDS: [(StatusStyle, &str); 7] = [
    (StatusStyle::Bad, "failed"),
    (StatusStyle::Asks, "waiting for approval"),
    (StatusStyle::Again, "waiting for its next try"),
    (StatusStyle::Runs, "running"),
    (StatusStyle::Good, "complete"),
    (StatusStyle::Stopped, "stopped"),
    (StatusStyle::Idle, "not started"),
];

/// The number of jobs in some steps, by status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StateCounts {
    /// In the order of [`WORDS`].
    jobs: [usize; WORDS.len()],
    /// The jobs that have not started, but will.
    waiting: usize,
}

impl StateCounts {
    pub(super) fn of(steps: &[&OutlineItem]) -> Self {
        let mut tally = Self::default();
        for step in steps {
            tally.add(step);
        }
        tally
    }

    fn add(&mut self, step: &OutlineItem) {
        if is_group(step) {
            for inner in &step.items {
                self.add(inner);
            }
            return;
        }
        // A skipped step does not keep its group from being complete.
        let style = if step.skipped { StatusStyle::Good } else { style(step).0 };
        self.jobs[style as usize] += 1;
        self.waiting += usize::from(style == StatusStyle::Idle && step.waits.is_some());
    }

    pub(super) fn count(&self, style: StatusStyle) -> usize {
        self.jobs[style as usize]
    }

    pub(super) fn total(&self) -> usize {
        self.jobs.iter().sum()
    }

    /// The number of jobs by state, such as `1 failed, 4 complete`.
    pub(super) fn words(&self) -> String {
        let counted = WORDS.iter().filter(|(style, _)| self.count(*style) > 0);
        let words: Vec<String> =
            counted.map(|(style, word)| format!("{} {word}", self.count(*style))).collect();
        words.join(", ")
    }

    /// Returns the style of the most urgent job. If all jobs are complete or idle, the style shows their progress.
    /// Returns `None` if there are no jobs.
    fn style(&self) -> Option<StatusStyle> {
        let has = |style: StatusStyle| self.count(style) > 0;
        let by_urgency = [
            StatusStyle::Bad,
            StatusStyle::Asks,
            StatusStyle::Again,
            StatusStyle::Runs,
            StatusStyle::Stopped,
        ];
        if let Some(style) = by_urgency.into_iter().find(|style| has(*style)) {
            return Some(style);
        }
        match (has(StatusStyle::Good), has(StatusStyle::Idle)) {
            // The next job starts soon, or the request has ended before it.
            (true, true) => Some(if self.waiting > 0 { StatusStyle::Runs } else { StatusStyle::Stopped }),
            (true, false) => Some(StatusStyle::Good),
            (false, true) => Some(StatusStyle::Idle),
            (false, false) => None,
        }
    }
}

/// Returns the combined style of several steps, which is that of the most urgent one. It is `Good` only if all of them
/// are complete.
pub(super) fn style_of(steps: &[&OutlineItem]) -> StatusStyle {
    if steps.iter().all(|step| step.skipped) {
        return StatusStyle::Idle;
    }
    // A list without elements has no jobs.
    let styles = steps.iter().map(|step| StateCounts::of(&[*step]).style().unwrap_or_else(|| style(step).0));
    // Styles are ordered by urgency. Here `Good` sorts after all others.
    styles.min_by_key(|style| (*style == StatusStyle::Good, *style)).unwrap_or(StatusStyle::Idle)
}

pub(super) fn word(style: StatusStyle) -> &'static str {
    WORDS[style as usize].1
}

/// The job that a link to some steps opens: the first one with this status style, or else the first one that is not
/// complete.
pub(super) fn linked_job_id<'a>(steps: &[&'a OutlineItem], wanted: StatusStyle) -> &'a str {
    let first = |fits: &dyn Fn(StatusStyle) -> bool| steps.iter().find_map(|step| first_job(step, fits));
    let job = first(&|style| style == wanted)
        .or_else(|| first(&|style| style != StatusStyle::Good))
        .or_else(|| first(&|_| true));
    &job.unwrap_or(steps[0]).id
}

fn first_job<'a>(step: &'a OutlineItem, fits: &dyn Fn(StatusStyle) -> bool) -> Option<&'a OutlineItem> {
    if is_group(step) {
        return step.items.iter().find_map(|inner| first_job(inner, fits));
    }
    fits(style(step).0).then_some(step)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn job(id: &str, state: &str, waits: Option<&str>) -> Value {
        let waits = waits.map(|reason| json!({ "reason": reason }));
        json!({ "id": id, "kind": "job", "name": id, "called": "c", "state": state, "waits": waits })
    }

    fn group(items: &[Value]) -> OutlineItem {
        let group = json!({
            "id": "g", "kind": "sequence", "name": "g", "called": "s", "state": "COMPLETE", "items": items,
        });
        serde_json::from_value(group).unwrap()
    }

    #[test]
    fn words_are_in_the_order_of_the_styles() {
        assert!(WORDS.iter().enumerate().all(|(at, (style, _))| *style as usize == at));
    }

    #[test]
    fn a_group_looks_like_its_most_urgent_job() {
        let complete = job("a", "COMPLETE", None);
        let cases = [
            (vec![], StatusStyle::Good, "g"),
            (vec![complete.clone(), job("b", "COMPLETE", None)], StatusStyle::Good, "a"),
            (vec![complete.clone(), job("b", "PENDING", Some("jobs"))], StatusStyle::Runs, "b"),
            (vec![complete.clone(), job("b", "PENDING", None)], StatusStyle::Stopped, "b"),
            (vec![job("a", "PENDING", Some("jobs"))], StatusStyle::Idle, "a"),
            (vec![job("a", "RUNNING", None), job("b", "RUNNING", Some("approval"))], StatusStyle::Asks, "b"),
            (
                vec![complete, job("b", "RUNNING", Some("retry")), job("c", "FAIL", None)],
                StatusStyle::Bad,
                "c",
            ),
        ];
        for (items, style, opened) in cases {
            let group = group(&items);
            assert_eq!(style_of(&[&group]), style, "{items:?}");
            assert_eq!(linked_job_id(&[&group], style), opened, "{items:?}");
        }
    }

    #[test]
    fn a_job_that_waits_in_some_elements_does_not_run() {
        let of = |state: &str, waits| serde_json::from_value::<OutlineItem>(job("a", state, waits)).unwrap();
        let complete = of("COMPLETE", None);
        let waiting = of("PENDING", Some("jobs"));
        assert_eq!(style_of(&[&complete, &waiting]), StatusStyle::Idle);
        assert_eq!(style_of(&[&complete, &complete]), StatusStyle::Good);
        assert_eq!(StateCounts::of(&[&complete, &waiting, &complete]).words(), "2 complete, 1 not started");
    }
}
