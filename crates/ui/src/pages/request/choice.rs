//! Chooses the steps that a page shows. A page does not grow with the number of jobs.
//!
//! Rows keep their places while a request runs. A small request shows all of its steps from the start. Of a
//! long list, the page shows several elements at a time, and replaces them once all are complete.

use std::collections::{BTreeSet, HashSet};

use capstan_types::cluster::OutlineItem;

use super::{
    address::Address,
    steps::{self, has_failed, is_group, is_list, needs_approval},
};

/// The most elements of a list that a page shows at first.
const ELEMENTS_MAX: usize = 12;
/// The most steps in a part of a group.
const PART_MAX: usize = 50;
/// The most rows of a page with the usual choice. Only the open job and its groups may exceed it.
const ROWS_MAX: usize = 36;
/// The most rows of such a page on which the reader has opened nothing, and the most steps of a sequence.
const USUAL_ROWS_MAX: usize = 30;

/// The rows chosen for the table of steps on a request's page.
#[derive(Debug)]
pub(super) struct Choice<'a> {
    pub(super) lines: Vec<Line<'a>>,
    /// The ids of the open groups.
    pub(super) open: BTreeSet<&'a str>,
    /// The ids of the open job and the groups around it.
    pub(super) path: HashSet<&'a str>,
    /// The part of a group that the address asks for.
    pub(super) part: Option<StepRange<'a>>,
}

/// A row in a request's table of steps: a step, or a placeholder for hidden ones.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Line<'a> {
    Step {
        item: &'a OutlineItem,
        /// The number of an element in its list, from 1; `None` for other steps.
        number: Option<usize>,
        level: usize,
    },
    /// Stands for steps that the page does not show.
    More {
        /// `None` for steps of the request itself.
        group: Option<&'a OutlineItem>,
        level: usize,
        count: usize,
    },
}

/// Steps of a group, shown one after the other.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct StepRange<'a> {
    /// `None` for the request itself.
    pub(super) group: Option<&'a OutlineItem>,
    pub(super) from: usize,
    /// The first step after the part.
    pub(super) to: usize,
    /// The number of steps of the group.
    pub(super) total: usize,
}

/// A step with its position in its group, from 0.
type NumberedItem<'a> = (usize, &'a OutlineItem);

impl<'a> Choice<'a> {
    /// Chooses the rows for an address: the part of a group that it asks for, or else the usual selection. The groups
    /// around the open job are always open.
    pub(super) fn new(items: &'a [OutlineItem], address: &Address) -> Self {
        let open_job = address.job.as_deref();
        let located = open_job.and_then(|id| steps::find(items, 1, &|job| job.id == id).pop());
        let mut path: HashSet<&str> = HashSet::new();
        if let Some(located) = &located {
            path.extend(located.groups.iter().copied().map(id));
            path.insert(id(located.job));
        }

        let part = address.within.as_deref().and_then(|within| empty_range_at(items, within, address.from));
        let top_steps: Vec<NumberedItem<'a>> = match part {
            Some(part) => {
                let steps = part.group.map_or(items, |group| group.items.as_slice());
                steps.iter().enumerate().skip(part.from).take(PART_MAX).collect()
            }
            None => visible_steps(items, false, &path),
        };

        let mut open = match &address.open {
            Some(open) => groups_among(items, open),
            None => {
                let is_part_of_list = part.is_some_and(|part| part.group.is_some_and(is_list));
                default_open_groups(&top_steps, is_part_of_list, &path)
            }
        };
        if let Some(located) = &located {
            open.extend(located.groups.iter().copied().map(id));
        }

        let mut choice = Self { lines: Vec::new(), open, path, part };
        match part {
            Some(part) => choice.add_part(part, &top_steps),
            None => choice.add(None, &top_steps, items.len(), 0),
        }
        choice
    }

    /// Adds rows for `steps` and the open groups among them, until the page is full. Steps on the path to the open job
    /// are added even then. One more row counts the rest of the `total` steps of the group.
    fn add(
        &mut self,
        group: Option<&'a OutlineItem>,
        steps: &[NumberedItem<'a>],
        total: usize,
        level: usize,
    ) {
        let mut shown = 0;
        for &(at, item) in steps {
            if self.lines.len() < ROWS_MAX || self.path.contains(id(item)) {
                self.add_step(group, (at, item), level);
                shown += 1;
            }
        }
        if shown < total {
            self.lines.push(Line::More { group, level, count: total - shown });
        }
    }

    /// Adds the row of a step. If the step is an open group, also adds the rows of its visible steps.
    fn add_step(&mut self, group: Option<&'a OutlineItem>, (at, item): NumberedItem<'a>, level: usize) {
        let number = group.is_some_and(is_list).then_some(at + 1);
        self.lines.push(Line::Step { item, number, level });
        if is_group(item) && self.open.contains(id(item)) {
            let inside = visible_steps(&item.items, is_list(item), &self.path);
            self.add(Some(item), &inside, item.items.len(), level + 1);
        }
    }

    /// Adds rows for `steps` until the page is full, and records the range that was added. The next page begins at its
    /// end.
    fn add_part(&mut self, part: StepRange<'a>, steps: &[NumberedItem<'a>]) {
        let mut to = part.from;
        for &(at, item) in steps {
            if self.lines.len() >= PART_MAX {
                break;
            }
            self.add_step(part.group, (at, item), 0);
            to = at + 1;
        }
        self.part = Some(StepRange { to, ..part });
    }
}

