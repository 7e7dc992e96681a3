//! The buttons that approve and reject a job.

use maud::{Markup, html};
use serde_json::json;

use crate::parts::{Action, Field};

/// A try that waits for an approval.
#[derive(Debug, Clone, Copy)]
pub(super) struct ApprovalView<'a> {
    pub(super) request_id: &'a str,
    pub(super) request_type: &'a str,
    pub(super) job_id: &'a str,
    pub(super) name: &'a str,
    pub(super) try_no: u32,
    /// Why the reader cannot decide; `None` if the reader can.
    pub(super) refused: Option<&'a str>,
    /// The later run that has passed this approval.
    pub(super) passed_by: Option<&'a str>,
}

impl ApprovalView<'_> {
    /// Renders the buttons that approve and reject the job, with a warning if a later run has already passed this
    /// approval.
    pub(super) fn buttons(self) -> Markup {
        let warning = self
            .passed_by
            .map(|later| format!("The later run {later} has passed it. This one may undo its work."));
        html! {
            (self.button("Approve", "approve", warning.as_deref().unwrap_or("The jobs after it start.")))
            (self.button("Reject", "reject", "The job fails, and is not retried."))
            @if let Some(warning) = &warning { small { b { (warning) } } }
        }
    }

    /// Renders a button that asks for an optional reason, and then posts the decision. `verb` is the last segment of
    /// the API path, and `effect` ends the question.
    fn button(self, label: &str, verb: &str, effect: &str) -> Markup {
        let Self { request_id, request_type, job_id, name, try_no, refused, passed_by } = self;
        let action = Action {
            body: Some(json!({ "try": try_no })),
            fields: vec![Field {
                name: "comment".to_owned(),
                label: "Reason (optional)".to_owned(),
                value: String::new(),
                is_number: false,
            }],
            refused: refused.map(str::to_owned),
            // Approving is not suggested once a later run has passed, because it may undo that run.
            is_main: verb == "approve" && passed_by.is_none(),
            ..Action::post(
                label,
                format!("/cluster/v1/requests/{request_id}/jobs/{job_id}/{verb}"),
                format!("{label} {name} of {request_type} {request_id}? {effect}"),
            )
        };
        action.button()
    }
}
