//! The versions of a process with their differences, and the progress of its last update.

use capstan_types::{
    cluster::{LrpUpdate, LrpVersion, LrpVersions, UpdateStage},
    spin_cycle::UtcTime,
    words::differences::{self, Difference},
};
use maud::{Markup, html};

use super::Process;
use crate::{
    page::{Block, Row},
    pages::{text::shortened, updates},
    parts::{StatusStyle, at, badge, bar, command, problem},
};

/// The most versions on the page.
pub const VERSIONS_MAX: usize = 10;
/// The most differences of a version on the page.
const DIFFERENCES_MAX: usize = 4;
/// The longest name of a field, in characters. Fields of `env` can have any name.
const MEMBER_CHARS_MAX: usize = 60;

/// A version of a process, and its differences from the one before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    number: u32,
    label: Option<String>,
    created_at: UtcTime,
    /// The caller who created it; empty without authentication.
    by: String,
    was_complete: bool,
    /// The instances that run it.
    running: u32,
    /// The number of the one before; `None` if the cluster does not have it.
    before: Option<u32>,
    /// The first fields in which the two differ.
    differences: Vec<Difference>,
    /// The number of the other such fields.
    more: usize,
}

impl Version {
    /// Compares each of the newest [`VERSIONS_MAX`] versions with the one before it, if `found` has that.
    /// For large manifests, this takes some milliseconds.
    pub fn compared(found: &LrpVersions) -> Vec<Self> {
        let newest_first = found.versions.iter().take(VERSIONS_MAX).enumerate();
        newest_first.map(|(at, version)| Self::of(version, found.versions.get(at + 1))).collect()
    }

    /// Summarises a version with its first differences from the version `before`. The label is shown by itself, so it
    /// does not count as a difference.
    fn of(version: &LrpVersion, before: Option<&LrpVersion>) -> Self {
        let differences = before.map(|before| differences::of(&before.extended(), &version.extended()));
        let mut differences = differences.unwrap_or_default();
        differences.retain(|difference| difference.member != "label");
        let more = differences.len().saturating_sub(DIFFERENCES_MAX);
        differences.truncate(DIFFERENCES_MAX);
        Self {
            number: version.version,
            label: version.manifest.own.label.clone(),
            created_at: version.created_at,
            by: version.by.clone(),
            was_complete: version.complete,
            running: version.running,
            before: before.map(|before| before.version),
            differences,
            more,
        }
    }

    fn state(&self, update: &LrpUpdate) -> Markup {
        let has_failed = updates::failure(update).is_some_and(|failed| failed.version == self.number);
        let is_wanted = self.number == update.version;
        html! {
            @if has_failed {
                (badge(StatusStyle::Bad, "failed"))
            } @else if is_wanted {
                @match update.stage {
                    UpdateStage::Complete => { (badge(StatusStyle::Good, "in use")) }
                    UpdateStage::Waiting => { (badge(StatusStyle::Asks, "waits for promotion")) }
                    _ => { (badge(StatusStyle::Runs, "updating")) }
                }
            } @else if !self.was_complete {
                small.dim { "was never complete" }
            }
        }
    }

    fn changes(&self, guid: &str) -> Markup {
        let Some(before) = self.before else { return html! {} };
        html! {
            @if self.differences.is_empty() { span.dim { "equal to version " (before) } }
            @for difference in &self.differences {
                div { code { (shortened(&difference.member, MEMBER_CHARS_MAX)) } " " (difference) }
            }
            @if self.more > 0 {
                div.dim {
                    "and " (self.more) " more: "
                    (command(&format!("capstan lrp diff {guid} {before} {}", self.number)))
                }
            }
        }
    }
}

/// The progress of an update that is not complete, or the reason of its failure.
pub(super) fn notice(shown: &Process) -> Markup {
    let guid = &shown.explanation.process_guid;
    let Some(update) = &shown.explanation.update else { return html! {} };
    let Some((style, word)) = updates::state(update) else { return html! {} };
    let updated = u64::from(update.updated);
    let all = u64::from(update.instances);
    let headline = html! {
        b { (guid) } ": " (updates::sentence(update, shown.now))
        @if update.stage != UpdateStage::Complete {
            (bar(&[(StatusStyle::Good, updated)], all, &format!("{updated} of {all} instances are updated")))
        }
    };
    let actions = html! {
        (updates::buttons(guid, update, shown.refused.as_ref()))
        (updates::output_link(guid, update))
    };
    problem(style, word, headline, updates::evidence(update, &shown.failed_lines).as_deref(), actions)
}

