//! The graph of a request: nested boxes from left to right. A step that runs for many elements is there once,
//! with a square for each element.
//!
//! * `nodes` merges equal steps, and bounds their number.
//! * `places` gives them sizes and places. These depend only on the steps, so nothing moves while a request
//!   runs.
//! * `boxes` and `squares` write them as rows that are replaced one by one.

mod boxes;
mod nodes;
mod places;
mod squares;
mod tally;
#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeMap;

use capstan_types::{
    cluster::{JobTry, RequestOutline},
    spin_cycle::UtcTime,
};
use maud::html;

use self::{
    boxes::Boxes,
    nodes::{Graph, Node},
    places::{Area, BOX_HEIGHT, NodeLayout, PADDING, Rectangle},
    squares::Elements,
    tally::{StateCounts, WORDS, word},
    text::SMALL,
};
use crate::{
    layout::Line,
    page::{Block, Row},
    parts::{StatusStyle, empty},
};

const ID: &str = "graph";
/// The most squares of a picture, apart from one for each list. In larger lists, a square stands for several
/// elements.
const SQUARES_MAX: usize = 1_800;
/// The most squares with links of their own.
const LINKS_MAX: usize = 120;
/// Narrower pictures need no summary, because most of them is in sight.
const SUMMARY_WIDTH_MIN: i64 = 600;

/// The graph of a request. `tries` are ordered by start. `link` returns the address that opens the job with
/// an id.
pub fn block(
    outline: &RequestOutline,
    tries: &[JobTry],
    now: UtcTime,
    link: &dyn Fn(&str) -> String,
) -> Block {
    if outline.items.is_empty() {
        return Block::new(ID, empty("This request has no jobs.", None));
    }
    let graph = Graph::of(outline);
    let list_lengths = graph.lists();
    let elements: usize = list_lengths.iter().sum();
    let elements_per_square = elements.div_ceil(SQUARES_MAX).max(1);
    let area = Area::of_request(&graph, elements_per_square);

    // A later try of a job replaces an earlier one in the map.
    let newest_tries = tries.iter().map(|tried| (tried.job.as_str(), tried)).collect();
    let mut picture = Picture {
        boxes: Boxes { tries: newest_tries, now, link },
        links_max: if elements <= LINKS_MAX { elements } else { LINKS_MAX / list_lengths.len() },
        groups: Vec::new(),
        lines: String::new(),
        rows: Vec::new(),
        squares: Vec::new(),
        first: BTreeMap::new(),
    };
    let has_summary = area.width >= SUMMARY_WIDTH_MIN;
    let top = if has_summary { BOX_HEIGHT } else { PADDING };
    picture.add(&graph, &area, (PADDING, top), 0);
    let Picture { groups, lines, rows, squares, first, .. } = picture;

    let tally = StateCounts::of(&outline.items.iter().collect::<Vec<_>>());
    let summary = has_summary.then(|| summary(&tally, &first, area.width));
    let rows = summary.into_iter().chain(rows).chain(squares).collect();
    let width = area.width + 2 * PADDING;
    let height = area.height + top + PADDING;
    Block::list(ID, rows, |rows| {
        html! {
            div.graph tabindex="0" role="region"
                aria-label="Graph. The timeline has the same steps as a list." {
                svg width=(width) height=(height) {
                    @for frame in &groups {
                        rect x={ (frame.x) ".5" } y={ (frame.y) ".5" } width=(frame.width - 1)
                            height=(frame.height - 1) {}
                    }
                    path.lines d=(lines) transform="translate(.5 .5)" {}
                    g id={ (ID) "-rows" } { (rows) }
                }
            }
        }
    })
}

struct Picture<'a> {
    boxes: Boxes<'a>,
    /// The most squares of a list with links of their own.
    links_max: usize,
    groups: Vec<Rectangle>,
    /// The path of all lines.
    lines: String,
    /// The boxes and the heads of groups, in the order in which the key Tab goes through them.
    rows: Vec<Row>,
    squares: Vec<Row>,
    /// The ids of the first boxes with jobs of each status style.
    first: BTreeMap<StatusStyle, String>,
}

