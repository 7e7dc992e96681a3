use capstan_types::receptor::{OutputLine, OutputStream};

use super::*;
use crate::pages::requests::samples::{ODD, at, compare};

fn task(guid: &str, state: TaskState, failure: Option<&str>) -> ListedTask {
    ListedTask {
        guid: guid.to_owned(),
        domain: "shop".to_owned(),
        state,
        node: (state != TaskState::Pending).then_some(2),
        node_name: Some("db-7".to_owned()),
        created_at: at(600),
        failure: failure.map(str::to_owned),
    }
}

#[test]
fn the_list_has_states_cells_and_reasons_and_leads_to_the_next_page() {
    let list = vec![
        ListedTask { domain: ODD.to_owned(), ..task(ODD, TaskState::Completed, Some(ODD)) },
        task("backup", TaskState::Running, None),
        task("migrate", TaskState::Completed, Some("exit 1")),
        task("report", TaskState::Pending, None),
        task("sweep", TaskState::Resolving, None),
    ];
    let filter = Filter { domain: Some("shop".to_owned()), ..Filter::default() };
    compare(&page(&Tasks { filter, list, has_more: true, now: at(660) }), "tasks.html");
}

#[test]
fn an_empty_list_says_what_belongs_there() {
    let shown = Tasks { filter: Filter::default(), list: vec![], has_more: false, now: at(660) };
    compare(&page(&shown), "tasks-none.html");
}

#[test]
fn a_task_shows_its_failure_and_its_output() {
    let line = |stream, text: &str| OutputLine {
        at: at(601),
        stream,
        source: "LOG".to_owned(),
        text: text.to_owned(),
        version: None,
        event: None,
    };
    let failed = TaskDetail {
        guid: "migrate".to_owned(),
        task: Some(task("migrate", TaskState::Completed, Some("exit 1"))),
        ended_at: Some(at(602)),
        output: Ok(vec![line(OutputStream::Stdout, "migrating"), line(OutputStream::Stderr, ODD)]),
    };
    compare(&task_page(&failed), "task-failed.html");
    let unreachable = TaskDetail { output: Err("node 2 is unreachable".to_owned()), ..failed.clone() };
    let html = task_page(&unreachable).content().0;
    assert!(html.contains("node 2 is unreachable") && !html.contains("wrote nothing"), "{html}");
    let html = task_page(&TaskDetail { task: None, ended_at: None, ..failed }).content().0;
    assert!(html.contains("has removed the task") && html.contains("migrating"), "{html}");
}
