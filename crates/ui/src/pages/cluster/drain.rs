//! The work of a node that is drained, or would be.

use std::collections::BTreeMap;

use capstan_types::words;
use maud::{Markup, html};

use super::{seen::undrain, votes::Votes};
use crate::{
    pages::amounts::count,
    parts::{Action, StatusStyle, command, icon},
};

/// The most requests, and the most instances, without a place that the page names.
pub const NAMED_MAX: usize = 10;

/// The effect of a drain on the work of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Drain {
    pub node: u64,
    pub name: Option<String>,
    /// Whether the node is drained. Otherwise this is a plan.
    pub is_on: bool,
    /// The requests of the node.
    pub requests: u64,
    /// The running jobs that were placed on it.
    pub jobs: u64,
    /// The ids of some requests that no other node can run.
    pub bound: Vec<String>,
    /// The number of all such requests.
    pub bound_count: u64,
    /// The number of instances that move, by their new cell. The key is empty until one is chosen.
    pub moves: BTreeMap<String, u64>,
    /// Some instances that find no other cell.
    pub staying: Vec<StuckInstance>,
    /// The number of all such instances.
    pub staying_count: u64,
    /// The guids of the processes whose instances stay, because they are pinned to the node.
    pub pinned: Vec<String>,
    pub tasks: u64,
}

/// An instance that no other cell takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckInstance {
    pub process_guid: String,
    pub index: u32,
    pub reason: String,
}

impl Drain {
    /// Renders the card of a drain, or of its plan: what happens to the work, whether the node may be stopped, and the
    /// buttons. `refused` is the reason why the reader cannot drain nodes.
    pub(super) fn shown(&self, votes: Option<&Votes>, refused: Option<&String>) -> Markup {
        let node = self.node;
        let name = words::machine(self.node, self.name.as_deref());
        let (style, word, headline) = match (self.is_on, self.is_empty()) {
            (false, _) => (StatusStyle::Asks, "plan", format!("If node {name} is drained")),
            (true, false) => (StatusStyle::Again, "moves", format!("Node {name} hands over its work")),
            (true, true) if !self.pinned.is_empty() => (
                StatusStyle::Asks,
                "pinned",
                format!("Node {name} is drained, and keeps only pinned instances"),
            ),
            (true, true) => {
                (StatusStyle::Good, "empty", format!("Node {name} is drained, and has no work left"))
            }
        };
        html! {
            div id={ "drain-" (node) } class={ "problem " (style.class()) } {
                h2 { (icon(style, word)) " " (headline) }
                (self.work())
                @if let Some(votes) = votes { p { (self.may_stop(votes)) } }
                div.actions {
                    @if self.is_on {
                        (undrain(node, &name, refused))
                        a.go href={ "/ui/events?kind=node&node=" (node) } { "Who drained it" }
                        (command(&format!("capstan node undrain {name}")))
                    } @else {
                        (self.button(&name, refused))
                        a.go href="/ui/cluster" { "Cancel" }
                        (command(&format!("capstan node drain {name} --wait")))
                    }
                }
            }
        }
    }

    /// Returns a sentence that says whether it is safe to stop the machine.
    fn may_stop(&self, votes: &Votes) -> &'static str {
        let is_drained_and_empty = self.is_on && self.is_empty();
        match (votes.can_spare(self.node), is_drained_and_empty) {
            (true, true) => "It may be stopped.",
            (true, false) => "It may be stopped as soon as it has no work left.",
            (false, true) => "Do not stop it: the cluster needs its vote.",
            (false, false) => "Do not stop it even without work: the cluster needs its vote.",
        }
    }

    /// Whether all work that can leave the node has left.
    fn is_empty(&self) -> bool {
        self.requests + self.jobs + self.tasks + self.moving() + self.staying_count == 0
    }

    fn moving(&self) -> u64 {
        self.moves.values().sum()
    }

    /// Lists the work of the node by what happens to it: it moves, it stays, or it has no other place.
    fn work(&self) -> Markup {
        let moves = self.moves.iter().map(|(cell, instances)| match &**cell {
            "" => format!("{instances} to a node that is not chosen yet"),
            cell => format!("{instances} to {cell}"),
        });
        let moves: Vec<String> = moves.collect();
        let moving_requests = self.requests.saturating_sub(self.bound_count);
        let unlisted_instances = self.staying_count.saturating_sub(self.staying.len() as u64);
        html! {
            ul {
                @if self.is_empty() && self.pinned.is_empty() && !self.is_on { li { "It has no work." } }
                @if moving_requests > 0 {
                    li {
                        "To other nodes: " b { (count(moving_requests, "request")) }
                        ". Running jobs are stopped, and run again there."
                    }
                }
                @if self.jobs > 0 {
                    li { "To other machines: " b { (count(self.jobs, "job")) } ". They are stopped, and run again there." }
                }
                @if self.moving() > 0 {
                    li {
                        "Instances move: " b { (moves.join(", ")) }
                        ". Each stays until its replacement runs."
                    }
                }
                @if self.tasks > 0 { li { "Here until they end: " b { (count(self.tasks, "task")) } "." } }
                @if !self.pinned.is_empty() {
                    li {
                        "Pinned here, and down while the node is stopped:"
                        @for guid in self.pinned.iter().take(NAMED_MAX) {
                            " " a href={ "/ui/processes/" (guid) } { (guid) }
                        }
                        @if self.pinned.len() > NAMED_MAX { " and others" }
                    }
                }
                @if self.bound_count > 0 {
                    li.bad {
                        "Without a place: " b { (count(self.bound_count, "request")) }
                        ", because no other node has all job types."
                        @for id in &self.bound { " " a href={ "/ui/requests/" (id) } { (id) } }
                    }
                }
                @for StuckInstance { process_guid: guid, index, reason } in &self.staying {
                    li.bad {
                        "Without a place: "
                        a href={ "/ui/processes/" (guid) "?index=" (index) } { (guid) "/" (index) }
                        ", " (reason) ". It stays until a node has room."
                    }
                }
                @if unlisted_instances > 0 { li.bad { "Without a place: " b { (count(unlisted_instances, "more instance")) } "." } }
            }
        }
    }

    /// Renders the button that drains the node, after a question that says how much work moves.
    fn button(&self, name: &str, refused: Option<&String>) -> Markup {
        let node = self.node;
        let moving = [count(self.requests, "request"), count(self.moving(), "instance")].join(" and ");
        let without_place = self.bound_count + self.staying_count;
        let warning = match without_place {
            0 => String::new(),
            _ => format!(" For {without_place} of its requests and instances there is no other place."),
        };
        let ask = format!("Drain node {name}? It hands over {moving}, and takes no new work.{warning}");
        let label = format!("Drain node {name}");
        let action = Action {
            refused: refused.cloned(),
            is_main: true,
            then: Some("/ui/cluster".to_owned()),
            ..Action::post(&label, format!("/cluster/v1/nodes/{node}/drain"), ask)
        };
        action.button()
    }
}
