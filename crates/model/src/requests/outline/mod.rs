//! The steps of a request as the author of its specs wrote them: its chain without the `noop`s that the
//! builder added around sequences and lists.
//!
//! `frame` finds these `noop`s, and `waits` the reasons why a step does not run yet.

mod frame;
mod waits;

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use self::frame::OutlineFrame;
pub use self::waits::Waits;
use super::{
    build::{
        chain::{JobPlace, JobSpec, ValidChain},
        label::{Label, is_name},
    },
    json::JsonMap,
};

/// All steps of a request. A group comes before its steps.
///
/// The steps of a group are in the order of their spec. Chains from before [`crate::machine::versions::MEMBERS`] do
/// not have this order: each step only follows those on which it depends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outline {
    pub steps: Vec<Step>,
}

/// A job of an author, or a group of steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub kind: StepKind,
    /// The group that it belongs to, by position; `None` for a step of the request itself.
    pub group: Option<usize>,
    /// The name of its node.
    pub name: Arc<str>,
    /// The job type, or the sequence that runs.
    pub called: Arc<str>,
    /// The args in which an element differs from the others of its list; empty for other steps.
    pub element: JsonMap,
    /// The steps of the same group on which it directly depends, by position, ascending.
    pub after: Vec<usize>,
    /// The most elements that run at a time; `None` without a limit.
    pub parallel: Option<u32>,
    /// Its first job. That of a group is a `noop` of the builder.
    pub first: JobPlace,
    /// Its last job, with which it is complete.
    pub last: JobPlace,
}

/// Whether a step in the outline of a request is a job or a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepKind {
    Job,
    /// The steps of a called sequence.
    Sequence,
    /// The elements of a list.
    Repeat,
}

impl Outline {
    /// Builds the outline of a chain: its steps in spec order, each with its group and its dependencies.
    pub fn of(chain: &ValidChain) -> Self {
        let frame = OutlineFrame::of(chain);
        let mut steps = Vec::new();
        let mut step_by_first_job: Vec<Option<usize>> = vec![None; chain.len()];
        for first in in_spec_order(chain) {
            let Some(step) = frame.step(first) else { continue };
            let group = frame
                .enclosing_group(first)
                .and_then(|group_first_job| step_by_first_job[group_first_job.at()]);
            step_by_first_job[first.at()] = Some(steps.len());
            steps.push(Step { group, ..step });
        }

        let mut outline = Self { steps };
        outline.link(chain, &step_by_first_job);
        outline.name_elements(chain);
        outline
    }

    /// Fills in `after` for each step: the steps of the same group on which it directly depends.
    fn link(&mut self, chain: &ValidChain, step_by_first_job: &[Option<usize>]) {
        for index in 0..self.steps.len() {
            let group = self.steps[index].group;
            let last = self.steps[index].last;
            for next in chain.job(last).successors.iter().filter_map(|next| step_by_first_job[next.at()]) {
                if self.steps[next].group == group {
                    self.steps[next].after.push(index);
                }
            }
        }
    }

    /// Sets `element` of each list element to the args that tell it from the others, and `called` of each list to
    /// that of its first element.
    fn name_elements(&mut self, chain: &ValidChain) {
        let mut elements_by_list = vec![Vec::new(); self.steps.len()];
        for (index, step) in self.steps.iter().enumerate() {
            if let Some(list) = step.group.filter(|group| self.steps[*group].kind == StepKind::Repeat) {
                elements_by_list[list].push(index);
            }
        }

        for (list, elements) in elements_by_list.into_iter().enumerate() {
            let Some(first) = elements.first() else { continue };
            self.steps[list].called = self.steps[*first].called.clone();
            let args: Vec<Cow<'_, JsonMap>> =
                elements.iter().map(|index| element_args(chain.job(self.steps[*index].first))).collect();
            let differing_names = differing(&args);
            for (index, args) in elements.iter().zip(&args) {
                let naming_args =
                    args.iter().filter(|(name, value)| differing_names.contains(*name) && is_name(value));
                self.steps[*index].element =
                    naming_args.map(|(name, value)| (name.clone(), value.clone())).collect();
            }
        }
    }
}

/// All jobs, each after those on which it depends: in the order of the specs, if the chain has it.
fn in_spec_order(chain: &ValidChain) -> Vec<JobPlace> {
    let is_ordered = |place: JobPlace| chain.job(place).successors.first().is_none_or(|next| *next > place);
    if chain.places().all(is_ordered) { chain.places().collect() } else { chain.in_order() }
}

/// Returns the args that may distinguish an element of a list from the others. They come from the label of its first
/// job, or else from the args of that job.
fn element_args(first: &JobSpec) -> Cow<'_, JsonMap> {
    match Label::of(first) {
        Some(Label::Element(args)) => Cow::Owned(args),
        _ => Cow::Borrowed(&first.args),
    }
}

/// The names of the args that are not the same in all elements.
fn differing<'a>(elements: &'a [Cow<'_, JsonMap>]) -> BTreeSet<&'a Arc<str>> {
    let names: BTreeSet<&Arc<str>> = elements.iter().flat_map(|args| args.keys()).collect();
    let differs = |name: &&Arc<str>| elements.iter().any(|args| args.get(*name) != elements[0].get(*name));
    names.into_iter().filter(differs).collect()
}
