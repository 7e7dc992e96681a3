//! A page: a title and blocks. When its data change, the node sends only the blocks and rows that differ.

use maud::{Markup, html};

/// The sections of the navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Now,
    Requests,
    Stacks,
    Processes,
    Cluster,
    /// Tasks, events, specs, triggers, variables, secrets, volumes and access.
    More,
}

/// A rendered page of the web UI: a title, and blocks of HTML that can be updated separately.
#[derive(Debug, Clone)]
pub struct Page {
    /// The title of the window, without the name of the product.
    pub title: String,
    pub section: Section,
    pub blocks: Vec<Block>,
}

/// A part of a page with an id of its own.
#[derive(Debug, Clone)]
pub struct Block {
    /// Unique in the page: letters, digits and hyphens.
    pub(crate) id: String,
    pub(crate) markup: Markup,
    /// `None` if the block is replaced as a whole.
    pub(crate) list: Option<List>,
}

/// The rows of a page block, which can be updated separately.
#[derive(Debug, Clone)]
pub(crate) struct List {
    /// The block without any row.
    pub(crate) empty: Markup,
    pub(crate) rows: Vec<Row>,
}

/// A row of a page block: one HTML element, which has this id.
#[derive(Debug, Clone)]
pub struct Row {
    pub(crate) id: String,
    pub(crate) markup: Markup,
}

impl Page {
    /// The content of the element `main`.
    pub fn content(&self) -> Markup {
        html! { @for block in &self.blocks { (block.markup) } }
    }
}

impl Row {
    /// `markup` is one element whose attribute `id` is the same as `id`. It must be unique in the page.
    pub fn new(id: impl Into<String>, markup: Markup) -> Self {
        Self { id: id.into(), markup }
    }
}

impl Block {
    /// A section that is replaced as a whole.
    pub fn new(id: impl Into<String>, content: Markup) -> Self {
        let id = id.into();
        let markup = html! { section id=(id) { (content) } };
        Self { id, markup, list: None }
    }

    /// A section with rows that are replaced one by one. `around` puts the rows into a table or a list. The
    /// element directly around them must have the id of the block followed by `-rows`.
    pub fn list(id: impl Into<String>, rows: Vec<Row>, around: impl Fn(Markup) -> Markup) -> Self {
        let id = id.into();
        let section = |rows: Markup| html! { section id=(id) { (around(rows)) } };
        let markup = section(html! { @for row in &rows { (row.markup) } });
        let empty = section(html! {});
        Self { id, markup, list: Some(List { empty, rows }) }
    }
}
