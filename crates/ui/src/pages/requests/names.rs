//! The processes, tasks and machines whose names contain the word in the search field.

use maud::html;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    page::{Block, Row},
    pages::text::encoded,
};

/// The most names on the page.
pub const NAMES_MAX: usize = 20;

/// The processes, tasks and machines whose names match a search.
#[derive(Debug, Clone, Default)]
pub struct FoundNames {
    /// At most [`NAMES_MAX`], the best match first.
    pub first: Vec<(NameKind, String)>,
    /// The number of further ones.
    pub more: usize,
}

/// The kind of object that has a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameKind {
    Process,
    Task,
    Machine,
}

/// Renders the table of the processes, tasks and machines whose names match, each with a link to its page.
pub(super) fn block(found: &FoundNames) -> Block {
    if found.first.is_empty() {
        return Block::new("names", html! {});
    }
    let rows = found.first.iter().map(|(kind, name)| {
        let (path, word) = match kind {
            NameKind::Process => ("processes", "process"),
            NameKind::Task => ("tasks", "task"),
            NameKind::Machine => ("nodes", "machine"),
        };
        let id = format!("{word}-{:016x}", xxh3_64(name.as_bytes()));
        let cells = html! { td { a href={ "/ui/" (path) "/" (encoded(name)) } { (name) } } td { (word) } };
        Row::new(&id, html! { tr id=(id) { (cells) } })
    });
    Block::list("names", rows.collect(), |rows| {
        html! {
            h2 { "Matching names" }
            table.names { thead { tr { th { "Name" } th { "Kind" } } } tbody id="names-rows" { (rows) } }
            @if found.more > 0 { p.dim { (found.more) " more. Type a longer part of the name." } }
        }
    })
}
