//! The page in place of one that cannot be shown.

use maud::html;

use crate::{
    page::{Block, Page, Section},
    parts,
};

/// Shows the error message of the API, and the next step. `status` is the HTTP status of the response.
/// The caller sets the section.
pub fn page(status: u16, message: &str) -> Page {
    let (title, next) = match status {
        401 => ("Not signed in", "Sign in again: the token may have expired, or was revoked."),
        403 => ("Not allowed", "Ask an administrator for a token with one of these roles."),
        404 | 410 => ("Not found", "It may be deleted, or the address is wrong."),
        429 | 503 => ("Not available now", "The page is read again as soon as this node can."),
        500.. => ("Internal error", "The log of this node has the details."),
        _ => ("Not a page", "Correct the address."),
    };
    let content = html! {
        h1 { (title) }
        (parts::failure(message))
        p {
            (next)
            @if matches!(status, 401 | 403) { " " a href="/ui/access" { "Your rights" } }
        }
    };
    Page { title: title.to_owned(), section: Section::Now, blocks: vec![Block::new("problem", content)] }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use goldenfile::Mint;

    use super::*;

    #[test]
    fn a_problem_has_its_message_and_the_next_step() {
        let denied = "caller \"</a><script>\" may not do this (read): it takes an admin role or one of reader, \
                      operator, read";
        let cases = [
            (403, denied),
            (404, "request 9m4e2mr0ui3e8a215n4g not found"),
            (500, "internal error: look at the node's log"),
        ];
        let mut files = Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden"));
        for (status, message) in cases {
            let shown = page(status, message).content().into_string();
            assert!(!shown.contains("<script"), "{shown}");
            let mut file = files.new_goldenfile(format!("problem-{status}.html")).unwrap();
            writeln!(file, "{shown}").unwrap();
        }
    }
}
