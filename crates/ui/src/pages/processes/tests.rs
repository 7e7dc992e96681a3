use capstan_types::cluster::UpdateStage;

use super::*;
use crate::pages::{
    requests::samples::{ODD, compare},
    updates::tests::{reverted, update},
};

fn lrp(guid: &str, domain: &str, running: u32) -> LrpSummary {
    LrpSummary {
        process_guid: guid.to_owned(),
        domain: domain.to_owned(),
        wanted: 3,
        running,
        crashed: 0,
        unplaced: 0,
        problem_index: None,
        problem: String::new(),
    }
}

fn shown(list: Vec<LrpSummary>) -> Processes {
    Processes {
        filter: Filter::default(),
        running: list.iter().map(|lrp| u64::from(lrp.running)).sum(),
        wanted: list.iter().map(|lrp| u64::from(lrp.wanted)).sum(),
        problems: vec![],
        has_more_problems: false,
        list,
        updates: BTreeMap::new(),
        details: BTreeMap::new(),
        next: None,
        tasks: 0,
    }
}

#[test]
fn processes_are_listed_by_domain_and_those_with_problems_come_first() {
    let unplaced = LrpSummary {
        unplaced: 1,
        crashed: 1,
        problem: "web/1: insufficient resources: memory".to_owned(),
        ..lrp("web", "shop", 1)
    };
    let crashes = LrpSummary { crashed: 1, problem: "exit 137".to_owned(), ..lrp("cart", "shop", 2) };
    let off = LrpSummary { wanted: 0, ..lrp("old", "shop", 0) };
    let list = vec![lrp("api", "infra", 3), crashes.clone(), lrp("dns", "infra", 2), off, unplaced.clone()];
    let next = Some("web".to_owned());
    let all = Processes {
        problems: vec![crashes, unplaced],
        has_more_problems: true,
        next,
        tasks: 4,
        ..shown(list)
    };
    compare(&page(&all), "processes.html");
}

#[test]
fn an_update_has_a_word_until_it_is_complete() {
    let updates = [
        ("api", update(UpdateStage::Rolling)),
        ("cart", update(UpdateStage::Waiting)),
        ("dns", reverted("dns/0 crashed")),
        ("web", update(UpdateStage::Complete)),
    ];
    let list = updates.iter().map(|(guid, _)| lrp(guid, "shop", 3)).collect();
    let updates = updates.map(|(guid, update)| (guid.to_owned(), update)).into();
    compare(&page(&Processes { updates, ..shown(list) }), "processes-updates.html");
}

#[test]
fn a_row_has_the_project_the_version_and_the_url() {
    let details = Details {
        project: Some("shop".to_owned()),
        service: None,
        version: Some(7),
        image: Image::from_rootfs("docker:///nginx#1.27").and_then(Result::ok),
        urls: ["https://shop.example.com", "https://www.example.com"].map(String::from).into(),
    };
    let list = vec![lrp("shop-web", "shop", 3), lrp("dns", "infra", 3)];
    let details = [("shop-web".to_owned(), details)].into();
    compare(&page(&Processes { details, ..shown(list) }), "processes-details.html");
}

#[test]
fn an_empty_list_says_what_belongs_there() {
    compare(&page(&shown(vec![])), "processes-none.html");
    let texts = [
        (Filter { after: Some("web".to_owned()), ..Filter::default() }, "no more processes"),
        (Filter { only_problems: true, ..Filter::default() }, "No process has a problem"),
        (Filter { domain: Some("shop".to_owned()), ..Filter::default() }, "no process in this domain"),
    ];
    for (filter, text) in texts {
        let html = page(&Processes { filter, ..shown(vec![]) }).content().into_string();
        assert!(html.contains(text), "{text} in {html}");
    }
}

#[test]
fn names_and_reasons_stay_text() {
    let odd = LrpSummary { problem: ODD.to_owned(), ..lrp(ODD, ODD, 1) };
    let filter = Filter { domain: Some(ODD.to_owned()), only_problems: true, after: None };
    compare(&page(&Processes { filter, ..shown(vec![odd]) }), "processes-odd.html");
}

#[test]
fn an_address_keeps_its_filters() {
    assert_eq!(Filter::default().address(), "/ui/processes");
    let filter =
        Filter { domain: Some("a b".to_owned()), only_problems: true, after: Some("web".to_owned()) };
    assert_eq!(filter.address(), "/ui/processes?domain=a%20b&problem=true&after=web");
}
