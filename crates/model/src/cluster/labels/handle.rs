//! Decides on names and labels.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    KIND, LABELS_MAX, LabelValues, Labels, NAME, WORD_BYTES_MAX, check_name, check_word,
    matching::default_name,
};
use crate::{
    ids::NodeId,
    machine::{event::Event, rejection::Rejection, state::State, versions},
    processes::lrp::cell::parse_cell_id,
};

/// Changes the name and the labels of a server or a worker. What it leaves out stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLabels {
    pub node: NodeId,
    pub name: Option<Arc<str>>,
    pub is_reserved: Option<bool>,
    /// `None` removes a label.
    pub values: BTreeMap<Arc<str>, Option<Arc<str>>>,
}

/// Validates and applies changes to the name, the reservation and the labels of a machine.
pub(crate) fn set(state: &State, set: &SetLabels) -> Result<Vec<Event>, Rejection> {
    let node = set.node;
    let mut labels = current_labels(state, node)?;

    if let Some(name) = &set.name {
        check_name(name).map_err(invalid)?;
        if let Some(other) = state.named(name).filter(|other| *other != node) {
            return Err(Rejection::NameTaken { name: name.clone(), node: other });
        }
        if *name != labels.name && is_id_of_other_cell(state, node, name) {
            return Err(invalid(format!("the name {name} is reserved as the id of another cell")));
        }
        labels.name = name.clone();
    }

    labels.is_reserved = set.is_reserved.unwrap_or(labels.is_reserved);
    if labels.is_reserved && !state.is_worker(node) {
        let node = state.names_for_stored_messages().node(node);
        return Err(invalid(format!("node {node} is a server: only workers can be reserved")));
    }

    for (key, value) in &set.values {
        check_key(key)?;
        match value {
            Some(value) => labels.values.insert(key.clone(), value.clone()),
            None => labels.values.remove(key),
        };
    }
    check_labels(&labels.values)?;
    Ok(events_if_changed(state, node, labels))
}

/// Gives a server its first name. It keeps a name that it has, because an administrator may have chosen it.
pub(crate) fn name_server(state: &State, node: NodeId, wanted: &str) -> Result<Vec<Event>, Rejection> {
    let labels = current_labels(state, node)?;
    if !state.needs_name(node, wanted) {
        return Ok(vec![]);
    }
    Ok(events_if_changed(state, node, Labels { name: free_name(state, node, wanted), ..labels }))
}

impl State {
    /// Whether a server still has its default name, and would get another one if it proposed `wanted`.
    pub fn needs_name(&self, node: NodeId, wanted: &str) -> bool {
        let default = default_name(node);
        !self.is_worker(node) && self.name(node) == default && free_name(self, node, wanted) != default
    }
}

/// Frees the name of a machine that is removed.
pub(crate) fn remove(state: &State, node: NodeId) -> Option<Event> {
    state.labels.get(node).map(|_| Event::LabelsChanged { node, new_value: None })
}

/// The name for a machine that wants this one, usually its host name. Any string gives a valid name, so that
/// no machine fails to join because of it. A name that is taken gets `-ID`.
pub(crate) fn free_name(state: &State, node: NodeId, wanted: &str) -> Arc<str> {
    let replace = |c: char| if c.is_ascii_alphanumeric() || "._".contains(c) { c } else { '-' };
    let cleaned: String = wanted.chars().take(WORD_BYTES_MAX).map(replace).collect();
    let base = cleaned.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    let base = if check_name(base).is_ok() { base.into() } else { default_name(node) };

    // Try `BASE`, `BASE-ID`, `BASE-ID-2` and so on, and shorten the base so that the suffix fits.
    let mut name = base.clone();
    let mut suffix = format!("-{node}");
    for attempt in 2_u64.. {
        let is_taken = state.labels.nodes_with(NAME, &name).any(|other| other != node);
        if !is_taken && !is_id_of_other_cell(state, node, &name) {
            break;
        }
        sometimes!("a machine wants a name that is taken");
        let base_len = base.len().min(WORD_BYTES_MAX - suffix.len());
        name = format!("{}{suffix}", &base[..base_len]).into();
        suffix = format!("-{node}-{attempt}");
    }
    name
}

/// Whether a name would mean two machines, now or after a later join. Replicas before [`versions::V5`] accept it.
fn is_id_of_other_cell(state: &State, node: NodeId, name: &str) -> bool {
    state.allows(versions::V5) && parse_cell_id(name).is_some_and(|other| other != node)
}

pub(crate) fn check_labels(values: &LabelValues) -> Result<(), Rejection> {
    if values.len() > LABELS_MAX {
        return Err(invalid(format!("a machine may have at most {LABELS_MAX} labels")));
    }
    values.iter().try_for_each(|(key, value)| {
        check_key(key)?;
        check_word(&format!("the {key} value"), value).map_err(invalid)
    })
}

fn check_key(key: &str) -> Result<(), Rejection> {
    match key {
        KIND => Err(invalid(format!("the label {KIND} is built in: choose another key"))),
        NAME => Err(invalid(format!(
            "the label {NAME} is built in: rename a machine with capstan node label --name"
        ))),
        _ => check_word("the label", key).map_err(invalid),
    }
}

/// Returns the labels of a machine. A server that has no row yet gets empty labels and a default name.
fn current_labels(state: &State, node: NodeId) -> Result<Labels, Rejection> {
    if !state.is_known(node) {
        return Err(Rejection::NoSuchNode { node });
    }
    let default_labels =
        || Labels { name: free_name(state, node, ""), is_reserved: false, values: LabelValues::new() };
    Ok(state.labels.get(node).cloned().unwrap_or_else(default_labels))
}

fn events_if_changed(state: &State, node: NodeId, new_value: Labels) -> Vec<Event> {
    if state.labels.get(node) == Some(&new_value) {
        return vec![];
    }
    vec![Event::LabelsChanged { node, new_value: Some(Arc::new(new_value)) }]
}

fn invalid(reason: impl std::fmt::Display) -> Rejection {
    Rejection::InvalidLabels { reason: reason.to_string() }
}