fn id(item: &OutlineItem) -> &str {
    &item.id
}

/// Returns the still empty range that begins at step `from` of the group `within`; `None` if there is no such group.
/// An empty `within` stands for the request itself.
fn empty_range_at<'a>(items: &'a [OutlineItem], within: &str, from: usize) -> Option<StepRange<'a>> {
    let group = if within.is_empty() { None } else { Some(find_group(items, within)?) };
    let total = group.map_or(items.len(), |group| group.items.len());
    let from = if from < total { from } else { 0 };
    Some(StepRange { group, from, to: from, total })
}

fn find_group<'a>(items: &'a [OutlineItem], id: &str) -> Option<&'a OutlineItem> {
    items
        .iter()
        .filter(|item| is_group(item))
        .find_map(|item| if item.id == id { Some(item) } else { find_group(&item.items, id) })
}

/// Returns those of `ids` that belong to groups, at any depth.
fn groups_among<'a>(items: &'a [OutlineItem], ids: &BTreeSet<String>) -> BTreeSet<&'a str> {
    let mut group_ids = BTreeSet::new();
    let mut to_visit: Vec<&OutlineItem> = items.iter().collect();
    while let Some(item) = to_visit.pop() {
        if is_group(item) {
            to_visit.extend(&item.items);
            if ids.contains(&item.id) {
                group_ids.insert(id(item));
            }
        }
    }
    group_ids
}

/// Selects the steps of a group that a page shows. Of too many, those that need a person and those on `path` to the
/// open job come first. The others are around the first one that is not complete.
fn visible_steps<'a>(items: &'a [OutlineItem], is_list: bool, path: &HashSet<&str>) -> Vec<NumberedItem<'a>> {
    let max = if is_list { ELEMENTS_MAX } else { USUAL_ROWS_MAX };
    let all = items.iter().enumerate();
    if items.len() <= max {
        return all.collect();
    }
    let is_open = |item: &OutlineItem| path.contains(id(item));
    let (mut chosen, rest): (Vec<_>, Vec<_>) =
        all.partition(|(_, item)| is_open(item) || has_failed(item) || needs_approval(item));
    if chosen.len() > max {
        chosen.sort_by_key(|(_, item)| !is_open(item));
        chosen.truncate(max);
    }
    let room = max - chosen.len();
    if room > 0 {
        let first_incomplete = rest.iter().position(|(_, item)| item.state != "COMPLETE").unwrap_or(0);
        // The window moves a whole page at a time, so that rows keep their places.
        let page_start = first_incomplete - first_incomplete % room;
        let from = page_start.min(rest.len().saturating_sub(room));
        chosen.extend(rest.into_iter().skip(from).take(room));
    }
    if !is_list {
        chosen.sort_by_key(|(at, _)| *at);
    }
    chosen
}

/// Groups that open together.
struct Bundle<'a> {
    urgency: Urgency,
    groups: Vec<&'a OutlineItem>,
    /// The rows that they add.
    rows: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// A job has failed, or needs approval.
    Problem,
    Running,
    Rest,
}

/// The groups that are open at first: the most urgent ones, as long as the page stays short.
fn default_open_groups<'a>(
    top_steps: &[NumberedItem<'a>],
    is_list: bool,
    path: &HashSet<&str>,
) -> BTreeSet<&'a str> {
    let mut open = BTreeSet::new();
    let mut rows_left = USUAL_ROWS_MAX.saturating_sub(top_steps.len());
    let mut candidates = bundles(top_steps, is_list, path);
    loop {
        let fitting = candidates.iter().enumerate().filter(|(_, bundle)| bundle.rows <= rows_left);
        let next = fitting.min_by_key(|(index, bundle)| (bundle.urgency, *index)).map(|(index, _)| index);
        let Some(next) = next else { return open };
        let bundle = candidates.remove(next);
        rows_left -= bundle.rows;
        for group in bundle.groups {
            open.insert(id(group));
            candidates.extend(bundles(&visible_steps_of(group, path), steps::is_list(group), path));
        }
    }
}

fn visible_steps_of<'a>(group: &'a OutlineItem, path: &HashSet<&str>) -> Vec<NumberedItem<'a>> {
    visible_steps(&group.items, is_list(group), path)
}

