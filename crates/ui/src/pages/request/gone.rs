//! The page of a request that the cluster does not have.

use capstan_types::{input::search::search_word, spin_cycle::UtcTime};
use maud::html;

use crate::{
    page::{Block, Page, Section},
    pages::requests::address,
    parts::{at, command, find},
};

/// The facts that remain about a request that is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovedRequest {
    /// As in the address.
    pub id: String,
    /// The time in the id; `None` if the text is not an id.
    pub created_at: Option<UtcTime>,
    /// The days for which the cluster keeps finished requests.
    pub kept_days: u64,
    /// Whether the request is older than that.
    pub is_old: bool,
    /// The name of its spec, if an event still has it.
    pub request_type: Option<String>,
}

/// Renders the page for a request that does not exist. It says why, and offers a search for other requests.
pub fn gone(gone: &RemovedRequest) -> Page {
    let RemovedRequest { id, created_at, kept_days, is_old, request_type } = gone;
    let wanted = request_type.as_ref().map(|name| format!("type:{}", search_word(name))).unwrap_or_default();
    let content = html! {
        h1 { @if *is_old { "Request removed" } @else { "No such request" } }
        p { code { (id) } }
        @match created_at {
            None => p { "This is not the id of a request. An id has 20 characters of 0-9 and a-v." },
            Some(created) if *is_old => {
                p {
                    "The request was created at " (at(*created)) ", and removed after " (kept_days)
                    " days. The setting " code { "archive_days" } " says how long finished requests are kept."
                }
            }
            Some(_) => p {
                "The cluster has no request with this id, or has removed it to make room for newer ones."
            },
        }
        @if let Some(request_type) = request_type {
            p { a href=(address(&wanted)) { "Other requests of type " (request_type) } }
        }
        (find("/ui/requests", "find", &wanted, "Find requests by type, arg, user or state"))
        p { (command("capstan request ls")) }
    };
    Page {
        title: format!("Request {id}"),
        section: Section::Requests,
        blocks: vec![Block::new("gone", content)],
    }
}
