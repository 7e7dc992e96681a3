//! The parts of a node's page that only a worker has. A worker reports no status, so all is from the state.

use capstan_types::cluster::{Machine, MachineState};
use maud::{Markup, html};

use super::{Node, restart_effect};
use crate::{
    pages::{
        amounts::count,
        cluster::{
            machines,
            seen::{cannot_drain, restarts, undrain},
        },
    },
    parts::{StatusStyle, badge, head, problem},
};

/// Renders the title of a worker with its state, the buttons that drain or undrain it, and its facts.
pub(super) fn top(shown: &Node, title: &str) -> Markup {
    let Machine { id, state, jobs, .. } = shown.machine;
    let (style, word) = machines::state(state);
    let drain = format!("/ui/cluster?drain={id}#drains");
    let actions = match (&shown.refused, state) {
        (Some(refused), _) => cannot_drain(refused),
        (None, MachineState::Up) => html! { a.go href=(drain) { "Drain…" } },
        (None, MachineState::Draining) => {
            html! { (undrain(id, &shown.machine.name, None)) a.go href=(drain) { "What is left here" } }
        }
        (None, _) => html! {},
    };
    let mut facts = super::identity_facts(shown);
    let address = &shown.host.address;
    if !address.is_empty() {
        facts.push(html! { "address " (address) });
    }
    facts.push(html! { "runs " (count(jobs, "job")) });
    head(title, badge(style, word), actions, &facts)
}

pub(super) fn problems(shown: &Node) -> Markup {
    let restarting = shown.cell.as_ref().map(|cell| &cell.status).filter(|cell| restarts(cell));
    html! {
        @if let Some(cell) = restarting { (problem(StatusStyle::Again, "restarts", restart_effect(cell), None, html! {})) }
    }
}
