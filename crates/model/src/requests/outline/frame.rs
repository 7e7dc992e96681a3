//! Finds the `noop`s that the builder added to a chain, by their places in the graph and their names.
//!
//! Four of them enclose a called sequence, and four enclose the elements of a list: two before, and two
//! behind. The two before a list have the same name, and so have the two behind it. An author may use such
//! names too. But the names of nodes are unique in a sequence, so an author never writes two `noop`s of one
//! name in a row. Two other `noop`s stand in place of a node with empty lists. An author could write the
//! same, so only a [`Label`] tells them apart.

use std::sync::Arc;

use super::{Step, StepKind};
use crate::requests::{
    build::{
        chain::{JobPlace, SequencePlace, ValidChain},
        label::Label,
    },
    job::is_noop,
    json::JsonMap,
};

/// Identifies the `noop` jobs that the builder added to a chain.
pub(super) struct OutlineFrame<'a> {
    chain: &'a ValidChain,
    /// By place.
    parts: Vec<Part>,
    /// By place: a job on which the job directly depends.
    before: Vec<Option<JobPlace>>,
    /// By sequence: its last job.
    lasts: Vec<JobPlace>,
    /// By sequence: the first job of the group with its steps; `None` for the request itself.
    groups: Vec<Option<JobPlace>>,
    /// By place: the first job of the list around an element that begins with the job.
    lists: Vec<Option<JobPlace>>,
}

/// The part of a job in the outline.
#[derive(Clone)]
enum Part {
    /// An author wrote it.
    Written,
    /// It begins a group.
    Begin(Step),
    /// The builder added it for another reason.
    Added,
}

impl Step {
    /// A step that is not yet linked to others.
    fn new(kind: StepKind, name: Arc<str>, called: Arc<str>, first: JobPlace, last: JobPlace) -> Self {
        let element = JsonMap::new();
        let after = Vec::new();
        Self { kind, group: None, name, called, element, after, parallel: None, first, last }
    }
}

impl<'a> OutlineFrame<'a> {
    /// Classifies each job of a chain: an author wrote it, or the builder added it around a sequence or a list.
    pub(super) fn of(chain: &'a ValidChain) -> Self {
        let mut before = vec![None; chain.len()];
        for place in chain.places() {
            for next in &chain.job(place).successors {
                before[next.at()] = Some(place);
            }
        }

        let parts = vec![Part::Written; chain.len()];
        let lists = vec![None; chain.len()];
        let mut frame = Self { chain, parts, before, lasts: last_jobs(chain), groups: Vec::new(), lists };

        for sequence in chain.sequences() {
            frame.find_sequence(sequence);
        }
        for place in chain.places() {
            frame.find_list(place);
            frame.find_empty_list(place);
        }
        frame
    }

    /// The step that begins with a job, without the group around it.
    pub(super) fn step(&self, first: JobPlace) -> Option<Step> {
        let spec = self.chain.job(first);
        match &self.parts[first.at()] {
            Part::Written => {
                Some(Step::new(StepKind::Job, spec.name.clone(), spec.job_type.clone(), first, first))
            }
            Part::Begin(group) => Some(group.clone()),
            Part::Added => None,
        }
    }

    /// Returns the first job of the group that contains the step which begins at `first`. The group is the list of
    /// which the step is an element, or else the enclosing sequence.
    pub(super) fn enclosing_group(&self, first: JobPlace) -> Option<JobPlace> {
        let innermost = self.chain.job(first).sequence;
        let sequence = self.chain.sequence(innermost);
        let outer = if sequence.begin == first { sequence.parent } else { Some(innermost) };
        self.lists[first.at()].or_else(|| self.groups[outer?.at()])
    }

    /// Marks the `noop`s that the builder put around a sequence, and records the group of its steps. Parents must be
    /// visited before their children.
    fn find_sequence(&mut self, sequence: SequencePlace) {
        let spec = self.chain.sequence(sequence);
        let first = spec.begin;
        let last = self.lasts[sequence.at()];
        let mut group = spec.parent.and_then(|parent| self.groups[parent.at()]);

        if Label::of(self.chain.job(first)) == Some(Label::Frame) {
            self.parts[first.at()] = Part::Added;
            self.parts[last.at()] = Part::Added;
        } else if let Some((node_stem, called, inner_noops)) = self.wrapper_noops(first, last) {
            for place in inner_noops.into_iter().chain([first, last]) {
                self.parts[place.at()] = Part::Added;
            }
            // The outermost sequence is the request itself, and forms no group.
            if spec.parent.is_some() {
                let name = ["sequence_", "conditional_"].iter().find_map(|kind| node_stem.strip_prefix(kind));
                let name = name.unwrap_or(node_stem).into();
                let called = called.into();
                self.parts[first.at()] =
                    Part::Begin(Step::new(StepKind::Sequence, name, called, first, last));
                group = Some(first);
            }
        }

        self.groups.push(group);
    }

