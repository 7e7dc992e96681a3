//! A table of objects that a field narrows down by name.

use maud::{Markup, html};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    page::{Block, Page, Row, Section},
    parts::{command, empty, find, head},
};

/// The most rows on a page.
pub const ROWS_MAX: usize = 100;

/// The first objects whose names contain a string.
#[derive(Debug, Clone)]
pub struct NameMatches<T> {
    /// That string; empty for all objects.
    pub name: String,
    pub first: Vec<T>,
    /// The number of further ones.
    pub more: usize,
}

/// The fixed parts of a list page that can be filtered by name.
pub(super) struct ListLayout {
    pub(super) title: &'static str,
    /// The last segment of its path.
    pub(super) id: &'static str,
    /// The cells of the table's head.
    pub(super) columns: Markup,
    /// The explanation on a page without objects.
    pub(super) none: Markup,
    /// The command that shows the same.
    pub(super) same: &'static str,
}

impl ListLayout {
    /// Renders the page: the search field, and a table of the matches or the reason why there are none. `row` returns
    /// the name of an object, and its cells.
    pub(super) fn page<T>(self, shown: &NameMatches<T>, row: impl Fn(&T) -> (String, Markup)) -> Page {
        let Self { title, id, columns, none, same } = self;
        let search_field = find(&format!("/ui/{id}"), "name", &shown.name, "Find: a part of a name");
        let rows = shown.first.iter().map(row).map(|(name, cells)| {
            // Hash the name, because it may have characters that an HTML id must not have.
            let id = format!("n-{:016x}", xxh3_64(name.as_bytes()));
            Row::new(&id, html! { tr id=(id) { (cells) } })
        });
        let list = match (shown.first.is_empty(), shown.name.is_empty()) {
            (true, true) => Block::new(id, none),
            (true, false) => Block::new(id, empty("No name contains this string.", None)),
            (false, _) => Block::list(id, rows.collect(), |rows| {
                html! { table.named { thead { tr { (columns) } } tbody id={ (id) "-rows" } { (rows) } } }
            }),
        };
        let footer = html! {
            @if shown.more > 0 { p.dim { (shown.more) " more. Find them by name." } }
            @if !shown.first.is_empty() { (command(same)) }
        };
        let top = Block::new("top", head(title, search_field, html! {}, &[]));
        Page {
            title: title.to_owned(),
            section: Section::More,
            blocks: vec![top, list, Block::new("others", footer)],
        }
    }
}
