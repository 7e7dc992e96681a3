//! The image, volumes, fixed ports and network of a process, and the problems that they cause.

use capstan_types::{
    Image, Mount, Network,
    cluster::{CellState, ImagePull},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use super::Process;
use crate::{
    page::Block,
    pages::text::encoded,
    parts::{StatusStyle, problem, since},
};

/// The length of `sha256:` and the 12 digits by which people tell images apart.
const DIGEST_CHARS: usize = 19;

/// Lists the image, pin, volumes, fixed ports and network of a process; `None` if it has none of these.
pub(super) fn block(shown: &Process) -> Option<Block> {
    let desired = shown.explanation.desired.as_ref()?;
    let lines = |all: Vec<Markup>| (!all.is_empty()).then(|| html! { @for line in all { div { (line) } } });
    let facts = [
        ("Image", Image::from_rootfs(&desired.rootfs).and_then(Result::ok).as_ref().map(image)),
        ("Pinned to", desired.pinned_to.as_deref().map(|cell_id| shown.cell_link(cell_id))),
        ("Volumes", lines(desired.volumes.iter().map(mount).collect())),
        ("Fixed ports", lines(desired.publish.iter().map(|port| html! { code { (port) } }).collect())),
        ("Network", desired.network.as_ref().map(|joined| network(joined, &shown.explanation.process_guid))),
    ];
    let facts: Vec<_> = facts.into_iter().filter_map(|(name, fact)| Some((name, fact?))).collect();
    if facts.is_empty() {
        return None;
    }
    let list = html! { dl.sizes { @for (name, fact) in facts { div { dt { (name) } dd { (fact) } } } } };
    Some(Block::new("container", list))
}

fn image(image: &Image) -> Markup {
    html! {
        (image.without_digest())
        @if let Some(digest) = &image.digest { small.dim title=(digest) { (digest[..DIGEST_CHARS]) "…" } }
    }
}

fn mount(Mount { name, host, path, read_only }: &Mount) -> Markup {
    html! {
        @if name.is_empty() { code { (host) } " of the node" }
        @else { a href={ "/ui/volumes?name=" (encoded(name)) } { (name) } }
        " at " code { (path) }
        @if *read_only { ", read-only" }
    }
}

fn network(network: &Network, guid: &str) -> Markup {
    html! { (network.name) small.dim { "as " (guid) @for name in &network.names { ", " (name) } } }
}

/// Renders a notice if the process is pinned to a cell that takes no work, and one for each cell whose image pull
/// fails.
pub(super) fn problems(shown: &Process) -> Markup {
    let records = shown.explanation.records.iter();
    let mut pulls: Vec<_> =
        records.filter_map(|record| record.cell_id.as_ref().zip(record.pull.as_ref())).collect();
    pulls.sort_by_key(|(cell_id, _)| *cell_id);
    pulls.dedup();
    html! {
        @if let Some(stranded) = stranded_notice(shown) { (stranded) }
        @for (cell_id, pull) in pulls {
            @if let Some(error) = &pull.error {
                @let headline = html! {
                    (shown.cell_link(cell_id)) " cannot pull the image. It has tried for "
                    (since(pull.since, shown.now)) ", and keeps trying."
                };
                (problem(StatusStyle::Again, "pull fails", headline, Some(error), html! {}))
            }
        }
    }
}

/// Returns a notice if the process is pinned to a cell that takes no work.
fn stranded_notice(shown: &Process) -> Option<Markup> {
    let desired = shown.explanation.desired.as_ref().filter(|desired| desired.instances > 0)?;
    let cell_id = desired.pinned_to.as_deref()?;
    let cell = shown.cells.iter().find(|cell| cell.cell_id == cell_id);
    let (style, why) = match cell.map(|cell| cell.state) {
        Some(CellState::Open | CellState::Away | CellState::Unknown) => return None,
        Some(CellState::Evacuating) => (StatusStyle::Asks, "is drained"),
        Some(CellState::Silent) => (StatusStyle::Bad, "is unreachable"),
        None => (StatusStyle::Bad, "is not running"),
    };
    let headline = html! {
        b { (shown.explanation.process_guid) } " is pinned to " (shown.cell_link(cell_id)) ", which " (why)
        ". No other node may run it."
    };
    Some(problem(style, "pinned", headline, None, html! {}))
}

/// The progress of a pull, for the row of an instance that waits for it.
pub(in crate::pages) fn progress(pull: &ImagePull, now: UtcTime) -> Markup {
    html! {
        small.dim {
            "pulling for " (since(pull.since, now))
            @if !pull.progress.is_empty() { ": " (pull.progress) }
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_types::{cluster::ExplainedRecord, receptor::ActualLrpState};

    use super::*;
    use crate::pages::{
        process::{
            page,
            tests::{process, record},
        },
        requests::samples::{ODD, at, compare},
    };

    /// `db` is pinned to cell-1, and waits for its image.
    fn pulling(text: &str, error: Option<&str>) -> Process {
        let rootfs = format!("docker:///postgres#16@sha256:{}", "4f".repeat(32));
        let image = "postgres:16".to_owned();
        let error = error.map(str::to_owned);
        let pull = ImagePull { image, since: at(600), progress: text.to_owned(), error };
        let starting = ExplainedRecord { pull: Some(pull), ..record(0, ActualLrpState::Claimed) };
        let mut shown = process("db", vec![starting]);
        shown.desired.as_mut().unwrap().manifest.rootfs.clone_from(&rootfs);
        let desired = shown.explanation.desired.as_mut().unwrap();
        desired.rootfs = rootfs;
        desired.pinned_to = Some("cell-1".to_owned());
        desired.volumes = vec![
            Mount { name: text.to_owned(), path: text.to_owned(), ..Mount::default() },
            Mount {
                host: text.to_owned(),
                path: "/etc/localtime".to_owned(),
                read_only: true,
                ..Mount::default()
            },
        ];
        desired.publish = vec!["127.0.0.1:5432:5432".to_owned()];
        desired.network = Some(Network { name: text.to_owned(), names: vec![text.to_owned()] });
        shown
    }

    #[test]
    fn a_container_shows_its_parts_as_text_and_a_pull_that_fails() {
        compare(&page(&pulling(ODD, Some(ODD))), "process-container.html");
    }

    #[test]
    fn a_pin_is_a_problem_only_while_its_cell_takes_no_work() {
        let cases = [
            (Some(CellState::Open), ""),
            (Some(CellState::Away), ""),
            (Some(CellState::Evacuating), "is drained"),
            (Some(CellState::Silent), "is unreachable"),
            (None, "is not running"),
        ];
        for (state, expected) in cases {
            let mut shown = pulling("data", None);
            match state {
                Some(state) => shown.cells[0].state = state,
                None => shown.cells.clear(),
            }
            let html = problems(&shown).into_string();
            assert!(html.contains(expected) && html.is_empty() == expected.is_empty(), "{state:?}: {html}");
            assert!(html.is_empty() || html.contains(">host-1</a>"), "{state:?}: {html}");
        }
    }
}