    /// Recognizes the two nested pairs of `noop`s around a sequence from `first` to `last`. Returns the name stems of
    /// the outer and the inner pair, and the jobs of the inner pair. Returns `None` if there are no such pairs.
    fn wrapper_noops(&self, first: JobPlace, last: JobPlace) -> Option<(&'a str, &'a str, [JobPlace; 2])> {
        let [second] = self.chain.job(first).successors[..] else { return None };
        let third = self.before[last.at()]?;
        Some((self.name_stem(first, last)?, self.name_stem(second, third)?, [second, third]))
    }

    /// Records a list as a group, if `second` is the inner `noop` that precedes its elements. The builder wraps the
    /// elements in two pairs of `noop`s. The first of the four then stands for the group, and the others are hidden.
    fn find_list(&mut self, second: JobPlace) {
        let Some((places, group)) = self.list_wrappers(second) else { return };
        let [first, ..] = places;
        for element in &self.chain.job(second).successors {
            self.lists[element.at()] = Some(first);
        }
        for place in places {
            self.parts[place.at()] = Part::Added;
        }
        self.parts[first.at()] = Part::Begin(group);
    }

    /// Returns the four jobs around the elements of a list, and its step. `None` unless `second` is the
    /// second of such jobs.
    fn list_wrappers(&self, second: JobPlace) -> Option<([JobPlace; 4], Step)> {
        let spec = self.chain.job(second);

        // A list has at least two elements.
        let [element, _, ..] = spec.successors[..] else { return None };
        let is_written = |place: &JobPlace| matches!(self.parts[place.at()], Part::Written);
        let first = self.before[second.at()].filter(|first| self.chain.job(*first).name == spec.name)?;
        let third = *self.chain.job(self.last_of(element)).successors.first()?;
        let last = *self.chain.job(third).successors.first()?;
        let places = [first, second, third, last];

        let name = self.name_stem(second, third)?.strip_prefix("repeat_")?;
        if !places.iter().all(is_written) || self.name_stem(first, last).is_none() {
            return None;
        }

        let parallel_place = self.chain.parallels().behind(second);
        let parallel = parallel_place.map(|place| self.chain.parallel(place).running_max);
        let group = Step::new(StepKind::Repeat, name.into(), Arc::default(), first, last);
        Some((places, Step { parallel, ..group }))
    }

    /// Marks the two `noop`s that replace a node with empty lists as one empty group, if `first` is the first of
    /// them.
    fn find_empty_list(&mut self, first: JobPlace) {
        let Part::Written = self.parts[first.at()] else { return };
        let spec = self.chain.job(first);
        let Some(Label::Empty(called)) = Label::of(spec) else { return };
        let Some(last) = spec.successors.first().copied() else { return };
        let Some(name) = self.name_stem(first, last).and_then(|stem| stem.strip_prefix("noop_")) else {
            return;
        };
        let group = Step::new(StepKind::Repeat, name.into(), called, first, last);
        self.parts[first.at()] = Part::Begin(group);
        self.parts[last.at()] = Part::Added;
    }

    /// The last job of the step that begins with a job.
    fn last_of(&self, first: JobPlace) -> JobPlace {
        let sequence = self.chain.job(first).sequence;
        if self.chain.sequence(sequence).begin == first { self.lasts[sequence.at()] } else { first }
    }

    /// Returns `NAME` if the two jobs are the `noop`s `NAME_begin` and `NAME_end`, which the builder puts around
    /// other jobs.
    fn name_stem(&self, before: JobPlace, behind: JobPlace) -> Option<&'a str> {
        let before = self.chain.job(before);
        let behind = self.chain.job(behind);
        let stem = before.name.strip_suffix("_begin")?;
        let is_pair = behind.name.strip_suffix("_end") == Some(stem);
        (is_pair && is_noop(&before.job_type) && is_noop(&behind.job_type)).then_some(stem)
    }
}

/// The last job of each sequence: the one that leads out of it.
fn last_jobs(chain: &ValidChain) -> Vec<JobPlace> {
    let mut lasts: Vec<JobPlace> = chain.sequences().map(|place| chain.sequence(place).begin).collect();
    for place in chain.places() {
        let spec = chain.job(place);
        let stays_in_sequence = spec.successors.first().is_some_and(|next| {
            let innermost = chain.job(*next).sequence;
            let sequence = chain.sequence(innermost);
            // Only the first job of a sequence is reached from the one around it.
            let entered_from = if sequence.begin == *next { sequence.parent } else { Some(innermost) };
            entered_from == Some(spec.sequence)
        });
        if !stays_in_sequence {
            lasts[spec.sequence.at()] = place;
        }
    }
    lasts
}
