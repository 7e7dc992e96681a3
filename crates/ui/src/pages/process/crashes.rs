//! The crashes of the last day, of all versions. An update resets the counts of the instances, but not this list.

use maud::html;

use super::{InstanceStep, Process};
use crate::{
    page::Block,
    pages::{crash::output_link, text::encoded},
    parts::since,
};

/// The most rows.
const SHOWN_MAX: usize = 10;

/// Renders the table of recent crashes, the newest first; an empty block if there are none.
pub(super) fn block(shown: &Process) -> Block {
    let crashes = shown.past.news.iter().rev().filter_map(|news| match &news.step {
        InstanceStep::Crashed { reason } => Some((news, reason)),
        _ => None,
    });
    let guid = &shown.explanation.process_guid;
    let count = crashes.clone().count();
    let content = html! {
        h2 { "Recent crashes" }
        table.sheet {
            thead { tr { th { "Reason" } th { "When" } th { "Version" } th { "Instance" } } }
            tbody {
                @for (news, reason) in crashes.take(SHOWN_MAX) {
                    tr {
                        td.changes { @if reason.is_empty() { "unknown" } @else { (reason) } }
                        td { (since(news.at, shown.now)) " ago" }
                        td data-name="Version" { (news.version) }
                        td { (output_link(guid, news.index, Some(news.version))) }
                    }
                }
            }
        }
        @if count > SHOWN_MAX {
            p { a href={ "/ui/events?process=" (encoded(guid)) } { (count - SHOWN_MAX) " more in the events" } }
        }
    };
    Block::new("crashes", html! { @if count > 0 { (content) } })
}
