//! What the picture shows: each step once, even if it runs for thousands of elements.
//!
//! The picture of the largest request is small too:
//!
//! * If many steps of a group may run at the same time, the last ones share a node.
//! * If there are still too many nodes, the inner groups are closed. They only show how far they are.
//!
//! None of this depends on the states of the jobs, so the nodes keep their places while a request runs.

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    hash::Hash,
};

use capstan_types::cluster::{OutlineItem, RequestOutline};

use super::tally::StateCounts;
use crate::{
    layout::layers,
    pages::request::steps::{is_group, is_list},
};

/// The most nodes of a picture. Each has up to 500 bytes.
const NODES_MAX: usize = 100;
/// The most nodes of a group that do not wait for each other.
const LAYER_NODES_MAX: usize = 20;

/// Steps, and the order between them.
#[derive(Debug, Default)]
pub(super) struct Graph<'a> {
    pub(super) nodes: Vec<Node<'a>>,
    /// The second node of a pair depends on the first. There are no cycles.
    pub(super) edges: Vec<(usize, usize)>,
}

/// A node of a request's graph.
#[derive(Debug)]
pub(super) struct Node<'a> {
    /// Its title.
    pub(super) name: Cow<'a, str>,
    /// The job type or the sequence, shown after the title. Empty for lists, if the steps run different ones, and if
    /// it serves as the title.
    pub(super) called: &'a str,
    /// The steps for which it stands: one, or the same one in all elements of a list.
    pub(super) steps: Vec<&'a OutlineItem>,
    pub(super) tally: StateCounts,
    /// The number of elements that run the group; `None` if that is not part of its name.
    pub(super) times: Option<usize>,
    /// The elements for which its squares stand.
    pub(super) elements: Vec<&'a OutlineItem>,
    pub(super) inside: Graph<'a>,
}

impl<'a> Graph<'a> {
    /// Builds the graph of a request, and closes the inner groups if it has more than [`NODES_MAX`] nodes.
    pub(super) fn of(outline: &'a RequestOutline) -> Self {
        let mut graph = Self::of_steps(outline.items.iter().collect());
        let mut nodes_per_level = Vec::new();
        graph.measure(0, &mut nodes_per_level);
        // Count the outer levels whose nodes fit into the picture together.
        let mut total = 0;
        let mut levels = 0_usize;
        for size in nodes_per_level {
            total += size;
            if total > NODES_MAX {
                break;
            }
            levels += 1;
        }
        graph.close(levels.max(1));
        graph
    }

    /// Returns the length of each list whose elements are drawn as squares, including nested lists.
    pub(super) fn lists(&self) -> Vec<usize> {
        let mut lengths = Vec::new();
        for node in &self.nodes {
            if !node.elements.is_empty() {
                lengths.push(node.elements.len());
            }
            lengths.extend(node.inside.lists());
        }
        lengths
    }

    /// Adds the number of nodes on each level of nesting to `sizes`. This graph is on `level`.
    fn measure(&self, level: usize, sizes: &mut Vec<usize>) {
        if !self.nodes.is_empty() && sizes.len() == level {
            sizes.push(0);
        }
        for node in &self.nodes {
            sizes[level] += 1;
            node.inside.measure(level + 1, sizes);
        }
    }

    /// Keeps this many levels of nesting, and empties the groups on the last of them.
    fn close(&mut self, levels: usize) {
        for node in self.nodes.iter_mut().filter(|node| !node.inside.nodes.is_empty()) {
            if levels > 1 {
                node.inside.close(levels - 1);
            } else {
                node.inside = Graph::default();
                node.elements.clear();
            }
        }
    }