impl Picture<'_> {
    /// Draws the lines and the nodes of an area whose top left corner is at `(left, top)`, and recurses into groups.
    /// `level` is the depth of nesting.
    fn add(&mut self, graph: &Graph<'_>, area: &Area, (left, top): (i64, i64), level: usize) {
        for line in &area.lines {
            self.lines.push_str(&path(line, left, top));
        }
        let mut nodes: Vec<(&Node<'_>, &NodeLayout)> = graph.nodes.iter().zip(&area.places).collect();
        nodes.sort_by_key(|(_, place)| (place.frame.x, place.frame.y));
        for (node, place) in nodes {
            // A group may have the id of a step inside.
            let id = format!("g{level}-{}", node.steps[0].id);
            let frame = place.frame.moved(left, top);
            // The summary links to the first box of each status style.
            if node.inside.nodes.is_empty() {
                for (style, _) in WORDS.iter().filter(|(style, _)| node.tally.count(*style) > 0) {
                    self.first.entry(*style).or_insert_with(|| id.clone());
                }
            }
            if node.is_box() {
                self.rows.push(self.boxes.step(node, id, frame));
                continue;
            }

            // The node is a group: draw its squares, its frame, its head and the nodes inside.
            let left = frame.x + PADDING;
            if let Some(grid) = place.grid {
                let elements = Elements {
                    steps: &node.elements,
                    is_list: node.times.is_some(),
                    links_max: self.links_max,
                    link: self.boxes.link,
                };
                let top = frame.y + frame.height - PADDING - grid.height();
                self.squares.extend(elements.rows(grid, &id, (left, top)));
            }
            self.groups.push(frame);
            self.rows.push(self.boxes.head(node, id, Rectangle { height: BOX_HEIGHT, ..frame }));
            self.add(&node.inside, &place.inside, (left, frame.y + BOX_HEIGHT), level + 1);
        }
    }
}

/// Returns the SVG path of a line in an area whose top left corner is at `(left, top)`: horizontal, vertical, or
/// horizontal up to its bend and then a curve.
fn path(line: &Line, left: i64, top: i64) -> String {
    let (from_x, from_y) = line.from;
    let (to_x, to_y) = line.to;
    let x = from_x + left;
    let y = from_y + top;
    let bend = line.bend + left;
    let end_x = to_x + left;
    let end_y = to_y + top;
    if y == end_y {
        format!("M{x} {y}H{end_x}")
    } else if x == end_x {
        format!("M{x} {y}V{end_y}")
    } else {
        let middle = (bend + end_x) / 2;
        format!("M{x} {y}H{bend}C{middle} {y} {middle} {end_y} {end_x} {end_y}")
    }
}

/// Renders the number of jobs in each state, as far as `width` has room. Each links to its box in `first_box_ids`,
/// which on a phone may be out of sight.
fn summary(tally: &StateCounts, first_box_ids: &BTreeMap<StatusStyle, String>, width: i64) -> Row {
    let mut left = PADDING;
    let mut parts = Vec::new();
    for (style, id) in first_box_ids {
        let text = format!("{} {}", tally.count(*style), word(*style));
        // The extra pixels are for the icon and the gap before the next part.
        let length = text::width(&text, SMALL) + 36;
        if left + length > width {
            break;
        }
        parts.push((style.class(), id, text, left, length));
        left += length;
    }
    let id = format!("{ID}-summary");
    let markup = html! {
        svg id=(id) width=(width) height=(BOX_HEIGHT) {
            @for (class, id, text, left, length) in parts {
                a class=(class) href={ "#" (id) } {
                    rect.target x=(left) width=(length) height=(BOX_HEIGHT) {}
                    use href={ "#i-" (class) } x=(left) y="12" width="16" height="16" {}
                    text.small x=(left + 22) y="24" { (text) }
                }
            }
        }
    };
    Row::new(id, markup)
}
