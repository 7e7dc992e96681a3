//! Finds machines by their names and labels.

use std::{collections::BTreeSet, sync::Arc};

use super::{KIND, NAME, SERVER, Selector, WORKER};
use crate::{ids::NodeId, machine::state::State};

/// The most labels that a message lists, and the most values of each.
const LISTED: usize = 8;

impl State {
    /// The name of a machine; `node-ID` before it has proposed one, and after its removal.
    pub fn name(&self, node: NodeId) -> Arc<str> {
        self.labels.get(node).map_or_else(|| default_name(node), |labels| labels.name.clone())
    }

    /// The machine with this name. A chosen name wins over the default name of another machine.
    pub fn named(&self, name: &str) -> Option<NodeId> {
        self.labels.nodes_with(NAME, name).next().or_else(|| {
            let node = NodeId(name.strip_prefix("node-")?.parse().ok()?);
            (*self.name(node) == *name && self.is_known(node)).then_some(node)
        })
    }

    /// The value of the label `kind`.
    pub fn kind(&self, node: NodeId) -> &'static str {
        if self.is_worker(node) { WORKER } else { SERVER }
    }

    /// Whether a machine may take work with this selector. It must have all the labels. A reserved worker also
    /// needs a selector that names one of its own labels. `name` is not enough, because a worker chooses it.
    pub fn matches(&self, node: NodeId, selector: &Selector) -> bool {
        mutant!("reserved-ignored", return self.has_labels(node, selector));
        let reserved = self.labels.get(node).filter(|labels| labels.is_reserved);
        reserved.is_none_or(|labels| selector.terms().any(|(key, _)| labels.values.contains_key(key)))
            && self.has_labels(node, selector)
    }

    /// As [`Self::matches`], without the rule for reserved workers: for lists of machines.
    pub fn has_labels(&self, node: NodeId, selector: &Selector) -> bool {
        selector.terms().all(|(key, values)| {
            let is_listed = |value: &str| values.iter().any(|listed| **listed == *value);
            match (&**key, self.labels.get(node)) {
                (KIND, _) => is_listed(self.kind(node)),
                (NAME, Some(labels)) => is_listed(&labels.name),
                // A machine without a row has its default name, unless another one has chosen that.
                (NAME, None) => values.iter().any(|name| self.named(name) == Some(node)),
                (_, labels) => labels.and_then(|labels| labels.values.get(key)).is_some_and(|v| is_listed(v)),
            }
        })
    }

    /// The machines that match, also those that are down or drained. Reads all machines only if the selector
    /// names no label but `kind`.
    pub fn matching(&self, selector: &Selector) -> impl Iterator<Item = NodeId> {
        self.candidates(selector).filter(move |node| self.matches(*node, selector))
    }

    /// Says that no machine matches, and lists the labels that exist. The length of the message is bounded.
    pub fn why_unmatched(&self, selector: &Selector) -> String {
        let wanted = if selector.is_empty() { "{}".to_owned() } else { selector.to_string() };
        let is_excluded_by_reservation =
            |node: &NodeId| self.has_labels(*node, selector) && !self.matches(*node, selector);
        if let Some(node) = self.candidates(selector).find(is_excluded_by_reservation) {
            return format!(
                "no machine matches {wanted}; {} is reserved for work that names one of its labels",
                self.name(node)
            );
        }

        // List the keys of the selector first, because the list is cut short.
        let selector_keys = || selector.terms().map(|(key, _)| key);
        let other_keys = self
            .labels
            .keys()
            .filter(|key| ***key != *NAME && !selector_keys().any(|selected| selected == *key));
        let keys_with_values = selector_keys().chain(other_keys).filter_map(|key| {
            let values = self.labels.values(key).map(ToString::to_string);
            Some(format!("{key}={}", join_first_few(values, "|")?))
        });
        let kinds = if self.workers.is_empty() { "kind=server" } else { "kind=server|worker" };
        let labels = join_first_few(keys_with_values, ", ").map(|labels| labels + ", ").unwrap_or_default();
        format!("no machine matches {wanted}; labels: {labels}{kinds}")
    }

    /// Returns the machines that may match `selector`, among those that have started and were not removed. It filters
    /// by at most one term, so the caller must check the others.
    fn candidates(&self, selector: &Selector) -> impl Iterator<Item = NodeId> {
        // `kind` has no index. Of the other terms, `name` selects the fewest machines.
        let narrowest =
            selector.terms().filter(|(key, _)| ***key != *KIND).min_by_key(|(key, _)| ***key != *NAME);
        let indexed: Option<BTreeSet<NodeId>> = narrowest.map(|(key, values)| match &**key {
            NAME => values.iter().filter_map(|name| self.named(name)).collect(),
            _ => values.iter().flat_map(|value| self.labels.nodes_with(key, value)).collect(),
        });
        // If no term has an index, scan all machines.
        let unindexed = indexed.is_none().then(|| self.records().map(|record| record.incarnation.node));
        let nodes = indexed.into_iter().flatten().chain(unindexed.into_iter().flatten());
        nodes.filter(move |node| self.record(*node).is_some() && !self.is_gone(*node))
    }
}

pub(super) fn default_name(node: NodeId) -> Arc<str> {
    format!("node-{node}").into()
}

/// Joins the first few items; `None` if there are none.
fn join_first_few(items: impl Iterator<Item = String>, separator: &str) -> Option<String> {
    let mut items: Vec<String> = items.take(LISTED + 1).collect();
    if let Some(more) = items.get_mut(LISTED) {
        *more = "…".to_owned();
    }
    (!items.is_empty()).then(|| items.join(separator))
}
