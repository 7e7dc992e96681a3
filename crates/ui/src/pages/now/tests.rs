use capstan_types::{
    attention::Attention,
    cluster::{OpenUpdate, UpdateStage},
    doctor::NextStep,
    spin_cycle::State,
};

use super::*;
use crate::pages::{
    crash::FailedDeploy,
    requests::samples::{ODD, at, compare, listed, odd},
    updates::tests::{reverted, update},
};

/// A cluster where nothing runs, and nothing needs a person.
fn quiet() -> Now {
    Now {
        denied_retries: Vec::new(),
        may_start: true,
        approvals: CountedList::of(vec![], false),
        approvals_next: None,
        updates: CountedList::of(vec![], false),
        failed: CountedList::of(vec![], false),
        since: "24h".to_owned(),
        lrps: CountedList::of(vec![], false),
        triggers: CountedList::of(vec![], false),
        findings: vec![],
        running: CountedList::of(vec![], false),
        day: Day { from: at(0), hours: vec![Hour::default(); 24], has_more: false },
        now: at(1_020),
    }
}

fn approval(job: usize, text: &str, refused: Option<&str>) -> Approval {
    let awaited = PendingApproval {
        request_id: "dc05ckj8di16o61bq710".to_owned(),
        request_type: text.to_owned(),
        user: text.to_owned(),
        job_id: format!("j{job:03}"),
        name: text.to_owned(),
        try_no: 1,
        message: text.to_owned(),
        since: at(900),
        deadline: Some(at(3_600)),
    };
    Approval { awaited, args: text.to_owned(), refused: refused.map(str::to_owned), passed_by: None }
}

fn lrp(guid: &str, unplaced: u32) -> ListedLrp {
    let summary = LrpSummary {
        process_guid: guid.to_owned(),
        domain: "shop".to_owned(),
        wanted: 3,
        running: 1,
        crashed: 2 - unplaced,
        unplaced,
        problem: format!("{guid}: insufficient resources: memory"),
        problem_index: None,
    };
    ListedLrp { summary, service: None, version: 8, epoch: guid.len() as u128 }
}

fn listed_update(guid: &str, update: LrpUpdate, refused: Option<&str>) -> ListedUpdate {
    ListedUpdate {
        process_guid: guid.to_owned(),
        domain: guid.to_owned(),
        service: None,
        update,
        lrp: None,
        last_lines: String::new(),
        refused: refused.map(str::to_owned),
    }
}

/// A request that has failed to deploy a version of `web`.
fn deploy(number: u8, version: u32) -> ListedRequest {
    let heading = format!("the end of `capstan lrp logs web --index 5 --version {version}`:");
    let mut request = listed(number, State::Fail);
    request.failure.as_mut().unwrap().deploy =
        FailedDeploy::find([&*heading, "  no config", "  Exit status 3"]);
    request
}

