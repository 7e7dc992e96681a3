use capstan_types::cluster::{AuditPage, AuditRecord, CallerStatus, TokenEntry, TokenList};

use super::*;
use crate::pages::requests::samples::{ODD, at, compare};

const TOKEN: &str = "00b84f4e30a1c3d2";

fn lacks_role() -> String {
    "needs the role admin".to_owned()
}

/// The page of a caller with these roles. Only `admin` may administer.
fn access(name: &str, roles: &[&str], required: bool, view: View) -> Access {
    let is_admin = !required || roles.contains(&"admin");
    let right = |operation: &str, is_granted: bool| Right {
        projects: Vec::new(),
        operation: operation.to_owned(),
        refused: (!is_granted).then(lacks_role),
    };
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    let caller = CallerStatus { name: name.to_owned(), roles, token: None };
    Access {
        status: AuthStatus {
            required,
            strict: false,
            admin_roles: vec!["admin".to_owned()],
            confine_monitoring: true,
            caller,
        },
        rights: vec![
            right("requests:start", true),
            right("auth:admin", is_admin),
            right("moon:rise", is_admin),
        ],
        refused: (!is_admin).then(lacks_role),
        view,
        now: at(0),
    }
}

fn tokens(new: NewToken) -> View {
    let token = |id: &str, name: &str, session_of: Option<&str>| TokenEntry {
        id: id.to_owned(),
        name: name.to_owned(),
        roles: vec!["operator".to_owned(), name.to_owned()],
        created_at: at(0),
        created_by: name.to_owned(),
        expires_at: session_of.map(|_| at(3_600)),
        session_of: session_of.map(str::to_owned),
    };
    let tokens = vec![token(TOKEN, ODD, None), token("11b84f4e30a1c3d2", "ann", Some(TOKEN))];
    let list = TokenList { tokens, next: Some("11b84f4e30a1c3d2".to_owned()) };
    View::Tokens(Ok(Tokens { list, is_later: false, new }))
}

fn new(name: &str, roles: &[&str], days: &str) -> NewToken {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    NewToken { name: name.to_owned(), roles, days: days.to_owned() }
}

fn audit(found: Result<Records, String>) -> View {
    View::Audit(Ok(Audit { caller: ODD.to_owned(), operation: "auth:admin".to_owned(), found }))
}

fn records(newer: usize) -> Records {
    let record = |number: u64, what: &str| AuditRecord {
        number,
        index: number,
        at: at(number),
        caller: what.to_owned(),
        token: Some(TOKEN.to_owned()),
        operation: "auth:admin".to_owned(),
        what: what.to_owned(),
        request: what.strip_prefix("paused request ").map(str::to_owned),
    };
    let paused = "paused request dc05ckj8di16o61bq710";
    let records = vec![record(8, "revoked token 11b84f4e30a1c3d2"), record(7, ODD), record(6, paused)];
    Records { page: AuditPage { records, next: Some(6) }, is_first: true, newer }
}

#[test]
fn readers_see_their_rights_in_words() {
    compare(&page(&access("ann", &["admin", ODD], true, View::You)), "access-admin.html");
    compare(&page(&access("bob", &["reader"], true, View::You)), "access-reader.html");
    compare(&page(&access("", &[], false, View::You)), "access-open.html");
}

#[test]
fn a_reader_without_an_admin_role_sees_the_missing_one() {
    for view in [View::Tokens(Err(lacks_role())), View::Audit(Err(lacks_role()))] {
        let shown = page(&access("bob", &["reader"], true, view)).content().into_string();
        assert!(shown.contains("needs the role admin") && !shown.contains("<table"), "{shown}");
    }
}

#[test]
fn users_cannot_lock_themselves_out() {
    let shown = |roles: &[&str]| page(&access("", roles, false, View::You)).content().into_string();
    let without_a_token = shown(&[]);
    assert!(without_a_token.contains("capstan auth require"), "{without_a_token}");
    assert!(!without_a_token.contains("data-method"), "{without_a_token}");
    assert!(shown(&["admin"]).contains("Require tokens</button>"));
}

#[test]
fn tokens_are_listed_with_the_sessions_of_browsers() {
    compare(&page(&access("ann", &["admin"], true, tokens(NewToken::default()))), "access-tokens.html");
    let none = View::Tokens(Ok(Tokens::default()));
    compare(&page(&access("", &[], false, none)), "access-no-tokens.html");
}

#[test]
fn a_new_token_is_created_after_a_question() {
    let shown = |new: NewToken| page(&access("ann", &["admin"], true, tokens(new)));
    compare(&shown(new(ODD, &["reader", ODD], "7")), "access-new-token.html");
    let html = |new: NewToken| shown(new).content().into_string();
    let lasting = html(new("ci", &["deploy"], ""));
    assert!(lasting.contains("It never expires.") && !lasting.contains("expires_in_seconds"), "{lasting}");
    assert!(html(new("ci", &["deploy"], "7")).contains("&quot;expires_in_seconds&quot;:604800"));
    assert!(html(new("ci", &[], "7")).contains("needs at least one role"));
    for days in ["0", "-1", "1.5", "36501", "x"] {
        assert!(html(new("ci", &["deploy"], days)).contains("in whole days"), "{days}");
    }
}

#[test]
fn the_audit_has_a_line_for_each_change() {
    let shown = |found| page(&access("ann", &["admin"], true, audit(found)));
    let page = shown(Ok(records(2)));
    compare(&page, "access-audit.html");
    let link = "paused request <a href=\"/ui/requests/dc05ckj8di16o61bq710\">dc05ckj8di16o61bq710</a>";
    assert!(page.content().into_string().contains(link));
    compare(&shown(Ok(Records::default())), "access-audit-none.html");
    compare(&shown(Err(format!("parameter operation: {ODD:?} is none of read"))), "access-audit-error.html");
}
