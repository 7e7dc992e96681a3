//! Triggers: when each starts its request, how its last one ended, and buttons to pause and run it.

use capstan_types::{cluster::TriggerEntry, spin_cycle::UtcTime};
use maud::{Markup, html};

use super::{
    amounts::count,
    named::{ListLayout, NameMatches},
    request::steps::state_word,
    text::{encoded, shortened},
};
use crate::{
    page::Page,
    parts::{Action, StatusStyle, at, empty, icon, until},
};

/// The longest reason of a missed start, in characters.
const REASON_CHARS_MAX: usize = 300;

/// A row in the list of triggers.
#[derive(Debug, Clone)]
pub struct ListedTrigger {
    pub entry: TriggerEntry,
    /// Why the reader cannot start its request; `None` if the reader can.
    pub refused: Option<String>,
}

/// Renders the table of triggers: for each, its condition, its next and last run, and its buttons.
pub fn page(shown: &NameMatches<ListedTrigger>, now: UtcTime) -> Page {
    let none =
        "Triggers start requests on a schedule, on a webhook or after an end. The specs declare none yet.";
    let listing = ListLayout {
        title: "Triggers",
        id: "triggers",
        columns: html! { th { "Trigger" } th { "When" } th { "Next" } th { "Last" } th {} },
        none: empty(none, None),
        same: "capstan trigger ls",
    };
    listing.page(shown, |listed| {
        let entry = &listed.entry;
        let name = format!("{}/{}", entry.request, entry.name);
        let cells = html! {
            td { b { (name) } }
            td { code { (entry.when) } }
            td { (next_run(entry, now)) }
            td { (last_run(entry)) (deliveries(entry)) }
            td { div.actions { (buttons(listed, &name)) } }
        };
        (name, cells)
    })
}

fn next_run(entry: &TriggerEntry, now: UtcTime) -> Markup {
    html! {
        @if let Some(pause) = &entry.paused {
            (icon(StatusStyle::Again, "paused")) " paused" @if !pause.by.is_empty() { " by " (pause.by) }
            " at " (at(pause.since))
        } @else if let Some(due) = entry.next.first() {
            (due.local) " " small.dim { "in " (until(due.at, now)) }
        }
    }
}

/// Renders the last request of a trigger. If a start was missed since then, a warning comes first.
fn last_run(entry: &TriggerEntry) -> Markup {
    html! {
        @if let Some(missed) = entry.open_miss() {
            p.bad {
                (icon(StatusStyle::Bad, "missed")) " missed " (count(missed.count.into(), "start"))
                " at " (at(missed.at)) ": " (shortened(&missed.reason, REASON_CHARS_MAX))
            }
        }
        @if let Some(last) = &entry.last {
            @let word = state_word(&last.state);
            (icon(StatusStyle::of_state(&last.state), word)) " " a href={ "/ui/requests/" (last.id) } { (word) }
            " " (at(last.created_at))
        } @else {
            span.dim { "never ran" }
        }
    }
}

/// The last calls of a webhook. The summary has the newest one.
fn deliveries(entry: &TriggerEntry) -> Markup {
    html! {
        @if let Some(newest) = entry.deliveries.first() {
            details {
                summary.bad[newest.status >= 400] { "last delivery: " (newest.status) " at " (at(newest.at)) }
                @for delivery in &entry.deliveries {
                    p.bad[delivery.status >= 400] {
                        (at(delivery.at)) " " b { (delivery.status) } " "
                        @if let Some(id) = &delivery.request_id {
                            a href={ "/ui/requests/" (id) } { "started a request" }
                        }
                        (delivery.reason.as_deref().unwrap_or_default())
                    }
                }
            }
        }
    }
}

/// Renders the buttons that pause or resume a trigger, and that run it now. `name` is `REQUEST/TRIGGER`.
fn buttons(ListedTrigger { entry, refused }: &ListedTrigger, name: &str) -> Markup {
    let action = |label: &str, verb: &str, ask: String| {
        let path =
            format!("/cluster/v1/triggers/{}/{}/{verb}", encoded(&entry.request), encoded(&entry.name));
        Action { refused: refused.clone(), ..Action::post(label, path, ask) }
    };
    let pause_or_resume = match entry.paused {
        None => {
            action("Pause", "pause", format!("Pause {name}? Starts during the pause do not happen later."))
        }
        Some(_) => action("Resume", "resume", format!("Resume {name}? It starts requests again.")),
    };
    let run = action("Run now", "run", format!("Start {} now, with the args of {name}?", entry.request));
    let run = Action { then: Some("/ui/requests/{id}".to_owned()), ..run };
    html! { (pause_or_resume.button()) (run.button()) }
}

#[cfg(test)]
mod tests {
    use capstan_types::cluster::HookDelivery;
    use serde_json::{Value, json};

    use super::*;
    use crate::pages::requests::samples::{ODD, at, compare};

    fn trigger(name: &str, paused: &Value, missed_at: u64, refused: Option<&str>) -> ListedTrigger {
        let entry = json!({
            "request": "backup", "name": name, "kind": "cron", "when": "30 2 * * * UTC", "paused": paused,
            "next": [{ "at": at(1_800), "local": "Sat 21 Nov 02:30 UTC" }],
            "last": { "id": "dc05ckj8di16o61bq710", "state": "COMPLETE", "created_at": at(5) },
            "missed": { "at": at(missed_at), "count": 2, "reason": ODD },
        });
        ListedTrigger { entry: serde_json::from_value(entry).unwrap(), refused: refused.map(str::to_owned) }
    }

    #[test]
    fn a_missed_start_shows_until_the_next_request() {
        let pause = json!({ "by": ODD, "since": at(7) });
        let mut first =
            vec![trigger("nightly", &Value::Null, 0, None), trigger(ODD, &pause, 6, Some("needs a role"))];
        first[1].entry.deliveries = vec![
            HookDelivery::new(at(9), 400, Err(ODD.to_owned())),
            HookDelivery::new(at(5), 201, Ok("dc05ckj8di16o61bq710".to_owned())),
        ];
        let page = page(&NameMatches { name: String::new(), first, more: 3 }, at(60));
        let markup = page.content().into_string();
        assert_eq!(markup.matches("missed 2 starts").count(), 1, "{markup}");
        assert_eq!(markup.matches(" disabled").count(), 2, "{markup}");
        compare(&page, "triggers.html");
    }
}