pub(super) fn block(shown: &Process, update: &LrpUpdate) -> Block {
    let rows = shown.versions.iter().map(|version| row(shown, update, version)).collect();
    Block::list("versions", rows, |rows| {
        html! {
            h2 { "Versions" }
            table.sheet {
                thead {
                    tr { th { "Version" } th { "Created" } th { "Instances" } th { "Changes" } th {} }
                }
                tbody id="versions-rows" { (rows) }
            }
        }
    })
}

/// Renders a version in the table. Only a version that was complete, and is not the target, has the button to revert to
/// it.
fn row(shown: &Process, update: &LrpUpdate, version: &Version) -> Row {
    let guid = &shown.explanation.process_guid;
    let number = version.number;
    let may_revert = shown.refused.is_none() && version.was_complete && number != update.version;
    let id = format!("v-{number}");
    let markup = html! {
        tr id=(id) {
            td {
                a href={ "?manifest=" (number) } title="Show its manifest" { b { "Version " (number) } } " "
                @if let Some(label) = &version.label { "(" (label) ") " }
                (version.state(update))
            }
            td data-name="Created" {
                (at(version.created_at)) @if !version.by.is_empty() { " by " (version.by) }
            }
            td.usual[version.running == 0] data-name="Instances" { (version.running) }
            td.changes { (version.changes(guid)) }
            td { @if may_revert { (updates::revert(guid, update.version, number).button()) } }
        }
    };
    Row::new(id, markup)
}

#[cfg(test)]
mod tests {
    use capstan_types::{
        cluster::{ExplainedRecord, FailedVersion},
        receptor::ActualLrpState,
    };
    use serde_json::json;

    use super::*;
    use crate::pages::{
        process::{
            CrashingInstance, page,
            tests::{process, record},
        },
        requests::samples::{ODD, at, compare},
        updates::tests::{reverted, update},
    };

    /// A version with this root file system and these variables.
    fn version(number: u32, rootfs: &str, env: &[(&str, &str)]) -> LrpVersion {
        let env: Vec<_> = env.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
        let manifest = json!({
            "process_guid": "web", "domain": "shop", "rootfs": rootfs, "instances": 6, "env": env,
            "action": { "run": { "path": "/web", "user": "web" } },
        });
        LrpVersion {
            extras: Default::default(),
            version: number,
            created_at: at(60 * u64::from(number)),
            by: if number > 6 { "ann".to_owned() } else { String::new() },
            complete: number < 8,
            running: 0,
            manifest: serde_json::from_str(&manifest.to_string()).unwrap(),
        }
    }

    /// `web` with four versions and six instances. Until the update is complete, the last one is a canary.
    fn updated(update: LrpUpdate) -> Process {
        let image = |tag: &str| format!("docker:///shop/web#{tag}");
        let many = [("A", "1"), ("B", "2"), ("C", "3"), ("D", "4"), ("E", "5"), ("F", "6")];
        let mut versions = vec![
            version(8, &image("1.8.2"), &many[..1]),
            version(7, &image("1.8.1"), &many[..1]),
            version(6, &image("1.8.1"), &many[..1]),
            version(5, &image("1.8.1"), &many),
        ];
        let others = if update.stage == UpdateStage::Complete { update.version } else { 7 };
        let records = (0..6).map(|index| ExplainedRecord {
            version: if index == 5 { update.version } else { others },
            ..record(index, ActualLrpState::Running)
        });
        let mut shown = process("web", records.collect());
        for version in &mut versions {
            let records = shown.explanation.records.iter();
            version.running = records.filter(|record| record.version == version.version).count() as u32;
        }
        shown.explanation.update = Some(update.clone());
        shown.versions = Version::compared(&LrpVersions { process_guid: "web".to_owned(), update, versions });
        shown.can_restart = true;
        shown
    }

