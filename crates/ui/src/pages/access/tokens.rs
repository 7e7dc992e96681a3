//! The tokens of the cluster, and the form of a new one.

use capstan_types::{
    cluster::{TokenCreate, TokenEntry, TokenList},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use crate::{
    page::{Block, Row},
    pages::text::{address, encoded},
    parts::{Action, StatusStyle, at, badge, command, empty, failure, problem, until},
};

/// The roles with a fixed meaning, beside the admin roles.
const ROLES: [(&str, &str); 9] = [
    ("operator", "everything, except tokens, nodes, rules and specs"),
    ("reader", "see everything, and read metrics"),
    ("metrics", "read metrics"),
    ("endpoints", "read the lists of healthy endpoints, for proxies"),
    ("variables:write", "set and delete variables"),
    ("lrps:write", "change processes and tasks"),
    ("lrps:exec", "run commands in instances"),
    ("cluster:write", "drain nodes, and change settings"),
    ("specs:write", "push specs, which say who may start requests"),
];
/// The usual lifetime of a new token.
const DAYS: &str = "30";
const DAY_SECS: u64 = 24 * 60 * 60;
/// The longest lifetime that the form accepts, in days.
const DAYS_MAX: u64 = 36_500;

/// One page of the list of API tokens, ordered by id, and the form for a new one.
#[derive(Debug, Clone, Default)]
pub struct Tokens {
    pub list: TokenList,
    /// Whether other tokens come before this part.
    pub is_later: bool,
    pub new: NewToken,
}

/// The fields of the form, as the reader filled them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewToken {
    /// The user of the token; empty as long as the form was not sent.
    pub name: String,
    pub roles: Vec<String>,
    /// Empty for a token that never expires.
    pub days: String,
}

/// Renders the form for a new token, one page of the tokens, and the links to other pages.
pub(super) fn blocks(shown: &Tokens, admin_roles: &[String], now: UtcTime) -> Vec<Block> {
    let tokens = &shown.list.tokens;
    let list = if tokens.is_empty() {
        let create = "capstan token create --name NAME --role ROLE";
        Block::new("tokens", empty("Tokens identify callers. There is none yet.", Some(create)))
    } else {
        Block::list("tokens", tokens.iter().map(|token| row(token, now)).collect(), |rows| {
            html! {
                table.sheet.tokens {
                    thead {
                        tr {
                            th { "User" } th { "Roles" } th { "Expires" }
                            th { "Created" } th { "Token" } th {}
                        }
                    }
                    tbody id="tokens-rows" { (rows) }
                }
            }
        })
    };
    let footer = html! {
        div.actions {
            @if shown.is_later { a.go href="/ui/access?view=tokens" { "First" } }
            @if let Some(next) = &shown.list.next {
                a.go href=(address("/ui/access", &[("view", "tokens"), ("after", next)])) { "Next" }
            }
            @if !tokens.is_empty() { (command("capstan token ls")) }
        }
    };
    vec![Block::new("new", new(&shown.new, admin_roles)), list, Block::new("others", footer)]
}

/// Renders a token or a session, with the button that revokes it.
fn row(token: &TokenEntry, now: UtcTime) -> Row {
    let TokenEntry { id, name, roles, created_at, created_by, expires_at, session_of } = token;
    let kind = if session_of.is_some() { "session" } else { "token" };
    let effect_on_sessions = if session_of.is_some() { "" } else { ", and its sessions end" };
    let revoke = Action {
        method: "DELETE",
        ..Action::post(
            "Revoke",
            format!("/cluster/v1/auth/tokens/{}", encoded(id)),
            format!("Revoke the {kind} {id} of {name}? Calls with it fail from then on{effect_on_sessions}."),
        )
    };
    let row_id = format!("t-{id}");
    let markup = html! {
        tr id=(row_id) {
            td {
                b { (name) }
                @if let Some(parent) = session_of {
                    " " (badge(StatusStyle::Idle, "session")) small.dim { " of " (parent) }
                }
            }
            td data-name="Roles" { (roles.join(", ")) }
            td data-name="Expires" {
                @if let Some(end) = expires_at { "in " (until(*end, now)) } @else { "never" }
            }
            td data-name="Created" { (at(*created_at)) @if !created_by.is_empty() { " by " (created_by) } }
            td data-name="Token" { code { (id) } }
            td { (revoke.button()) }
        }
    };
    Row::new(row_id, markup)
}

