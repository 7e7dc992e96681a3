//! A table with the steps of a request. Groups open and close. Other modules say what is beside the names.

use std::collections::BTreeSet;

use capstan_types::cluster::OutlineItem;
use maud::{Markup, html};

use super::{
    address::Address,
    choice::{Choice, Line, StepRange},
    steps::{is_group, is_list, outcome, style, title},
};
use crate::{
    page::{Block, Row},
    pages::amounts,
    parts::{StatusStyle, icon},
};

/// The deepest level with an indent of its own.
const LEVEL_MAX: usize = 9;

/// Renders the columns beside the names in a request's table of steps.
pub(super) trait Columns {
    /// The cells of the head.
    fn head(&self) -> Markup;

    /// The cells of a step: as many as in the head.
    fn cells(&self, item: &OutlineItem) -> Markup;

    /// The status style of a step, with its word.
    fn style(&self, item: &OutlineItem) -> (StatusStyle, &'static str) {
        style(item)
    }

    /// The text after the name of a group.
    fn about(&self, group: &OutlineItem) -> Markup {
        html! { (size(group)) " · " (counts(group)) }
    }

    /// The text after the type of a job.
    fn note(&self, _job: &OutlineItem) -> Markup {
        html! {}
    }

    /// The address that a job leads to.
    fn link(&self, _job: &OutlineItem) -> Option<Address> {
        None
    }
}

/// A table of steps.
pub(super) struct StepTable<'a> {
    pub(super) choice: &'a Choice<'a>,
    pub(super) address: &'a Address,
    pub(super) columns: &'a dyn Columns,
}

impl StepTable<'_> {
    /// Renders the table. A non-empty `panel` splits it in two, and goes below the row of the open job.
    pub(super) fn blocks(&self, panel: Vec<Block>) -> Vec<Block> {
        let mut blocks = Vec::new();
        if let Some(part) = &self.choice.part {
            blocks.push(Block::new("part", self.part(part)));
        }
        let mut rows: Vec<Row> = self.choice.lines.iter().map(|line| self.row(line)).collect();
        rows.extend(self.choice.part.as_ref().and_then(|part| self.next_part(part)));
        if panel.is_empty() {
            blocks.push(self.table("steps", rows, true));
            return blocks;
        }

        let is_open = |line: &Line<'_>| matches!(line, Line::Step { item, .. } if self.is_open_job(item));
        // If the shown part of a long list does not have the job, the panel is above the rows.
        let rows_above = self.choice.lines.iter().position(is_open).map_or(0, |at| at + 1);
        let rows_below = rows.split_off(rows_above);
        blocks.push(self.table("steps", rows, true));
        blocks.extend(panel);
        blocks.push(self.table("more-steps", rows_below, false));
        blocks
    }

    /// Renders rows as a table of steps. Only the first table of a page shows its head; the class `outside` moves the
    /// others off the screen.
    fn table(&self, id: &str, rows: Vec<Row>, is_first: bool) -> Block {
        Block::list(id, rows, |rows| {
            html! {
                table.steps {
                    thead class=[(!is_first).then_some("outside")] {
                        tr { th { "Step" } (self.columns.head()) }
                    }
                    tbody id={ (id) "-rows" } { (rows) }
                }
            }
        })
    }

    fn row(&self, line: &Line<'_>) -> Row {
        match line {
            Line::Step { item, number, level } => self.step(item, *number, *level),
            Line::More { group, level, count } => {
                let group = group.map_or("", |group| &*group.id);
                let link = self.address.to_steps(group, 0);
                more_row(&format!("more-{group}"), *level, &link, &format!("{count} more"))
            }
        }
    }

    /// Renders the row of a step. The name of a group is a link that opens or closes it. `number` is the position in
    /// a list, and `level` the depth of the indent.
    fn step(&self, item: &OutlineItem, number: Option<usize>, level: usize) -> Row {
        let id = format!("s-{}", item.id);
        let (style, word) = self.columns.style(item);
        let title = title(item, number);
        let name = html! { (icon(style, word)) " " b { (title) } };
        let markup = html! {
            tr id=(id) class=[self.is_open_job(item).then_some("open")] {
                td class={ "l" (level.min(LEVEL_MAX)) } {
                    @if is_group(item) {
                        @let is_open = self.choice.open.contains(&*item.id);
                        a href=(self.toggled(item)) data-key="o" aria-expanded=(is_open) { (name) }
                        " " small { (self.columns.about(item)) (outcome(item)) }
                    } @else {
                        @if let Some(link) = self.columns.link(item) { a href=(link) { (name) } }
                        @else { (name) }
                        " " small { (item.called) (outcome(item)) (self.columns.note(item)) }
                    }
                }
                (self.columns.cells(item))
            }
        };
        Row::new(id, markup)
    }

    fn is_open_job(&self, item: &OutlineItem) -> bool {
        self.address.job.as_ref() == Some(&item.id) && !is_group(item)
    }

    /// Returns the address of this page with `group` opened if it is closed, and closed if it is open. The address
    /// lists all open groups explicitly, and drops the open job if that is inside `group`.
    fn toggled(&self, group: &OutlineItem) -> Address {
        let mut open: BTreeSet<String> = self.choice.open.iter().map(|id| (*id).to_owned()).collect();
        if !open.remove(&group.id) {
            open.insert(group.id.clone());
        }
        let has_open_job = self.choice.path.contains(&*group.id);
        let address = if has_open_job { self.address.without_job() } else { self.address.clone() };
        Address { open: Some(open), ..address }
    }

    /// Renders the range of steps that this page shows, with links to all steps and to the previous page.
    fn part(&self, part: &StepRange<'_>) -> Markup {
        html! {
            nav.part aria-label="Part" {
                a href=(self.address.to_start()) { "All steps" }
                @if let Some(group) = part.group { " › " b { (group.name) } }
                " · " (part.from + 1) "–" (part.to) " of " (part.total)
                @if part.from > 0 {
                    @let page_size = part.to - part.from;
                    @let previous_from = part.from.saturating_sub(page_size);
                    " · " a href=(self.part_from(part, previous_from)) { "Previous" }
                }
            }
        }
    }

    fn next_part(&self, part: &StepRange<'_>) -> Option<Row> {
        let left = part.total - part.to;
        let link = self.part_from(part, part.to);
        (left > 0).then(|| more_row("more-part", 0, &link, &format!("Next, {left} more")))
    }

    fn part_from(&self, part: &StepRange<'_>, from: usize) -> Address {
        self.address.to_steps(part.group.map_or("", |group| &*group.id), from)
    }
}

