//! The top of a page: its name and facts, its views, and the field that narrows it down.

use maud::{Markup, html};

/// The head of the page of one object: its name, its state, the buttons for it, and a line of facts.
pub fn head(name: &str, state: Markup, actions: Markup, facts: &[Markup]) -> Markup {
    html! {
        div.head { h1 { (name) } (state) div.actions { (actions) } }
        p.facts { @for fact in facts { span { (fact) } } }
    }
}

/// A view of a page.
#[derive(Debug, Clone)]
pub struct Tab<'a> {
    pub name: &'a str,
    pub address: String,
    /// The key that opens it.
    pub key: Option<&'static str>,
    pub is_open: bool,
}

pub fn tabs(tabs: &[Tab<'_>]) -> Markup {
    html! {
        nav.tabs aria-label="Views" {
            @for tab in tabs {
                a href=(tab.address) data-key=[tab.key] aria-current=[tab.is_open.then_some("page")] {
                    (tab.name)
                }
            }
        }
    }
}

/// Renders a search field. Submitting it opens `address`, a path without a query, with the text as the query parameter
/// `name`. `value` is the field's initial text.
pub fn find(address: &str, name: &str, value: &str, hint: &str) -> Markup {
    html! {
        form.find action=(address) role="search" {
            input type="search" id={ "find-" (name) } name=(name) value=(value) data-key="/"
                placeholder=(hint) aria-label=(hint);
        }
    }
}
