//! The reader's name and rights, and the rules for callers. Readers with an admin role also see the tokens
//! and the audit log.

mod audit;
#[cfg(test)]
mod tests;
mod tokens;

use capstan_types::{cluster::AuthStatus, spin_cycle::UtcTime};
use maud::{Markup, html};
use serde_json::json;

pub use self::{
    audit::{Audit, Records},
    tokens::{NewToken, Tokens},
};
use crate::{
    page::{Block, Page, Section},
    parts::{Action, StatusStyle, Tab, command, failure, head, icon, tabs},
};

/// The most tokens, and the most records of the audit log, on a page.
pub const ROWS_MAX: usize = 50;

/// The data of the access page.
#[derive(Debug, Clone)]
pub struct Access {
    /// The rules, and the reader.
    pub status: AuthStatus,
    /// All operations that take a permission.
    pub rights: Vec<Right>,
    /// Why the reader cannot change tokens and rules; `None` if the reader can.
    pub refused: Option<String>,
    pub view: View,
    pub now: UtcTime,
}

/// The selected tab of the access page, with its data. The error says which role the reader lacks for it.
#[derive(Debug, Clone)]
pub enum View {
    You,
    Tokens(Result<Tokens, String>),
    Audit(Result<Audit, String>),
}

/// An operation, and whether the reader can do it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Right {
    /// Its name in the API, such as `variables:write`.
    pub operation: String,
    /// The projects in which the reader can do it.
    pub projects: Vec<String>,
    /// Why the reader cannot do it; `None` if the reader can.
    pub refused: Option<String>,
}

pub fn page(shown: &Access) -> Page {
    let refused = |message: &str| vec![Block::new("refused", failure(message))];
    let blocks = match &shown.view {
        View::You => vec![Block::new("rights", rights(shown)), Block::new("rules", rules(shown))],
        View::Tokens(Ok(tokens)) => tokens::blocks(tokens, &shown.status.admin_roles, shown.now),
        View::Audit(Ok(audit)) => audit::blocks(audit),
        View::Tokens(Err(message)) | View::Audit(Err(message)) => refused(message),
    };
    let blocks = [Block::new("top", top(shown))].into_iter().chain(blocks).collect();
    Page { title: "Access".to_owned(), section: Section::More, blocks }
}

/// Renders the title, the name and the roles of the reader, and the tabs.
fn top(shown: &Access) -> Markup {
    let caller = &shown.status.caller;
    let mut facts = vec![html! {
        @if caller.name.is_empty() { "not signed in" } @else { "signed in as " b { (caller.name) } }
    }];
    if !caller.roles.is_empty() {
        facts.push(html! { "roles: " b { (caller.roles.join(", ")) } });
    }
    let tab = |name: &'static str, address: &str, is_open: bool| Tab {
        name,
        address: address.to_owned(),
        key: None,
        is_open,
    };
    let views = [
        tab("You", "/ui/access", matches!(shown.view, View::You)),
        tab("Tokens", "/ui/access?view=tokens", matches!(shown.view, View::Tokens(_))),
        tab("Audit", "/ui/access?view=audit", matches!(shown.view, View::Audit(_))),
    ];
    html! { (head("Access", html! {}, html! {}, &facts)) (tabs(&views)) }
}

/// Lists each operation with whether the reader may do it: everywhere, only in some projects, or not at all.
fn rights(shown: &Access) -> Markup {
    html! {
        @if shown.status.required {
            h2 { "You may" }
            ul.rights {
                @for right in &shown.rights {
                    li {
                        @match &right.refused {
                            None => { (icon(StatusStyle::Good, "yes")) span { (words(&right.operation)) } }
                            Some(_) if !right.projects.is_empty() => {
                                (icon(StatusStyle::Good, "yes"))
                                span { (words(&right.operation)) " " small { "only in " (right.projects.join(", ")) } }
                            }
                            Some(refused) => {
                                (icon(StatusStyle::Idle, "no"))
                                span.dim { (words(&right.operation)) " " small { (refused) } }
                            }
                        }
                    }
                }
            }
        } @else {
            h2 { "You may do everything" }
            p {
                "This cluster requires no tokens. Everybody who reaches a node may do everything that the "
                "spec of a request does not forbid."
            }
        }
        (command("capstan auth show"))
    }
}

/// An operation in words, or its name if it is one of a later version.
fn words(operation: &str) -> &str {
    match operation {
        "requests:read" => "see requests, their jobs and their output",
        "requests:start" => {
            "start and retry requests, and approve their jobs, unless the spec names other roles"
        }
        "requests:stop" => "stop and pause requests, unless the spec names other roles",
        "read" => "see processes, nodes, events, specs and variables",
        "metrics" => "read the metrics of nodes",
        "endpoints" => "read the lists of healthy endpoints",
        "variables:write" => "set and delete variables",
        "lrps:write" => "create, change and delete processes and tasks",
        "cluster:write" => "drain nodes, choose the leader and change settings",
        "ingress:keys" => "read the routes and private keys of all sites",
        "specs:write" => "push and revert specs",
        "auth:admin" => "manage tokens, rules, nodes and backups, and read the audit log",
        other => other,
    }
}

/// Renders the rules for callers, with buttons that toggle `required` and `strict` if the reader may change them.
fn rules(shown: &Access) -> Markup {
    let AuthStatus { required, strict, admin_roles, caller, .. } = &shown.status;
    // A caller without an admin role could not undo these changes.
    let may_change = *required || caller.roles.iter().any(|role| admin_roles.contains(role));
    let toggle_button = |label: &str, rule: &str, value: bool, question: &str| {
        let action = Action::post(label, "/cluster/v1/auth".to_owned(), question.to_owned());
        let body = Some(json!({ rule: value }));
        let refused = shown.refused.clone();
        html! { @if may_change { (Action { method: "PATCH", body, refused, ..action }.button()) } }
    };

    let token_rule = if *required {
        let question = "Stop requiring tokens? Everybody who reaches a node can then change the cluster.";
        html! { "Every API call needs one. " (toggle_button("Stop requiring tokens", "required", false, question)) }
    } else {
        let question = "Require tokens? Calls without one then fail, for instance those of pipelines.";
        html! { "No API call needs one. " (toggle_button("Require tokens", "required", true, question)) }
    };

    let request_rule = if *strict {
        let question = "Allow all callers to start and stop requests whose spec names no roles?";
        html! { "Only admin roles may start them. " (toggle_button("Allow all callers", "strict", false, question)) }
    } else {
        let question = "Allow only admin roles to start and stop requests whose spec names no roles?";
        html! { "Every caller may start them. " (toggle_button("Allow only admin roles", "strict", true, question)) }
    };
    html! {
        h2 { "Rules for callers" }
        dl.args.rules {
            dt { "Tokens" }
            dd { (token_rule) }
            dt { "Requests whose spec names no roles" }
            dd { (request_rule) }
            dt { "Admin roles" }
            dd { b { (admin_roles.join(", ")) } " " (command("capstan auth set --admin-role ROLE,ROLE")) }
        }
        @if !may_change {
            p {
                "To require tokens, first " a href="/ui/access?view=tokens" { "create one" } " with the role "
                b { (admin_roles.join(" or ")) } ". Then sign in with it, or use it for this command:"
            }
            (command("capstan auth require"))
        }
    }
}
