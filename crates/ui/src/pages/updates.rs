//! The last update of a process in words, and the buttons that change it. Several pages show both.

use capstan_types::{
    cluster::{FailedVersion, LrpUpdate, UpdateStage},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};
use serde_json::json;

use super::{crash, text::encoded};
use crate::parts::{Action, StatusStyle, since, until};

/// The state of an update in a few words; `None` if it is complete without a [`failure`].
pub(super) fn state(update: &LrpUpdate) -> Option<(StatusStyle, &'static str)> {
    match update.stage {
        _ if failure(update).is_some() => Some((StatusStyle::Bad, "update failed")),
        UpdateStage::Waiting => Some((StatusStyle::Asks, "waits for promotion")),
        UpdateStage::Canaries | UpdateStage::Rolling | UpdateStage::Reverting => {
            Some((StatusStyle::Runs, "updating"))
        }
        UpdateStage::Halted => Some((StatusStyle::Bad, "update failed")),
        UpdateStage::Complete | UpdateStage::Unknown => None,
    }
}

/// Returns the failure to show: the one that has halted the update, or the one from which the process reverts or has
/// reverted. While a new update runs, there is none.
pub(super) fn failure(update: &LrpUpdate) -> Option<&FailedVersion> {
    let failed = update.failed.as_ref()?;
    let matters = match update.stage {
        UpdateStage::Halted => true,
        // A failure of the target version itself would have halted the update.
        UpdateStage::Reverting | UpdateStage::Complete => failed.version != update.version,
        UpdateStage::Canaries | UpdateStage::Waiting | UpdateStage::Rolling | UpdateStage::Unknown => false,
    };
    matters.then_some(failed)
}

/// A version with its label.
pub(super) fn version(number: u32, label: Option<&str>) -> Markup {
    html! { "version " (number) @if let Some(label) = label { " (" (label) ")" } }
}

/// Describes the failure of an update, if any, and its progress. The text is meant to follow the name of the process.
pub(super) fn sentence(update: &LrpUpdate, now: UtcTime) -> Markup {
    html! {
        @if let Some(failed) = failure(update) {
            (version(failed.version, failed.label.as_deref())) " failed " (since(failed.at, now)) " ago; "
        }
        (update)
        @if let Some(at) = update.promoted_at { "; it continues by itself in " (until(at, now)) }
    }
}

/// Why a version failed, and why the update does not continue by itself. Each has a line.
fn reasons(update: &LrpUpdate) -> Option<String> {
    let failed = failure(update).map(|failed| &*failed.reason);
    // For `Waiting`, `sentence` already says that the update waits for a promotion.
    let waits = if update.stage == UpdateStage::Waiting { "" } else { update.waits_for.as_str() };
    let mut reasons = vec![failed.unwrap_or_default(), waits];
    reasons.retain(|text| !text.is_empty());
    reasons.dedup();
    (!reasons.is_empty()).then(|| reasons.join("\n"))
}

/// The [`reasons`], and below them the last lines of the instance that made the version fail.
pub(super) fn evidence(update: &LrpUpdate, last_lines: &str) -> Option<String> {
    let reasons = reasons(update);
    let has_lines = failure(update).is_some() && !last_lines.is_empty();
    if has_lines { reasons.map(|reasons| format!("{reasons}\n\n{last_lines}")) } else { reasons }
}

/// Links to the output of the instance that made the update fail; nothing if no instance did.
pub(super) fn output_link(guid: &str, update: &LrpUpdate) -> Markup {
    html! {
        @if let Some(failed) = failure(update) {
            @if let Some(index) = failed.index(guid) {
                (crash::output_link(guid, index, Some(failed.version)))
            }
        }
    }
}

/// The buttons that fit the stage of an update. `refused` is the reason why the reader cannot use them.
pub(super) fn buttons(guid: &str, update: &LrpUpdate, refused: Option<&String>) -> Markup {
    let version = update.version;
    let stage = update.stage;
    let may_revert = matches!(
        stage,
        UpdateStage::Canaries | UpdateStage::Waiting | UpdateStage::Rolling | UpdateStage::Halted
    );
    let revert_target = update.good.filter(|good| may_revert && *good != version);
    let promote = Action {
        is_main: true,
        ..action(
            "Promote",
            "promote",
            guid,
            Some(version),
            format!("Promote version {version} of {guid}? It replaces the other instances too."),
        )
    };
    // A retry is a revert to the target version itself.
    let try_again = Action {
        body: Some(json!({ "to": version })),
        ..action(
            "Try again",
            "revert",
            guid,
            Some(version),
            format!("Continue the update of {guid} to version {version}?"),
        )
    };
    let render = |action: Action| Action { refused: refused.cloned(), ..action }.button();
    html! {
        @if stage == UpdateStage::Waiting { (render(promote)) }
        @if let Some(revert_target) = revert_target { (render(revert(guid, version, revert_target))) }
        @if stage == UpdateStage::Halted { (render(try_again)) }
    }
}

