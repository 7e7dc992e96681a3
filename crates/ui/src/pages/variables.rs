//! Variables: a list without values, and the page of one variable.

#[cfg(test)]
mod tests;

use capstan_types::{
    cluster::{PastEvent, VariableEntry, VariableList},
    input::search::quoted,
    words::size,
};
use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    events::{self, Types},
    text::{address, encoded},
};
use crate::{
    page::{Block, Page, Row, Section},
    parts::{Action, Field, command, empty, failure, find, head},
};

/// The most variables on a page.
pub const ROWS_MAX: usize = 50;

/// One page of the list of variables, ordered by name.
#[derive(Debug, Clone, Default)]
pub struct Variables {
    /// All names in the list begin with this text.
    pub prefix: String,
    /// The name behind which this part begins; empty for the first part.
    pub after: String,
    pub list: VariableList,
    /// Why the reader cannot change variables; `None` if the reader can.
    pub refused: Option<String>,
}

/// A variable, or a name that no variable has yet.
#[derive(Debug, Clone)]
pub struct Variable {
    pub name: String,
    /// `None` if it does not exist; an error if the name is invalid.
    pub entry: Result<Option<VariableEntry>, String>,
    /// Its last events, the newest first.
    pub changes: Vec<PastEvent>,
    /// As in [`Variables`].
    pub refused: Option<String>,
}

pub fn page(shown: &Variables) -> Page {
    let variables = &shown.list.variables;
    let list = if variables.is_empty() {
        Block::new("variables", empty_state(shown))
    } else {
        Block::list("variables", variables.iter().map(row).collect(), |rows| {
            html! {
                table.variables {
                    thead {
                        tr { th { "Name" } th.number { "Size" } th.number.wide { "Revision" } th {} }
                    }
                    tbody id="variables-rows" { (rows) }
                }
            }
        })
    };
    let blocks = vec![Block::new("top", top(shown)), list, Block::new("others", footer(shown))];
    Page { title: "Variables".to_owned(), section: Section::More, blocks }
}

fn top(shown: &Variables) -> Markup {
    let field = find("/ui/variables", "prefix", &shown.prefix, "Find: the beginning of a name");
    html! {
        (head("Variables", field, html! {}, &[]))
        details.new {
            summary { "New variable" }
            form.narrow action="/ui/variables" {
                input type="text" id="new-variable" name="name" required autocomplete="off"
                    placeholder="Name" aria-label="Name";
                button disabled[shown.refused.is_some()] { "Continue" }
            }
            @if let Some(refused) = &shown.refused { small.refused { (refused) } }
        }
    }
}

fn row(entry: &VariableEntry) -> Row {
    // Hash the name, because it may have characters that an HTML id must not have.
    let id = format!("v-{:016x}", xxh3_64(entry.name.as_bytes()));
    let markup = html! {
        tr id=(id) {
            td { a href={ "/ui/variables?name=" (encoded(&entry.name)) } { (entry.name) } }
            td.number { (size(entry.size)) }
            td.number.wide { (entry.revision) }
            td { (show_value_button(&entry.name)) }
        }
    };
    Row::new(id, markup)
}

fn empty_state(shown: &Variables) -> Markup {
    if shown.prefix.is_empty() && shown.after.is_empty() {
        return empty(
            "Variables are named values that jobs and programs share. There is none yet.",
            Some("capstan variable put NAME VALUE"),
        );
    }
    html! {
        (empty("No variable has such a name.", None))
        p { a href="/ui/variables" { "All variables" } }
    }
}

/// Renders the links to the first and the next page, and the equivalent command.
fn footer(shown: &Variables) -> Markup {
    let Variables { prefix, list, .. } = shown;
    let command_line = if prefix.is_empty() {
        "capstan variable ls".to_owned()
    } else {
        format!("capstan variable ls --prefix={}", quoted(prefix))
    };
    html! {
        div.actions {
            @if !shown.after.is_empty() {
                a.go href=(address("/ui/variables", &[("prefix", prefix)])) { "First" }
            }
            @if let Some(next) = &list.next {
                a.go href=(address("/ui/variables", &[("prefix", prefix), ("after", next)])) { "Next" }
            }
            @if !list.variables.is_empty() { (command(&command_line)) }
        }
    }
}

/// Renders the page of one variable: its size, revision and buttons, or a button to create it, or why the name is
/// invalid. Its last changes follow.
pub fn variable_page(shown: &Variable) -> Page {
    let Variable { name, entry, changes, refused } = shown;
    let refused = refused.as_ref();
    let all_variables_link = html! { a href="/ui/variables" { "All variables" } };
    let content = match entry {
        Err(message) => html! { (head(name, html! {}, html! {}, &[all_variables_link])) (failure(message)) },
        Ok(None) => html! {
            (head(name, html! {}, set_button(name, None, refused), &[all_variables_link, html! { "does not exist" }]))
            (command(&format!("capstan variable put {} VALUE", quoted(name))))
        },
        Ok(Some(entry)) => {
            let buttons = html! {
                (show_value_button(name))
                (set_button(name, Some(entry.revision), refused))
                (delete_button(entry, refused))
            };
            let facts =
                [all_variables_link, html! { (size(entry.size)) }, html! { "revision " (entry.revision) }];
            html! {
                (head(name, html! {}, buttons, &facts))
                (command(&format!("capstan variable get {}", quoted(name))))
            }
        }
    };
    let changes_head = html! {
        @if entry.is_ok() {
            h2 { "Last changes" }
            p {
                @if changes.is_empty() { "No recent event is about this variable. " }
                a href="/ui/events?kind=variable" { "Changes of all variables" }
            }
        }
    };
    let blocks = vec![
        Block::new("variable", content),
        Block::new("changes-head", changes_head),
        events::block("changes", changes, &Types::new()),
    ];
    Page { title: name.clone(), section: Section::More, blocks }
}

fn path(name: &str) -> String {
    format!("/cluster/v1/variables/{}", encoded(name))
}

/// The button that shows the value. No page contains it.
fn show_value_button(name: &str) -> Markup {
    let show = Action::post("Show value", path(name), String::new());
    Action { method: "GET", ask: None, shows: Some(""), ..show }.button()
}

/// Renders the button that sets the variable, if its revision is still the one on the page. `revision` is `None`
/// if the variable does not exist.
fn set_button(name: &str, revision: Option<u64>, refused: Option<&String>) -> Markup {
    let (label, question) = match revision {
        Some(_) => ("Change", format!("Replace the value of {name}?")),
        None => ("Create", format!("Create {name}?")),
    };
    // The text of a field without a name is the whole body of the request.
    let field =
        Field { name: String::new(), label: "Value".to_owned(), value: String::new(), is_number: false };
    Action {
        method: "PUT",
        fields: vec![field],
        seen: Some(etag(revision)),
        refused: refused.cloned(),
        is_main: revision.is_none(),
        ..Action::post(label, path(name), question)
    }
    .button()
}

fn delete_button(entry: &VariableEntry, refused: Option<&String>) -> Markup {
    let VariableEntry { name, revision, .. } = entry;
    Action {
        method: "DELETE",
        seen: Some(etag(Some(*revision))),
        refused: refused.cloned(),
        then: Some("/ui/variables".to_owned()),
        ..Action::post("Delete", path(name), format!("Delete {name}? Its value is lost."))
    }
    .button()
}

/// Returns the entity tag of a revision, or `*` for a variable that does not exist.
fn etag(revision: Option<u64>) -> String {
    revision.map_or_else(|| "*".to_owned(), |revision| format!("\"{revision}\""))
}
