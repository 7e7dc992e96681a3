//! The links that download the artifacts of a request.

use capstan_types::{cluster::ArtifactEntry, words::size};
use maud::{Markup, html};

use super::RequestView;
use crate::{page::Block, pages::text::encoded};

/// The most artifacts in the list. The panel of each job has its own.
const ROWS_MAX: usize = 20;

/// Lists the artifacts of the last try of each step; `None` if there are none.
pub(super) fn block(shown: &RequestView) -> Option<Block> {
    let newest: Vec<_> = shown.artifacts.iter().filter(|artifact| !artifact.superseded).collect();
    let content = html! {
        h2 { "Artifacts" }
        @for artifact in newest.iter().take(ROWS_MAX) { (line(shown, artifact)) }
        @if newest.len() > ROWS_MAX {
            p.dim {
                "and " (newest.len() - ROWS_MAX) " more: " code { "capstan request download " (shown.request.id) }
            }
        }
    };
    (!newest.is_empty()).then(|| Block::new("artifacts", content))
}

pub(super) fn of_try(shown: &RequestView, job: &str, try_no: u32) -> Markup {
    let mut of_request = shown.artifacts.iter().filter(|artifact| artifact.request == shown.request.id);
    let found = of_request.find(|artifact| artifact.job == job && artifact.try_no == try_no);
    html! { @if let Some(artifact) = found { (line(shown, artifact)) } }
}

fn line(shown: &RequestView, artifact: &ArtifactEntry) -> Markup {
    let request = &shown.request.id;
    let file = format!("{}.tar.gz", artifact.name);
    let remark = artifact.remark(request);
    html! {
        p.facts {
            span {
                @if artifact.available {
                    a download href={ "/cluster/v1/requests/" (request) "/artifacts/" (encoded(&artifact.name)) } { (file) }
                } @else { (file) }
            }
            span { (size(artifact.bytes)) }
            @if !remark.is_empty() { span { (remark) } }
        }
    }
}
