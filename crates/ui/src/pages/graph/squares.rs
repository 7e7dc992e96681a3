//! The elements of a list as squares in the colours of their states.
//!
//! Thousands of links would make a large page. So in a long list, only elements that run or need a person
//! have links of their own. The others of a row share one.

use std::collections::BTreeMap;

use capstan_types::cluster::OutlineItem;
use maud::{Markup, html};

use super::tally::{linked_job_id, style_of, word};
use crate::{page::Row, pages::request::steps::title, parts::StatusStyle};

/// The usual width of a grid, in pixels.
const WIDTH: usize = 384;
/// The size of a square with the gap behind it, in pixels.
const PITCH: usize = 8;
/// The same in a grid with few squares.
const LARGE_PITCH: usize = 14;
const GAP: usize = 2;
/// The most squares that are large.
const LARGE_MAX: usize = 240;

/// The dimensions of the grid of squares that shows the elements of a list in a request's graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SquareGrid {
    /// The number of elements for which a square stands.
    each: usize,
    squares: usize,
    columns: usize,
    pitch: usize,
}

/// The steps that a request's graph shows as a grid of coloured squares.
pub(super) struct Elements<'a> {
    pub(super) steps: &'a [&'a OutlineItem],
    /// Whether they run the same step. Some may have no name of their own then.
    pub(super) is_list: bool,
    /// The most squares with links of their own.
    pub(super) links_max: usize,
    pub(super) link: &'a dyn Fn(&str) -> String,
}

struct Square<'a> {
    steps: &'a [&'a OutlineItem],
    /// The place of its first element.
    from: usize,
    style: StatusStyle,
    has_link: bool,
}

impl SquareGrid {
    /// Lays out a grid with one square for every `each` elements. `pitch`, the distance from one square to the next, is
    /// smaller if there are many.
    pub(super) fn new(elements: usize, each: usize) -> Self {
        let squares = elements.div_ceil(each);
        let pitch = if squares > LARGE_MAX { PITCH } else { LARGE_PITCH };
        Self { each, squares, columns: squares.min(WIDTH / pitch), pitch }
    }

    /// The grid in a group of this width.
    pub(super) fn fit(self, width: i64) -> Self {
        Self { columns: (width as usize / self.pitch).clamp(1, self.squares), ..self }
    }

    pub(super) fn width(self) -> i64 {
        (self.columns * self.pitch) as i64
    }

    pub(super) fn height(self) -> i64 {
        (self.squares.div_ceil(self.columns) * self.pitch) as i64
    }
}

impl Elements<'_> {
    /// Renders a grid of squares with its top left corner at `(x, y)`, as one `svg` element for each row. Their ids
    /// begin with `id`.
    pub(super) fn rows(&self, grid: SquareGrid, id: &str, (x, y): (i64, i64)) -> Vec<Row> {
        let squares = self.squares(grid.each);
        let steps = self.steps.chunks(grid.columns * grid.each);
        let rows = squares.chunks(grid.columns).zip(steps).enumerate().map(|(row_index, (squares, steps))| {
            let id = format!("{id}-{row_index}");
            let markup = html! {
                svg.squares.large[grid.pitch == LARGE_PITCH] id=(id) x=(x) y=(y + (row_index * grid.pitch) as i64)
                    width=(grid.width()) height=(grid.pitch) { (self.row(squares, steps, grid.pitch)) }
            };
            Row::new(id, markup)
        });
        rows.collect()
    }

    /// Returns one square for every `each` elements. At most `links_max` get their own link, the most urgent first.
    fn squares(&self, each: usize) -> Vec<Square<'_>> {
        let parts = self.steps.chunks(each).enumerate();
        let mut squares: Vec<Square<'_>> = parts
            .map(|(index, steps)| Square {
                steps,
                from: index * each,
                style: style_of(steps),
                has_link: false,
            })
            .collect();
        let all_get_links = squares.len() <= self.links_max;
        // Styles are ordered by urgency, the most urgent first.
        let is_urgent = |index: usize| squares[index].style < StatusStyle::Good;
        let mut linked: Vec<usize> =
            (0..squares.len()).filter(|index| all_get_links || is_urgent(*index)).collect();
        linked.sort_by_key(|index| squares[*index].style);
        for index in linked.into_iter().take(self.links_max) {
            squares[index].has_link = true;
        }
        squares
    }

    /// Draws one row of squares. Those without their own link share one link, and one SVG path for each colour.
    fn row(&self, squares: &[Square<'_>], steps: &[&OutlineItem], pitch: usize) -> Markup {
        let mut shared = BTreeMap::<StatusStyle, String>::new();
        let mut linked = Vec::new();
        let mut column = 0;
        // Adjacent squares of one colour, without their own links, are drawn as one line whose dashes are the squares.
        let share_line =
            |one: &Square<'_>, next: &Square<'_>| !one.has_link && !next.has_link && one.style == next.style;
        for run in squares.chunk_by(share_line) {
            let x = column * pitch;
            let y = (pitch - GAP) / 2;
            let width = run.len() * pitch - GAP;
            let path = format!("M{x} {y}h{width}");
            if run[0].has_link {
                linked.push((&run[0], path));
            } else {
                shared.entry(run[0].style).or_default().push_str(&path);
            }
            column += run.len();
        }
        // `tabindex="-1"` makes the Tab key skip all squares except those that failed or need approval.
        html! {
            @if !shared.is_empty() {
                a href=((self.link)(linked_job_id(steps, squares[0].style))) tabindex="-1" {
                    title { (self.names(steps, squares[0].from)) }
                    @for (style, path) in &shared { path class=(style.class()) d=(path) {} }
                }
            }
            @for (square, path) in linked {
                a class=(square.style.class()) href=((self.link)(linked_job_id(square.steps, square.style)))
                    tabindex=[(square.style > StatusStyle::Asks).then_some("-1")] {
                    title { (self.names(square.steps, square.from)) ": " (word(square.style)) }
                    path d=(path) {}
                }
            }
        }
    }

    /// Names a range of elements as `FIRST to LAST`. `from` is the position of the first one in its list.
    fn names(&self, steps: &[&OutlineItem], from: usize) -> String {
        let name = |at: usize| title(steps[at], self.is_list.then_some(from + at + 1));
        let last = steps.len() - 1;
        if last == 0 { name(0) } else { format!("{} to {}", name(0), name(last)) }
    }
}