/// The keys of each card that can be dismissed.
fn keys(shown: &Now) -> Vec<String> {
    let html = page(shown).content().0;
    html.split("data-card=\"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned()).collect()
}

fn finding(code: Problem, next: NextStep) -> Finding {
    Finding::new(code, format!("a problem of {ODD}"), ODD, next)
}

#[test]
fn a_quiet_cluster_needs_no_person() {
    let page = page(&quiet());
    assert_eq!(page.title, "Now");
    compare(&page, "now-quiet.html");
}

#[test]
fn the_worst_comes_first() {
    let mut hours = vec![Hour { ended: 20, failed: 0, stopped: 0 }; 24];
    hours[3] = Hour { ended: 100, failed: 1, stopped: 2 };
    hours[23] = Hour { ended: 4, failed: 4, stopped: 0 };
    let shown = Now {
        approvals: CountedList::of(
            vec![approval(1, "release-it", None), approval(2, ODD, Some("needs the role deploy"))],
            false,
        ),
        failed: CountedList::of(vec![listed(1, State::Fail), odd(2)], false),
        lrps: CountedList::of(vec![lrp("web", 2), lrp(ODD, 0)], false),
        findings: vec![
            finding(
                Problem::SilentNode,
                NextStep::run("capstan node invite --replaces 3").after("start node 3; if its disk is lost"),
            ),
            finding(Problem::NoLeader, NextStep::run("capstan cluster doctor")),
        ],
        running: CountedList::of(vec![listed(4, State::Running), listed(3, State::Pending)], false),
        day: Day { from: at(0), hours, has_more: false },
        ..quiet()
    };
    let page = page(&shown);
    assert_eq!(page.title, "(8) Now");
    compare(&page, "now.html");
}

#[test]
fn updates_that_wait_or_have_failed_need_a_person() {
    let waits = LrpUpdate { promoted_at: Some(at(2_400)), ..update(UpdateStage::Waiting) };
    let updates = vec![
        listed_update("web", waits, None),
        listed_update("api", update(UpdateStage::Halted), Some("it takes one of operator, lrps:write")),
        listed_update(ODD, reverted(ODD), None),
    ];
    let page = page(&Now { updates: CountedList::of(updates, false), ..quiet() });
    assert_eq!(page.title, "(3) Now");
    compare(&page, "now-updates.html");
}

#[test]
fn a_failed_deploy_makes_one_card() {
    let reverted = reverted("web/5 crashed three times with version 8");
    let shown = |stage: Option<UpdateStage>, requests: Vec<ListedRequest>| {
        let update = stage.map(|stage| OpenUpdate {
            process_guid: "web".to_owned(),
            update: LrpUpdate { stage, ..reverted.clone() },
        });
        let mut crashing = lrp("web", 0);
        crashing.summary.problem = "index 5 waits for its restart".to_owned();
        crashing.summary.problem_index = Some(5);
        let found = Attention::of(vec![], Vec::from_iter(update), vec![crashing.summary], vec![]);
        let listed_lrp = |summary| ListedLrp { summary, ..lrp("web", 0) };
        let updates = found.updates.into_iter().map(|(open, summary)| ListedUpdate {
            lrp: summary.map(listed_lrp),
            ..listed_update("web", open.update, None)
        });
        page(&Now {
            updates: CountedList::of(updates.collect(), false),
            failed: CountedList::of(requests, false),
            lrps: CountedList::of(found.processes.into_iter().map(listed_lrp).collect(), false),
            ..quiet()
        })
    };
    let halted = shown(Some(UpdateStage::Halted), vec![deploy(1, 8), deploy(2, 8)]);
    compare(&halted, "now-failed-deploy.html");
    let cases = [
        (halted, 1, 1, "the update stands for the requests and the crashes"),
        (shown(None, vec![deploy(1, 8)]), 1, 1, "a first version has no failed update"),
        (shown(Some(UpdateStage::Complete), vec![deploy(1, 8)]), 2, 1, "the good version crashes too"),
        (shown(Some(UpdateStage::Halted), vec![deploy(1, 8), deploy(2, 6)]), 2, 2, "another version failed"),
    ];
    for (page, cards, outputs, case) in cases {
        let html = page.content().0;
        assert_eq!(page.title, format!("({cards}) Now"), "{case}");
        let counts = ["data-card", "no config"].map(|part| html.matches(part).count());
        assert_eq!(counts, [cards, outputs], "{case}: {html}");
    }
}

#[test]
fn a_dismissed_failure_keeps_its_key_and_the_next_one_gets_another() {
    let of_update = |failed_at: u64, now: u64| {
        let mut update = reverted("web/5 crashed");
        update.failed.as_mut().unwrap().at = at(failed_at);
        let updates = CountedList::of(vec![listed_update("web", update, None)], false);
        keys(&Now { updates, now: at(now), ..quiet() })
    };
    assert_eq!(of_update(600, 700), of_update(600, 900));
    assert_ne!(of_update(600, 900), of_update(800, 900));
    let of_lrp = |lrp: ListedLrp| keys(&Now { lrps: CountedList::of(vec![lrp], false), ..quiet() });
    for other in
        [lrp("web", 1), ListedLrp { version: 9, ..lrp("web", 0) }, ListedLrp { epoch: 0, ..lrp("web", 0) }]
    {
        assert_ne!(of_lrp(other), of_lrp(lrp("web", 0)));
    }
}

#[test]
fn decisions_and_a_stopped_cluster_cannot_be_dismissed() {
    let shown = Now {
        approvals: CountedList::of(vec![approval(1, "release-it", None)], false),
        updates: CountedList::of(vec![listed_update("web", update(UpdateStage::Waiting), None)], false),
        findings: vec![finding(Problem::NoLeader, NextStep::run("capstan cluster doctor"))],
        ..quiet()
    };
    assert!(keys(&shown).is_empty() && !page(&shown).content().0.contains("data-dismiss"));
}

#[test]
fn a_long_list_is_cut_and_counted() {
    let many = |count: usize| (0..count).map(|job| approval(job, "release-it", None)).collect::<Vec<_>>();
    let shown = Now {
        approvals: CountedList::of(many(62), false),
        approvals_next: Some("9-dc05ckj8di16o61bq710-j049".to_owned()),
        failed: CountedList::of((0..90).map(|number| listed(number, State::Fail)).collect(), true),
        day: Day { has_more: true, ..quiet().day },
        ..quiet()
    };
    let content = page(&shown).content().into_string();
    assert_eq!(content.matches("id=\"a-").count(), SHOWN_MAX);
    assert_eq!(content.matches("id=\"f-").count(), SHOWN_MAX);
    for link in [
        "<a href=\"/ui/?approvals=9-dc05ckj8di16o61bq710-j049\">12 more approvals</a>",
        ">at least 40 more failed requests</a>",
    ] {
        assert!(content.contains(link), "{link} in {content}");
    }
}

#[test]
fn paused_triggers_and_missed_starts_need_a_person() {
    use serde_json::json;
    let cases = [
        ("paused", json!({ "by": "ann", "since": at(7) }), "was paused by ann"),
        ("missed", json!({ "at": at(7), "count": 1, "reason": "no leader" }), "ago: no leader"),
    ];
    for (key, value, expected) in cases {
        let entry =
            json!({ "request": "r", "name": "n", "kind": "cron", "when": "", "next": [], key: value });
        let triggers = CountedList::of(vec![serde_json::from_value(entry).unwrap()], false);
        let page = page(&Now { triggers, ..quiet() });
        assert_eq!(page.title, "(1) Now");
        assert!(page.content().0.contains(expected), "{expected}");
    }
}
