//! A node, as it sees itself and as the leader sees it.

use capstan_types::{
    cluster::{CellState, CellStatus, ClusterStatus, MemberRole, MemberStatus, NodeStatus, NodeView},
    words,
};
use maud::{Markup, html};

use crate::parts::{Action, StatusStyle, counted};

/// A node that is less far behind counts as current: under load, some entries are always on their way.
const BEHIND_MIN: u64 = 1_000;
/// The usual time of the last report. Nodes report every second.
pub(crate) const NOW: &str = "now";
/// The usual state of a clock.
pub(crate) const CORRECT: &str = "correct";

/// The committed entries that a node has not applied; 0 while they are few.
pub fn behind(committed: u64, applied: u64) -> u64 {
    let behind = committed.saturating_sub(applied);
    if behind < BEHIND_MIN { 0 } else { behind }
}

/// A node, as it sees itself and as the leader sees it.
pub(crate) struct ObservedNode<'a> {
    pub(crate) id: u64,
    /// The status that the node reports; `None` if it did not respond.
    pub(crate) status: Option<&'a ClusterStatus>,
    /// Why it did not respond.
    error: Option<&'a str>,
    /// The facts that other nodes know about it; `None` before its first start.
    pub(crate) known: Option<&'a NodeStatus>,
    pub(crate) member: Option<&'a MemberStatus>,
    /// The committed entries that it has not applied; 0 while they are few.
    pub(crate) behind: u64,
    /// Whether it builds requests from other specs than the leader.
    pub(crate) has_other_specs: bool,
    is_leader: bool,
    is_voter: bool,
    /// Whether nodes ask each other for their status, as they do from version 2 on.
    is_asked: bool,
}

impl<'a> ObservedNode<'a> {
    /// Combines a node's own status with what the cluster knows about it. `best` is the status of the node that knows
    /// most about the others.
    pub(crate) fn of(view: &'a NodeView, best: &'a ClusterStatus) -> Self {
        let id = view.id;
        let status = view.status.as_ref();
        let behind = status.map_or(0, |status| behind(best.committed, status.applied));
        Self {
            id,
            status,
            error: view.error.as_deref(),
            known: best.nodes.iter().find(|node| node.id == id),
            member: best.members.iter().find(|member| member.id == id),
            behind,
            has_other_specs: status.is_some_and(|status| status.specs != best.specs),
            is_leader: best.leader_id == Some(id),
            is_voter: best.voters.contains(&id),
            is_asked: !best.members.is_empty(),
        }
    }

    /// Returns the style and the words for the node's state. `cell` is the node's cell, if it has one.
    pub(crate) fn state(&self, cell: Option<&CellStatus>) -> (StatusStyle, &'static str) {
        if cell.is_some_and(restarts) {
            return (StatusStyle::Again, "restarts");
        }
        let Some(known) = self.known else { return (StatusStyle::Again, "joins") };
        if self.member.is_some_and(|member| member.role == MemberRole::Leaving) {
            return (StatusStyle::Stopped, "leaves the cluster");
        }
        match self.status {
            None if known.lost => (StatusStyle::Bad, "is lost"),
            None if self.is_asked => (StatusStyle::Bad, "does not respond"),
            _ if known.draining => (StatusStyle::Stopped, "is drained"),
            Some(status) if !status.ready => (StatusStyle::Bad, "is not ready"),
            _ if self.is_leader => (StatusStyle::Good, "leads"),
            _ if self.is_voter => (StatusStyle::Good, "follows"),
            _ => (StatusStyle::Good, "does not vote"),
        }
    }

    /// Why it did not respond; `None` if it did, or was not asked.
    pub(crate) fn error(&self) -> Option<&str> {
        if self.is_asked { self.error } else { None }
    }

    /// Explains its state: the error of the call to it, why it is not ready, or why it does not vote.
    pub(crate) fn reason(&self) -> Option<String> {
        if let Some(error) = self.error() {
            return Some(error.to_owned());
        }
        let not_ready = self.status.map(|status| &*status.not_ready).unwrap_or_default();
        // The state of a drained node already says why it is not ready and does not vote.
        if self.is_drained() {
            let has_other_reasons = not_ready.len() > 1;
            return has_other_reasons.then(|| not_ready.join("; "));
        }
        let no_vote = || self.member.and_then(|member| member.no_vote_reason.clone());
        if not_ready.is_empty() { no_vote() } else { Some(not_ready.join("; ")) }
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.known.is_some_and(|known| known.draining)
    }

    /// The time since its last report to the leader.
    pub(crate) fn last_seen(&self) -> String {
        match self.known.and_then(|known| known.last_seen_ms) {
            None => String::new(),
            Some(0..2_000) => NOW.to_owned(),
            Some(ms) => format!("{} ago", counted(ms)),
        }
    }

    /// The error of its clock. Less than 100 ms counts as correct.
    pub(crate) fn clock(&self) -> String {
        match self.known.and_then(|known| known.clock_skew_ms) {
            None => String::new(),
            Some(-99..=99) => CORRECT.to_owned(),
            Some(ms) if ms > 0 => format!("{ms} ms fast"),
            Some(ms) => format!("{} ms slow", ms.unsigned_abs()),
        }
    }

    /// The beginning of the version of its specs.
    pub(crate) fn specs(&self) -> Markup {
        let version = self.status.and_then(|status| status.specs.as_ref());
        html! {
            @if let Some(version) = version { code { (version.chars().take(8).collect::<String>()) } }
            @if self.has_other_specs { " " span.again { "not those of the leader" } }
        }
    }

    pub(crate) fn name(&self) -> String {
        words::machine(self.id, self.known.and_then(|known| known.name.as_deref()))
    }

    /// The buttons that move work or leadership.
    pub(crate) fn actions(&self) -> Markup {
        let id = self.id;
        let name = self.name();
        let Some(known) = self.known.filter(|known| !known.lost) else { return html! {} };
        let lead = Action::post(
            "Make leader",
            format!("/cluster/v1/nodes/{id}/lead"),
            format!("Make node {name} the leader? Writes wait for a moment."),
        );
        let can_lead = self.is_voter && !self.is_leader && self.status.is_some();
        html! {
            div.actions {
                @if known.draining { (undrain(id, &name, None)) }
                @else { a.go href={ "/ui/cluster?drain=" (id) "#drains" } { "Drain…" } }
                @if can_lead { (lead.button()) }
            }
        }
    }
}

/// Whether the node of a cell restarts, and its instances continue meanwhile.
pub(crate) fn restarts(cell: &CellStatus) -> bool {
    cell.state == CellState::Away
}

/// A disabled button, with the reason.
pub(crate) fn cannot_drain(reason: &str) -> Markup {
    let drain = Action::post("Drain", String::new(), String::new());
    Action { refused: Some(reason.to_owned()), ..drain }.button()
}

/// Renders the button that lets a drained node take work again. `refused` is the reason why the user may not press it,
/// if any.
pub(crate) fn undrain(node: u64, name: &str, refused: Option<&String>) -> Markup {
    let ask = format!("Let node {name} take work again? Its present work stays where it is.");
    let path = format!("/cluster/v1/nodes/{node}/undrain");
    Action { refused: refused.cloned(), ..Action::post("Undrain", path, ask) }.button()
}
