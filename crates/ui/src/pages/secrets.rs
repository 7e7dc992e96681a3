//! Secrets: their names and users. No call returns a value, so the page has none.

use capstan_types::cluster::SecretEntry;
use maud::{Markup, html};

use super::{
    amounts::count,
    named::{ListLayout, NameMatches},
    text::encoded,
};
use crate::{
    page::Page,
    parts::{at, empty},
};

/// The most users that a row names.
const USERS_MAX: usize = 10;

pub fn page(shown: &NameMatches<SecretEntry>) -> Page {
    let none = "Secrets are values that only the jobs and instances that name them get. There is none yet.";
    let listing = ListLayout {
        title: "Secrets",
        id: "secrets",
        columns: html! { th { "Name" } th.wide { "Revision" } th { "Changed" } th { "Used by" } },
        none: empty(none, Some("capstan secret put NAME")),
        same: "capstan secret ls",
    };
    listing.page(shown, |secret| {
        let cells = html! {
            td { b { (secret.name) } }
            td.wide { (secret.revision) }
            td { (at(secret.changed_at)) }
            td { (users(secret)) }
        };
        (secret.name.clone(), cells)
    })
}

fn users(SecretEntry { used_by, outdated, .. }: &SecretEntry) -> Markup {
    html! {
        @if used_by.is_empty() { span.dim { "unused" } }
        (used_by[..used_by.len().min(USERS_MAX)].join(", "))
        @if used_by.len() > USERS_MAX { " and others" }
        @for old in outdated.iter().take(USERS_MAX) {
            p.again {
                "An older value is in " (count(old.instances.into(), "instance")) " of "
                a href={ "/ui/processes/" (encoded(&old.process_guid)) } { (old.process_guid) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pages::requests::samples::{ODD, at, compare};

    #[test]
    fn a_secret_names_its_users_and_the_instances_with_an_older_value() {
        let first = json!([
            { "name": "old", "revision": 1, "changed_at": at(0), "used_by": [] },
            { "name": "shop/db", "revision": 4, "changed_at": at(9), "used_by": ["request migrate", ODD],
                "outdated": [{ "process_guid": ODD, "instances": 6 }] },
        ]);
        let first = serde_json::from_value(first).unwrap();
        compare(&page(&NameMatches { name: ODD.to_owned(), first, more: 0 }), "secrets.html");
    }
}
