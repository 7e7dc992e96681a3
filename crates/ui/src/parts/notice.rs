//! Problems, commands and empty lists.

use maud::{Markup, html};

use super::{StatusStyle, icon, plain};

/// A problem that a person must solve. `headline` names it. `detail` is its evidence, such as the end of an
/// output.
pub fn problem(
    style: StatusStyle,
    word: &str,
    headline: Markup,
    detail: Option<&str>,
    actions: Markup,
) -> Markup {
    html! {
        div class={ "problem " (style.class()) } {
            p { (icon(style, word)) " " (headline) }
            @if let Some(detail) = detail { pre { (plain(detail)) } }
            div.actions { (actions) }
        }
    }
}

/// Renders a command line with a button that copies it.
pub fn command(line: &str) -> Markup {
    html! {
        span.command { code { (line) } " " button.copy type="button" data-copy=(line) { "copy" } }
    }
}

/// A button that copies the address of the page.
pub fn copy_link() -> Markup {
    html! { button.copy type="button" data-copy-link { "copy link" } }
}

/// The text in place of an empty list. `line` is the command that creates its first item.
pub fn empty(what: &str, line: Option<&str>) -> Markup {
    html! {
        div.empty { p { (what) } @if let Some(line) = line { (command(line)) } }
    }
}

/// The error in place of a part of a page. The rest of the page stays.
pub fn failure(message: &str) -> Markup {
    html! { p.failure role="alert" { (icon(StatusStyle::Bad, "error")) " " (message) } }
}