/// Renders the form for a new token. Once the form was submitted, also renders the confirmation with the button that
/// creates the token.
fn new(new: &NewToken, admin_roles: &[String]) -> Markup {
    let is_sent = !new.name.is_empty();
    html! {
        @if is_sent {
            @match question(new) {
                Ok(question) => (question),
                Err(message) => (failure(message)),
            }
        }
        details.new open[is_sent] {
            summary { "New token" }
            (form(new, admin_roles))
        }
    }
}

/// Validates the form, and renders the confirmation with the button that creates the token. The error is a message for
/// the reader.
fn question(new: &NewToken) -> Result<Markup, &'static str> {
    let NewToken { name, roles, days } = new;
    if roles.is_empty() {
        return Err("A token needs at least one role.");
    }
    let days = match &**days {
        "" => None,
        days => match days.parse() {
            Ok(days @ 1..=DAYS_MAX) => Some(days),
            _ => return Err("Give the lifetime in whole days, or nothing for a token that never expires."),
        },
    };

    let create = TokenCreate {
        name: name.clone(),
        roles: roles.clone(),
        expires_in_seconds: days.map(|days| days * DAY_SECS),
    };
    let action = Action {
        body: serde_json::to_value(create).ok(),
        // The page already shows the question.
        ask: None,
        is_main: true,
        then: Some("/ui/access?view=tokens".to_owned()),
        // The browser shows this field of the response.
        shows: Some("token"),
        ..Action::post("Create", "/cluster/v1/auth/tokens".to_owned(), String::new())
    };
    let headline = html! {
        "Create a token for " b { (name) } " with " b { (roles.join(", ")) } "? "
        @match days {
            None => "It never expires. ",
            Some(1) => "It expires after a day. ",
            Some(days) => { "It expires after " (days) " days. " }
        }
        "It is shown once: copy it then."
    };
    let actions = html! { (action.button()) a.go href="/ui/access?view=tokens" { "Cancel" } };
    Ok(problem(StatusStyle::Asks, "new token", headline, None, actions))
}

/// Renders the form for a new token with the values that the reader has entered. Known roles are checkboxes, and all
/// others go into a text field.
fn form(new: &NewToken, admin_roles: &[String]) -> Markup {
    let admins = admin_roles.iter().map(|role| (&**role, "everything"));
    let known: Vec<(&str, &str)> = admins.chain(ROLES).collect();
    let is_known = |role: &&String| known.iter().any(|(name, _)| name == role);
    let other_roles: Vec<&str> =
        new.roles.iter().filter(|role| !is_known(role)).map(|role| &**role).collect();
    let is_sent = !new.name.is_empty();
    let days: &str = if is_sent { &new.days } else { DAYS };
    html! {
        form.start action="/ui/access" {
            input type="hidden" name="view" value="tokens";
            div.field {
                label for="new-name" { b { "User" } }
                input type="text" id="new-name" name="name" value=(new.name) required autocomplete="off";
                small.dim { "Requests and the audit log show this name." }
            }
            fieldset {
                legend { b { "Roles" } }
                @for (index, (role, effect)) in known.iter().enumerate() {
                    label {
                        input type="checkbox" id={ "new-role-" (index) } name="role" value=(role)
                            checked[new.roles.iter().any(|given| given == role)];
                        " " b { (role) } " " span.dim { (effect) }
                    }
                }
            }
            div.field {
                label for="new-roles" { b { "Other roles" } }
                input type="text" id="new-roles" name="role" value=(other_roles.join(", ")) autocomplete="off";
                small.dim { "Roles that specs name, with commas between them." }
            }
            div.field {
                label for="new-days" { b { "Days until it expires" } }
                input type="number" id="new-days" name="days" value=(days) min="1" max=(DAYS_MAX);
                small.dim { "Without a number, it never expires." }
            }
            div.actions { button { "Continue" } }
        }
    }
}