/// Splits the groups among `steps` into bundles that are expanded together. Each group is a bundle of its own, except
/// in a list: its elements look alike, so those without a problem form one bundle.
fn bundles<'a>(steps: &[NumberedItem<'a>], is_list: bool, path: &HashSet<&str>) -> Vec<Bundle<'a>> {
    let groups = steps.iter().map(|(_, item)| *item).filter(|item| is_group(item));
    let (single, together): (Vec<_>, Vec<_>) =
        groups.partition(|group| !is_list || urgency(group) == Urgency::Problem);
    let bundle = |groups: Vec<&'a OutlineItem>, urgency: Urgency| {
        let rows = |group: &&OutlineItem| {
            let shown = visible_steps_of(group, path).len();
            let has_more_row = shown < group.items.len();
            shown + usize::from(has_more_row)
        };
        Bundle { urgency, rows: groups.iter().map(rows).sum(), groups }
    };
    let mut bundles: Vec<Bundle<'a>> =
        single.into_iter().map(|group| bundle(vec![group], urgency(group))).collect();
    if !together.is_empty() {
        bundles.push(bundle(together, Urgency::Rest));
    }
    bundles
}

fn urgency(group: &OutlineItem) -> Urgency {
    if has_failed(group) || needs_approval(group) {
        Urgency::Problem
    } else if group.state == "RUNNING" {
        Urgency::Running
    } else {
        Urgency::Rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::request::samples::{group, job};

    /// A list of sequences with two jobs each, in these states.
    fn list(states: &[&str]) -> OutlineItem {
        let element = |(at, state): (usize, &&str)| {
            let jobs = ["x", "y"].map(|name| job(&format!("e{at}{name}"), state));
            group(&format!("e{at}"), "sequence", jobs.into())
        };
        group("list", "repeat", states.iter().enumerate().map(element).collect())
    }

    /// The ids of the rows, and the numbers of missing steps.
    fn shown(items: &[OutlineItem], address: &Address) -> String {
        let choice = Choice::new(items, address);
        let line = |line: &Line<'_>| match line {
            Line::Step { item, .. } => item.id.clone(),
            Line::More { count, .. } => format!("+{count}"),
        };
        choice.lines.iter().map(line).collect::<Vec<_>>().join(" ")
    }

    fn open(ids: &[&str]) -> Address {
        Address { open: Some(ids.iter().map(|id| (*id).to_owned()).collect()), ..Address::default() }
    }

    #[test]
    fn a_small_request_shows_all_steps_in_their_order() {
        let items = [list(&["COMPLETE", "RUNNING", "FAIL"]), job("z", "PENDING")];
        let whole = "list e0 e0x e0y e1 e1x e1y e2 e2x e2y z";
        assert_eq!(shown(&items, &Address::default()), whole);
        assert_eq!(shown(&items, &open(&[])), "list z");
        assert_eq!(shown(&items, &open(&["list", "e1", "nope"])), "list e0 e1 e1x e1y e2 z");
    }

    #[test]
    fn a_long_list_begins_with_its_problems() {
        let mut states = vec!["COMPLETE"; 30];
        states.extend(vec!["PENDING"; 60]);
        states[70] = "FAIL";
        // The first element that is not complete has place 30, in the third group of 11.
        let rest: Vec<String> = (22..33).map(|at| format!("e{at}")).collect();
        let expected = format!("list e70 e70x e70y {} +78", rest.join(" "));
        assert_eq!(shown(&[list(&states)], &Address::default()), expected);
    }

    #[test]
    fn the_open_job_is_always_shown() {
        let address = Address { job: Some("e80y".to_owned()), ..open(&[]) };
        let shown = shown(&[list(&["COMPLETE"; 90])], &address);
        assert!(shown.starts_with("list e80 e80x e80y e0 e1 "), "{shown}");
        assert!(shown.ends_with(" e10 +78"), "{shown}");
    }

    #[test]
    fn the_rest_follows_in_parts() {
        let items = [list(&["COMPLETE"; 97])];
        let part = |from: usize| {
            let address = Address { within: Some("list".to_owned()), from, ..Address::default() };
            let choice = Choice::new(&items, &address);
            let part = choice.part.unwrap();
            (choice.lines.len(), part.from, part.to, part.total)
        };
        assert_eq!(part(0), (50, 0, 50, 97));
        assert_eq!(part(50), (47, 50, 97, 97));
        assert_eq!(part(970), (50, 0, 50, 97));
    }

    #[test]
    fn no_page_has_many_rows() {
        let items: Vec<OutlineItem> = (0..40).map(|_| list(&["RUNNING"; 250])).collect();
        for address in [Address::default(), open(&["list", "e0", "e1", "e2", "e3", "e4", "e5"])] {
            let rows = Choice::new(&items, &address).lines.len();
            assert!(rows <= ROWS_MAX + 3, "{rows} rows at {address}");
        }
    }
}
