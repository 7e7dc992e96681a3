use serde_json::json;

use super::*;
use crate::pages::requests::samples::{ODD, at, compare};

fn entry(name: &str, revision: u64) -> VariableEntry {
    VariableEntry { name: name.to_owned(), revision, size: 1_500 }
}

fn refused() -> Option<String> {
    Some("needs the role operator or admin".to_owned())
}

#[test]
fn a_list_has_names_and_no_values() {
    let variables = vec![entry("feature.dark-mode", 7), entry(ODD, 12)];
    let list = VariableList { variables, next: Some(ODD.to_owned()) };
    compare(&page(&Variables { list, ..Variables::default() }), "variables.html");
}

#[test]
fn an_empty_list_says_what_belongs_there() {
    compare(&page(&Variables::default()), "variables-none.html");
    let prefix = ODD.to_owned();
    let after = "m".to_owned();
    compare(&page(&Variables { prefix, after, ..Variables::default() }), "variables-no-match.html");
}

#[test]
fn a_variable_is_changed_only_at_the_revision_on_the_page() {
    let change = PastEvent {
        id: "7-0".to_owned(),
        event: "variable_set".to_owned(),
        data: json!({ "at": at(0), "name": "greeting", "revision": 7 }),
        by: Some(ODD.to_owned()),
        node_name: None,
    };
    let shown = |entry: Option<VariableEntry>, refused: Option<String>| {
        let changes = entry.iter().map(|_| change.clone()).collect();
        variable_page(&Variable { name: "greeting".to_owned(), entry: Ok(entry), changes, refused })
    };
    let existing = shown(Some(entry("greeting", 7)), None);
    let buttons = existing.content().into_string();
    assert_eq!(buttons.matches("data-seen=\"&quot;7&quot;\"").count(), 2, "{buttons}");
    compare(&existing, "variable.html");
    compare(&shown(Some(entry("greeting", 7)), refused()), "variable-refused.html");
    let missing = shown(None, None);
    assert!(missing.content().into_string().contains("data-seen=\"*\""));
    compare(&missing, "variable-none.html");
}

#[test]
fn a_wrong_name_is_explained() {
    let entry = Err(format!("{ODD:?} is not a variable name"));
    let wrong = Variable { name: ODD.to_owned(), entry, changes: Vec::new(), refused: None };
    compare(&variable_page(&wrong), "variable-error.html");
}
