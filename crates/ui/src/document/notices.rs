//! The notices about the node and the cluster: no leader, a node that is behind or does not respond, and
//! problems.

use capstan_types::{spin_cycle::UtcTime, words::count};
use maud::{Markup, html};
use serde_json::{Value, json};

use super::PageContext;
use crate::{
    assets,
    parts::{StatusStyle, at, icon, since},
};

impl PageContext {
    /// Returns the update step that refreshes the notices, the lag and the number of problems in an open page. The
    /// result stays the same until one of these changes.
    pub fn state(&self) -> Value {
        // Render the time without a leader as zero, so that the HTML stays the same. The script keeps it up to date.
        let now = self.leaderless_since.unwrap_or(self.now);
        let html = html! { (notices(self, now)) (lag(Some(self))) (findings(Some(self))) };
        // The browser reloads the page if it runs the script of another version of Capstan.
        json!(["state", { "script": assets::script().path, "html": html.into_string() }])
    }
}

/// The notices above a page.
pub(super) fn notices(context: &PageContext, now: UtcTime) -> Markup {
    html! {
        div id="notices" role="status" {
            @if let Some(lost_at) = context.leaderless_since {
                p.notice id="leaderless" {
                    (icon(StatusStyle::Bad, "problem")) " No leader for " (since(lost_at, now))
                    ". This page shows the state of " (at(context.state_at)) ". Changes are not possible."
                }
            }
        }
        (connection_lost(&format!("Node {} does not respond.", context.node), &context.others))
    }
}

/// The same elements as [`notices`], without any data of the cluster.
pub(super) fn empty() -> Markup {
    html! { div id="notices" role="status" {} (connection_lost("The node does not respond.", &[])) }
}

/// The notice that the script shows when calls fail. It writes the error into the first element, and the
/// address of the page into the links.
fn connection_lost(message: &str, others: &[(String, String)]) -> Markup {
    html! {
        p.notice id="lost" role="alert" hidden {
            (icon(StatusStyle::Bad, "problem")) " " b data-usual=(message) { (message) }
            @for (number, (name, address)) in others.iter().enumerate() {
                @if number == 0 { " Open this page on " } @else { " · " }
                a href={ (address) "/ui/" } data-node=(address) { "node " (name) }
            }
        }
    }
}

/// How far this node is behind; beside the word "live".
pub(super) fn lag(context: Option<&PageContext>) -> Markup {
    let behind = context.map_or(0, |context| context.behind);
    html! { span.again id="lag" { @if behind > 0 { (behind) " entries behind" } } }
}

/// The number of problems, beside the word "Cluster".
pub(super) fn findings(context: Option<&PageContext>) -> Markup {
    let findings = context.map_or(0, |context| context.findings);
    let words = count(findings as u64, "problem");
    html! {
        span id="findings" {
            @if findings > 0 { span.count-of title=(words) aria-label=(words) { (findings) } }
        }
    }
}
