//! Cards that a reader can dismiss. `dismiss.js` keeps the keys of their failures in the browser, and hides a
//! card while it has all of them. So a new failure needs a new key.

use capstan_types::{
    cluster::{FailedVersion, TriggerEntry},
    doctor::Finding,
};
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use super::ListedLrp;
use crate::pages::requests::ListedRequest;

/// The name of one failure. Those of problems that last begin with `~`: the script forgets them when the
/// problem is over.
pub(super) struct FailureKey(String);

impl FailureKey {
    pub(super) fn of_request(listed: &ListedRequest) -> Self {
        Self(listed.request.id.clone())
    }

    pub(super) fn of_update(guid: &str, failed: &FailedVersion) -> Self {
        Self::hashed("", &format!("{guid} {} {}", failed.version, failed.at))
    }

    /// Returns the key of a process with a problem. The key changes with the version, and when the process begins
    /// to lack a cell or loses its last instance, so a dismissed card comes back then.
    pub(super) fn of_lrp(ListedLrp { summary, version, epoch, .. }: &ListedLrp) -> Self {
        Self::hashed("~", &format!("{epoch} {version} {} {}", summary.unplaced > 0, summary.running == 0))
    }

    pub(super) fn of_trigger(entry: &TriggerEntry) -> Self {
        let paused = entry.paused.as_ref().map(|pause| pause.since.to_string()).unwrap_or_default();
        Self::hashed("~", &format!("{}/{} {paused}", entry.request, entry.name))
    }

    pub(super) fn of_finding(finding: &Finding) -> Self {
        Self::hashed("~", &finding.problem)
    }

    fn hashed(prefix: &str, identity: &str) -> Self {
        Self(format!("{prefix}{:016x}", xxh3_64(identity.as_bytes())))
    }
}

/// A card about these failures. Without any, it cannot be dismissed.
pub(super) fn card(id: Option<&str>, keys: &[FailureKey], notice: Markup) -> Markup {
    let keys: Vec<&str> = keys.iter().map(|key| &*key.0).collect();
    html! { div id=[id] data-card=[(!keys.is_empty()).then(|| keys.join(" "))] { (notice) } }
}

pub(super) fn button() -> Markup {
    html! { button.plain type="button" data-dismiss title="Hide it in this browser. Key: x" { "Dismiss" } }
}
