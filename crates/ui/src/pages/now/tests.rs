use capstan_types::{cluster::UpdateStage, spin_cycle::State};

use super::*;
use crate::pages::{
    requests::samples::{ODD, at, compare, listed, odd},
    updates::tests::{reverted, update},
};

/// A cluster where nothing runs, and nothing needs a person.
fn quiet() -> Now {
    Now {
        approvals: Counted::of(vec![], false),
        approvals_next: None,
        updates: Counted::of(vec![], false),
        failed: Counted::of(vec![], false),
        since: "24h".to_owned(),
        lrps: Counted::of(vec![], false),
        findings: vec![],
        running: Counted::of(vec![], false),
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
    Approval { awaited, args: text.to_owned(), refused: refused.map(str::to_owned) }
}

fn lrp(guid: &str, unplaced: u32) -> LrpSummary {
    LrpSummary {
        process_guid: guid.to_owned(),
        domain: "shop".to_owned(),
        wanted: 3,
        running: 1,
        crashed: 2 - unplaced,
        unplaced,
        problem: format!("{guid}: insufficient resources: memory"),
    }
}

fn finding(code: Problem, next: &str) -> Finding {
    Finding { code, problem: format!("a problem of {ODD}"), evidence: ODD.to_owned(), next: next.to_owned() }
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
        approvals: Counted::of(
            vec![approval(1, "release-it", None), approval(2, ODD, Some("needs the role deploy"))],
            false,
        ),
        failed: Counted::of(vec![listed(1, State::Fail), odd(2)], false),
        lrps: Counted::of(vec![lrp("web", 2), lrp(ODD, 0)], false),
        findings: vec![
            finding(
                Problem::SilentNode,
                "start node 3; if its disk is lost: capstan node invite --replaces 3",
            ),
            finding(Problem::NoLeader, "capstan cluster doctor"),
        ],
        running: Counted::of(vec![listed(4, State::Running), listed(3, State::Pending)], false),
        day: Day { from: at(0), hours, has_more: false },
        ..quiet()
    };
    let page = page(&shown);
    assert_eq!(page.title, "(8) Now");
    compare(&page, "now.html");
}

#[test]
fn updates_that_wait_or_have_failed_need_a_person() {
    let listed = |guid: &str, update: LrpUpdate, refused: Option<&str>| ListedUpdate {
        process_guid: guid.to_owned(),
        domain: guid.to_owned(),
        update,
        refused: refused.map(str::to_owned),
    };
    let waits = LrpUpdate { promoted_at: Some(at(2_400)), ..update(UpdateStage::Waiting) };
    let updates = vec![
        listed("web", waits, None),
        listed("api", update(UpdateStage::Halted), Some("it takes one of operator, lrps:write")),
        listed(ODD, reverted(ODD), None),
    ];
    let page = page(&Now { updates: Counted::of(updates, false), ..quiet() });
    assert_eq!(page.title, "(3) Now");
    compare(&page, "now-updates.html");
}

#[test]
fn a_long_list_is_cut_and_counted() {
    let many = |count: usize| (0..count).map(|job| approval(job, "release-it", None)).collect::<Vec<_>>();
    let shown = Now {
        approvals: Counted::of(many(62), false),
        approvals_next: Some("9-dc05ckj8di16o61bq710-j049".to_owned()),
        failed: Counted::of((0..90).map(|number| listed(number, State::Fail)).collect(), true),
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