    #[test]
    fn a_canary_waits_for_a_promotion() {
        let waits = LrpUpdate { promoted_at: Some(at(2_400)), ..update(UpdateStage::Waiting) };
        compare(&page(&updated(waits)), "process-promotion.html");
    }

    #[test]
    fn a_failed_version_has_a_reason_and_the_good_one_is_in_use() {
        let mut shown = updated(reverted("web/5 crashed three times with version 8 (exit status 1)"));
        shown.failed_lines = "no config".to_owned();
        compare(&page(&shown), "process-reverted.html");
        shown.crashing = vec![CrashingInstance { index: 5, last_lines: shown.failed_lines.clone() }];
        assert_eq!(page(&shown).content().0.matches("no config").count(), 1);
    }

    #[test]
    fn a_halted_update_shows_its_progress_to_readers_without_the_role() {
        let failed = FailedVersion {
            version: 8,
            label: None,
            reason: "no cell has room".to_owned(),
            cause: None,
            at: at(600),
        };
        let mut shown = updated(LrpUpdate { failed: Some(failed), ..update(UpdateStage::Halted) });
        shown.refused = Some("it takes one of operator, lrps:write".to_owned());
        compare(&page(&shown), "process-halted.html");
    }

    #[test]
    fn a_process_restarts_only_while_no_update_runs() {
        let has_restart = |shown: &Process| page(shown).content().0.contains(">Restart</button>");
        let mut complete = updated(LrpUpdate { updated: 6, ..update(UpdateStage::Complete) });
        assert!(has_restart(&complete));
        assert!(!has_restart(&updated(update(UpdateStage::Rolling))));
        complete.explanation.update = None;
        complete.versions = vec![];
        assert!(has_restart(&complete), "it has no versions yet");
        complete.can_restart = false;
        assert!(!has_restart(&complete), "the cluster is too old");
        assert!(!has_restart(&Process { can_restart: true, ..process("web", vec![]) }), "nothing runs");
    }

    #[test]
    fn an_index_without_room_beside_its_old_copy_still_runs() {
        let mut shown = updated(update(UpdateStage::Rolling));
        let old = shown.explanation.records[4].clone();
        let new = &mut shown.explanation.records[4];
        new.version = 8;
        new.state = ActualLrpState::Unclaimed;
        new.placement_error = "insufficient resources: memory".to_owned();
        shown.explanation.records.insert(5, ExplainedRecord { evacuating: true, ..old });
        let html = page(&shown).content().0;
        let headline = "<b>web/4</b> finds no node beside its old copy: insufficient resources: memory.";
        assert!(html.contains(headline) && !html.contains("drained"), "{html}");
    }

    #[test]
    fn each_version_is_compared_with_the_one_before() {
        let found = updated(update(UpdateStage::Rolling)).versions;
        let differences = |version: &Version| {
            let lines = version.differences.iter().map(|found| format!("{} {found}", found.member));
            (version.before, lines.collect::<Vec<_>>(), version.more)
        };
        let image = "rootfs docker:///shop/web#1.8.1 → docker:///shop/web#1.8.2".to_owned();
        assert_eq!(differences(&found[0]), (Some(7), vec![image], 0));
        assert_eq!(differences(&found[1]), (Some(6), vec![], 0));
        let (before, lines, more) = differences(&found[2]);
        assert_eq!((before, lines.len(), more), (Some(5), DIFFERENCES_MAX, 1), "{lines:?}");
        assert_eq!(differences(&found[3]), (None, vec![], 0));
    }

    #[test]
    fn texts_of_versions_stay_text() {
        let mut versions = vec![
            LrpVersion { by: ODD.to_owned(), ..version(8, ODD, &[(ODD, ODD)]) },
            version(7, "preloaded:host", &[("A", "1")]),
        ];
        versions[0].manifest.own.label = Some(ODD.to_owned());
        let mut shown = updated(LrpUpdate { label: Some(ODD.to_owned()), ..reverted(ODD) });
        let update = shown.explanation.update.clone().unwrap();
        shown.versions = Version::compared(&LrpVersions { process_guid: ODD.to_owned(), update, versions });
        compare(&page(&shown), "process-versions-odd.html");
    }
}