/// Returns from the present version to another one.
pub(super) fn revert(guid: &str, version: u32, to: u32) -> Action {
    let ask = format!("Return {guid} to version {to}? Instances that already run it stay.");
    Action { body: Some(json!({ "to": to })), ..action("Revert", "revert", guid, Some(version), ask) }
}

/// Replaces all instances. `version` is `None` for a process without versions.
pub(super) fn restart(guid: &str, version: Option<u32>) -> Action {
    let ask = format!("Restart {guid}? New instances replace all present ones, as in an update.");
    action("Restart", "restart", guid, version, ask)
}

/// A call that fails if another caller has changed the version meanwhile.
fn action(label: &str, verb: &str, guid: &str, version: Option<u32>, ask: String) -> Action {
    let path = format!("/cluster/v1/lrps/{}/{verb}", encoded(guid));
    Action { seen: version.map(|version| format!("\"{version}\"")), ..Action::post(label, path, ask) }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::pages::requests::samples::at;

    /// The update of six instances to version 8. Version 7 is good.
    pub(in crate::pages) fn update(stage: UpdateStage) -> LrpUpdate {
        LrpUpdate {
            version: 8,
            label: None,
            good: Some(7),
            stage,
            instances: 6,
            updated: 1,
            replacing: 0,
            waits_for: String::new(),
            obstacle: None,
            promoted_at: None,
            failed: None,
        }
    }

    /// Version 8 has failed, and the process has returned to version 7.
    pub(in crate::pages) fn reverted(reason: &str) -> LrpUpdate {
        let failed =
            FailedVersion { version: 8, label: None, reason: reason.to_owned(), cause: None, at: at(600) };
        LrpUpdate { version: 7, updated: 6, failed: Some(failed), ..update(UpdateStage::Complete) }
    }

    #[test]
    fn a_failure_matters_until_its_version_is_tried_again() {
        use UpdateStage::{Canaries, Complete, Halted, Reverting, Rolling, Unknown, Waiting};
        let bad = Some((StatusStyle::Bad, "update failed"));
        let runs = Some((StatusStyle::Runs, "updating"));
        let asks = Some((StatusStyle::Asks, "waits for promotion"));
        // The stage, and the states: without a failure, after that of this version, and of another one.
        let cases = [
            (Canaries, [runs, runs, runs]),
            (Waiting, [asks, asks, asks]),
            (Rolling, [runs, runs, runs]),
            (Reverting, [runs, runs, bad]),
            (Complete, [None, None, bad]),
            (Halted, [bad, bad, bad]),
            (Unknown, [None, None, None]),
        ];
        for (stage, expected) in cases {
            let failed = [None, Some(8), Some(9)].map(|version| {
                let failed = version.map(|version| FailedVersion {
                    version,
                    label: None,
                    reason: String::new(),
                    cause: None,
                    at: at(0),
                });
                state(&LrpUpdate { failed, ..update(stage) })
            });
            assert_eq!(failed, expected, "{stage:?}");
        }
    }

    #[test]
    fn the_buttons_fit_the_stage() {
        use UpdateStage::{Canaries, Complete, Halted, Reverting, Rolling, Waiting};
        let cases: [(UpdateStage, &[&str]); 6] = [
            (Canaries, &["Revert"]),
            (Waiting, &["Promote", "Revert"]),
            (Rolling, &["Revert"]),
            (Reverting, &[]),
            (Complete, &[]),
            (Halted, &["Revert", "Try again"]),
        ];
        for (stage, expected) in cases {
            let html = buttons("web", &update(stage), None).0;
            let labels: Vec<&str> = ["Promote", "Revert", "Try again"]
                .into_iter()
                .filter(|label| html.contains(&format!(">{label}</button>")))
                .collect();
            assert_eq!(labels, expected, "{stage:?}");
            assert_eq!(html.matches("data-seen=\"&quot;8&quot;\"").count(), expected.len(), "{html}");
        }
        // There is no version to return to.
        let first = LrpUpdate { good: None, ..update(Rolling) };
        assert!(buttons("web", &first, None).0.is_empty());
    }

    #[test]
    fn each_reason_is_given_once() {
        let halted = LrpUpdate {
            waits_for: "web/5 crashed".to_owned(),
            failed: Some(FailedVersion {
                version: 8,
                label: None,
                reason: "web/5 crashed".to_owned(),
                cause: None,
                at: at(0),
            }),
            ..update(UpdateStage::Halted)
        };
        assert_eq!(reasons(&halted).as_deref(), Some("web/5 crashed"));
        let returns = LrpUpdate { version: 7, waits_for: "no room".to_owned(), ..halted };
        let returns = LrpUpdate { stage: UpdateStage::Reverting, ..returns };
        assert_eq!(reasons(&returns).as_deref(), Some("web/5 crashed\nno room"));
        let waits = LrpUpdate { waits_for: "the canaries wait".to_owned(), ..update(UpdateStage::Waiting) };
        assert_eq!(reasons(&waits), None);
    }
}