fn more_row(id: &str, level: usize, link: &Address, text: &str) -> Row {
    let markup = html! {
        tr id=(id) { td class={ "l" (level.min(LEVEL_MAX)) } { a.more href=(link) { (text) } } }
    };
    Row::new(id, markup)
}

/// The number of elements of a list, or the sequence that a group runs.
pub(super) fn size(group: &OutlineItem) -> Markup {
    html! { @if is_list(group) { "× " (group.items.len()) } @else { (group.called) } }
}

/// The number of jobs of a group, and of those that are complete, failed or running.
fn counts(group: &OutlineItem) -> Markup {
    let count = |state: &str| group.counts.get(state).copied().unwrap_or(0);
    let total: u32 = group.counts.values().sum();
    let complete: u32 = count("COMPLETE");
    let failed = count("FAIL") + count("UNKNOWN");
    let running = count("RUNNING");
    html! {
        @if count("PENDING") == total { (amounts::count(total.into(), "job")) }
        @else { (complete) "/" (total) }
        @if failed > 0 { " · " span.bad { (failed) " failed" } }
        @if running > 0 { " · " span.runs { (running) " running" } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::request::samples::{group, job};

    struct Bare;

    impl Columns for Bare {
        fn head(&self) -> Markup {
            html! {}
        }

        fn cells(&self, _: &OutlineItem) -> Markup {
            html! {}
        }
    }

    fn shown(items: &[OutlineItem], address: &Address) -> String {
        let choice = Choice::new(items, address);
        let table = StepTable { choice: &choice, address, columns: &Bare };
        table.blocks(Vec::new()).iter().map(|block| block.markup.0.as_str()).collect()
    }

    #[test]
    fn a_group_says_how_far_it_is_and_leads_to_its_steps() {
        let steps = vec![job("a", "COMPLETE"), job("b", "FAIL"), job("c", "PENDING")];
        let items = [group("g", "sequence", steps)];
        let open = shown(&items, &Address::default());
        assert!(open.contains("<a href=\"?open=\" data-key=\"o\" aria-expanded=\"true\">"), "{open}");
        let counts = "upgrade-host · 1/3 · <span class=\"bad\">1 failed</span>";
        assert!(open.contains(counts), "{open}");
        let closed = shown(&items, &Address { open: Some(BTreeSet::new()), ..Address::default() });
        assert!(closed.contains("<a href=\"?open=g\" data-key=\"o\" aria-expanded=\"false\">"), "{closed}");
        assert!(!closed.contains("s-b"), "{closed}");
    }

    #[test]
    fn a_long_list_leads_to_its_other_elements() {
        let jobs = (0..97).map(|at| job(&format!("j{at}"), "COMPLETE")).collect();
        let items = [group("hosts", "repeat", jobs)];
        let first = shown(&items, &Address::default());
        assert!(first.contains("<a class=\"more\" href=\"?in=hosts\">85 more</a>"), "{first}");
        let part = shown(&items, &Address::default().to_steps("hosts", 0));
        assert!(part.contains(" · 1–50 of 97"), "{part}");
        assert!(part.contains("href=\"?in=hosts&amp;from=50\">Next, 47 more</a>"), "{part}");
    }
}