    /// The steps inside some runs of the same sequence.
    fn inside(runs: &[&'a OutlineItem]) -> Self {
        Self::of_steps(runs.iter().flat_map(|run| &run.items).collect())
    }

    /// Builds the graph of the steps of one or more runs of a sequence. Names are unique in a sequence, so steps with
    /// the same name become one node.
    fn of_steps(steps: Vec<&'a OutlineItem>) -> Self {
        let merged = grouped(steps, |step| step.name.as_str());
        let mut node_by_step_id = HashMap::new();
        for (node, steps) in merged.iter().enumerate() {
            node_by_step_id.extend(steps.iter().map(|step| (step.id.as_str(), node)));
        }
        let mut edges = BTreeSet::new();
        for (node, steps) in merged.iter().enumerate() {
            let predecessors =
                steps.iter().flat_map(|step| &step.after).filter_map(|id| node_by_step_id.get(id.as_str()));
            edges.extend(predecessors.filter(|from| **from != node).map(|from| (*from, node)));
        }
        Self::bounded(merged, edges.into_iter().collect(), Node::of)
    }

    /// Builds a graph with one node for each group of steps in `merged`. In a layer with too many groups, the last ones
    /// share a node.
    fn bounded(
        merged: Vec<Vec<&'a OutlineItem>>,
        edges: Vec<(usize, usize)>,
        make_node: fn(Vec<&'a OutlineItem>) -> Node<'a>,
    ) -> Self {
        // The layers behind the last one that has room count as one.
        let layers: Vec<usize> =
            layers(merged.len(), &edges).into_iter().map(|layer| layer.min(NODES_MAX - 1)).collect();
        let mut layer_sizes = vec![0_usize; NODES_MAX];
        for layer in &layers {
            layer_sizes[*layer] += 1;
        }
        // Find the most nodes per layer with which the whole picture fits.
        let fits = |layer_max: &usize| {
            layer_sizes.iter().map(|size| (*size).min(*layer_max)).sum::<usize>() <= NODES_MAX
        };
        let layer_max = (1..=LAYER_NODES_MAX).rev().find(fits).unwrap_or(1);

        // A bundle has the groups of steps that become one node.
        let mut bundles: Vec<Vec<Vec<&'a OutlineItem>>> = Vec::new();
        // By layer: the number of its groups so far, and the bundle that its last groups share.
        let mut seen = vec![0_usize; NODES_MAX];
        let mut overflow_bundles = vec![None; NODES_MAX];
        let mut bundle_by_group = Vec::new();
        for (steps, layer) in merged.into_iter().zip(&layers) {
            seen[*layer] += 1;
            let has_own_node = layer_sizes[*layer] <= layer_max || seen[*layer] < layer_max;
            let next_index = bundles.len();
            let bundle_index =
                if has_own_node { next_index } else { *overflow_bundles[*layer].get_or_insert(next_index) };
            if bundle_index == next_index {
                bundles.push(Vec::new());
            }
            bundles[bundle_index].push(steps);
            bundle_by_group.push(bundle_index);
        }

        let forward = edges.iter().filter(|(from, to)| layers[*from] < layers[*to]);
        let edges: BTreeSet<(usize, usize)> =
            forward.map(|(from, to)| (bundle_by_group[*from], bundle_by_group[*to])).collect();
        let nodes = bundles.into_iter().map(|mut bundle| {
            if bundle.len() == 1 { make_node(bundle.remove(0)) } else { Node::of_more(bundle) }
        });
        Self { nodes: nodes.collect(), edges: edges.into_iter().collect() }
    }
}

impl<'a> Node<'a> {
    /// The node of one step, or of the same step in all elements of a list.
    fn of(steps: Vec<&'a OutlineItem>) -> Self {
        let is_repeated = steps.iter().any(|step| is_list(step));
        let runs: Vec<&'a OutlineItem> = steps
            .iter()
            .flat_map(|step| if is_list(step) { step.items.iter().collect() } else { vec![*step] })
            .collect();
        // A conditional may choose another sequence for each element.
        let kinds = grouped(runs.clone(), |run| (is_group(run), run.called.as_str()));
        let is_one_kind = kinds.len() == 1;
        // Runs of one sequence show its steps inside, and a single job has none. Otherwise each kind gets a node.
        let inside = if is_one_kind && (is_group(runs[0]) || !is_repeated) {
            Graph::inside(&runs)
        } else {
            Graph::bounded(kinds, Vec::new(), Self::of_kind)
        };
        let first = steps[0];
        Self {
            name: Cow::Borrowed(&first.name),
            called: if is_one_kind && !is_repeated { &first.called } else { "" },
            tally: StateCounts::of(&steps),
            times: is_repeated.then_some(runs.len()),
            // Only a list that is not itself repeated gets squares.
            elements: if is_repeated && steps.len() == 1 { runs } else { Vec::new() },
            steps,
            inside,
        }
    }

    /// Returns one node for the list elements that run the same job type or sequence. The node is named after that type
    /// or sequence, so `called` stays empty.
    fn of_kind(steps: Vec<&'a OutlineItem>) -> Self {
        let first = steps[0];
        let job_type_or_sequence = &first.called;
        Self {
            name: Cow::Borrowed(job_type_or_sequence),
            called: "",
            tally: StateCounts::of(&steps),
            times: is_group(first).then_some(steps.len()),
            elements: Vec::new(),
            inside: Graph::inside(&steps),
            steps,
        }
    }

    /// Returns one node, named `N more`, in place of several for which there is no room. Each entry of `merged` has the
    /// steps of one of them.
    fn of_more(merged: Vec<Vec<&'a OutlineItem>>) -> Self {
        let count = merged.len();
        let has_one_step_per_group = merged.iter().all(|steps| steps.len() == 1);
        let steps: Vec<&'a OutlineItem> = merged.into_iter().flatten().collect();
        Self {
            name: Cow::Owned(format!("{count} more")),
            called: "",
            tally: StateCounts::of(&steps),
            times: None,
            elements: if has_one_step_per_group { steps.clone() } else { Vec::new() },
            steps,
            inside: Graph::default(),
        }
    }

    /// Whether it is a box without anything inside.
    pub(super) fn is_box(&self) -> bool {
        self.inside.nodes.is_empty() && self.elements.is_empty()
    }
}

/// Groups steps by their keys. The groups are in the order in which their keys first appear.
fn grouped<'a, K: Eq + Hash>(
    steps: Vec<&'a OutlineItem>,
    key: impl Fn(&'a OutlineItem) -> K,
) -> Vec<Vec<&'a OutlineItem>> {
    let mut places = HashMap::new();
    let mut groups: Vec<Vec<&'a OutlineItem>> = Vec::new();
    for step in steps {
        let place = *places.entry(key(step)).or_insert(groups.len());
        if place == groups.len() {
            groups.push(Vec::new());
        }
        groups[place].push(step);
    }
    groups
}
