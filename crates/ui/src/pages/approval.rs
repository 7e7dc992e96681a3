//! The buttons that approve and reject a job.

use maud::{Markup, html};
use serde_json::json;

use crate::parts::{Action, Field};

/// A try that waits for an approval.
#[derive(Debug, Clone, Copy)]
pub(super) struct Awaited<'a> {
    pub(super) request_id: &'a str,
    pub(super) request_type: &'a str,
    pub(super) job_id: &'a str,
    pub(super) name: &'a str,
    pub(super) try_no: u32,
    /// Why the reader cannot decide; `None` if the reader can.
    pub(super) refused: Option<&'a str>,
}

impl Awaited<'_> {
    pub(super) fn buttons(self) -> Markup {
        html! {
            (self.button("Approve", "approve", "The jobs after it start."))
            (self.button("Reject", "reject", "The job fails, and is not retried."))
        }
    }

    fn button(self, label: &str, verb: &str, effect: &str) -> Markup {
        let Self { request_id, request_type, job_id, name, try_no, refused } = self;
        let action = Action {
            body: Some(json!({ "try": try_no })),
            fields: vec![Field {
                name: "comment".to_owned(),
                label: "Reason (optional)".to_owned(),
                value: String::new(),
                is_number: false,
            }],
            refused: refused.map(str::to_owned),
            is_main: verb == "approve",
            ..Action::post(
                label,
                format!("/cluster/v1/requests/{request_id}/jobs/{job_id}/{verb}"),
                format!("{label} {name} of {request_type} {request_id}? {effect}"),
            )
        };
        action.button()
    }
}
