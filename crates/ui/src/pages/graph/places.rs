//! The sizes and the places of the nodes.
//!
//! The steps of a request stand from left to right. So do those of a group, but consecutive ones stand in a
//! column.

use std::iter;

use super::{
    nodes::{Graph, Node},
    squares::SquareGrid,
    text::{self, NAME, SMALL},
};
use crate::layout::{BOX_GAP, BoxShape, GraphLayout, Line};

/// The height of a box and of the head of a group, in pixels. A finger can hit it.
pub(super) const BOX_HEIGHT: i64 = 40;
/// The space between the border of a group and what is inside.
pub(super) const PADDING: i64 = 12;
/// Where the texts of a box begin, right of its icon.
pub(super) const TEXT_LEFT: i64 = 30;
/// The widest name.
pub(super) const NAME_WIDTH_MAX: i64 = 220;
/// The least room for the texts of a box. The state of the box always fits.
const TEXT_WIDTH_MIN: i64 = 130;
/// How far below the top of a box or a group lines meet it.
const PORT: i64 = BOX_HEIGHT / 2;
/// The place of the lines in a column, below the icons.
const STEM_LEFT: i64 = 16;
/// The most steps of a column.
const COLUMN_MAX: usize = 10;

/// A rectangle in a graph drawing, relative to the area around it or to the whole picture.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Rectangle {
    pub(super) x: i64,
    pub(super) y: i64,
    pub(super) width: i64,
    pub(super) height: i64,
}

/// The layout of the nodes and edges of a request's graph, or of one group in it.
#[derive(Debug, Default)]
pub(super) struct Area {
    pub(super) width: i64,
    pub(super) height: i64,
    /// By node.
    pub(super) places: Vec<NodeLayout>,
    pub(super) lines: Vec<Line>,
    is_column: bool,
}

/// The position and inner layout of one node in the drawing of a request's graph.
#[derive(Debug, Default)]
pub(super) struct NodeLayout {
    pub(super) frame: Rectangle,
    /// The nodes inside a group, below its head.
    pub(super) inside: Area,
    /// The squares of a list, at its bottom.
    pub(super) grid: Option<SquareGrid>,
}

impl Rectangle {
    pub(super) fn moved(self, x: i64, y: i64) -> Self {
        Self { x: self.x + x, y: self.y + y, ..self }
    }
}

impl Area {
    /// The area of a request. Each square stands for this many elements.
    pub(super) fn of_request(graph: &Graph<'_>, elements_per_square: usize) -> Self {
        let columns: Vec<Vec<usize>> = (0..graph.nodes.len()).map(|node| vec![node]).collect();
        Self::new(graph, &columns, elements_per_square)
    }

    /// Lays out a graph whose nodes are grouped into columns. Each of `columns` lists its nodes from top to bottom.
    fn new(graph: &Graph<'_>, columns: &[Vec<usize>], elements_per_square: usize) -> Self {
        let mut places: Vec<NodeLayout> =
            graph.nodes.iter().map(|node| NodeLayout::of(node, elements_per_square)).collect();

        // Stack the nodes of each column. The layout treats a column as one box.
        let mut column_of = vec![0; places.len()];
        let mut shapes = Vec::new();
        for (column_index, column) in columns.iter().enumerate() {
            let width = column.iter().map(|node| places[*node].frame.width).max().unwrap_or(0);
            let mut height = 0;
            let mut last_top = 0;
            for node in column {
                column_of[*node] = column_index;
                let place = &mut places[*node];
                place.widen(width);
                place.frame.y = height;
                last_top = height;
                height += place.frame.height + BOX_GAP;
            }
            let leave = last_top + PORT;
            shapes.push(BoxShape { width, height: height - BOX_GAP, enter: PORT, leave });
        }

        // Place the columns, and move their nodes with them.
        let edges = graph.edges.iter().map(|(from, to)| (column_of[*from], column_of[*to]));
        let layout = GraphLayout::new(&shapes, &edges.filter(|(from, to)| from != to).collect::<Vec<_>>());
        for (place, column) in places.iter_mut().zip(&column_of) {
            let (x, y) = layout.corners[*column];
            place.frame = place.frame.moved(x, y);
        }

        // Vertical lines connect the nodes within a column.
        let stems = columns.iter().flat_map(|column| column.windows(2)).map(|pair| {
            let upper = places[pair[0]].frame;
            let lower = places[pair[1]].frame;
            let x = upper.x + STEM_LEFT;
            Line { from: (x, upper.y + upper.height), bend: x, to: (x, lower.y) }
        });
        let lines = stems.chain(layout.lines).collect();
        Self { width: layout.width, height: layout.height, places, lines, is_column: columns.len() == 1 }
    }

    /// Widens the nodes to this width, if they stand in a single column.
    fn widen(&mut self, width: i64) {
        if self.is_column && width > self.width {
            self.width = width;
            for place in &mut self.places {
                place.widen(width);
            }
        }
    }
}

impl NodeLayout {
    /// Computes the size of a node. The caller sets the position.
    fn of(node: &Node<'_>, elements_per_square: usize) -> Self {
        if node.is_box() { Self::of_box(node) } else { Self::of_group(node, elements_per_square) }
    }

    /// A box fits its name, and the remark below it with the longest duration.
    fn of_box(node: &Node<'_>) -> Self {
        let longest_duration = " · 59m 59s";
        let remark_width = text::width(node.called, SMALL) + text::width(longest_duration, SMALL);
        let remark_width = remark_width.min(NAME_WIDTH_MAX);
        let text_width = name_width(node).max(remark_width).max(TEXT_WIDTH_MIN);
        let width = TEXT_LEFT + text_width + PADDING;
        Self { frame: Rectangle { width, height: BOX_HEIGHT, ..Rectangle::default() }, ..Self::default() }
    }

    /// A group fits its head, its inner nodes and its grid of squares.
    fn of_group(node: &Node<'_>, elements_per_square: usize) -> Self {
        let mut inside = Area::new(&node.inside, &columns(&node.inside), elements_per_square);
        let grid =
            (!node.elements.is_empty()).then(|| SquareGrid::new(node.elements.len(), elements_per_square));
        // `TEXT_LEFT` includes the left padding, which the frame adds below.
        let head_width = TEXT_LEFT - PADDING + name_width(node) + text::width(&widest_remark(node), SMALL);
        let width = head_width.max(inside.width).max(grid.map_or(0, SquareGrid::width));
        inside.widen(width);
        let grid = grid.map(|grid| grid.fit(width));
        let part_heights = [inside.height, grid.map_or(0, SquareGrid::height)];
        let content_height: i64 =
            part_heights.into_iter().filter(|height| *height > 0).map(|height| height + PADDING).sum();
        let frame = Rectangle {
            width: width + 2 * PADDING,
            height: BOX_HEIGHT + content_height,
            ..Rectangle::default()
        };
        Self { frame, inside, grid }
    }

    fn widen(&mut self, width: i64) {
        self.frame.width = width;
        self.inside.widen(width - 2 * PADDING);
    }
}

fn name_width(node: &Node<'_>) -> i64 {
    let times = node.times.map_or(0, |times| text::width(&format!(" × {times}"), NAME));
    text::width(&node.name, NAME).min(NAME_WIDTH_MAX) + times
}

/// Returns the longest text that may follow the name of a group, to reserve room for it. For a list, it uses the
/// highest possible value for both counts.
fn widest_remark(node: &Node<'_>) -> String {
    let count = node.elements.len();
    let called = text::cut(node.called, SMALL, NAME_WIDTH_MAX);
    if count > 0 { format!(" · {count} complete · {count} failed") } else { format!(" · {called}") }
}

/// Splits the nodes of a group into columns: chains of consecutive nodes, each with at most [`COLUMN_MAX`].
fn columns(graph: &Graph<'_>) -> Vec<Vec<usize>> {
    let count = graph.nodes.len();
    let mut predecessors = vec![Vec::new(); count];
    let mut successors = vec![Vec::new(); count];
    for (from, to) in &graph.edges {
        predecessors[*to].push(*from);
        successors[*from].push(*to);
    }
    // Two nodes are consecutive if nothing else depends on the first, and the second on nothing else.
    let next = |node: &usize| match successors[*node][..] {
        [next] if predecessors[next].len() == 1 => Some(next),
        _ => None,
    };
    let begins_chain =
        |node: &usize| !matches!(predecessors[*node][..], [only] if successors[only].len() == 1);
    let mut columns = Vec::new();
    for first in (0..count).filter(begins_chain) {
        let chain: Vec<usize> = iter::successors(Some(first), next).collect();
        columns.extend(chain.chunks(COLUMN_MAX).map(<[usize]>::to_vec));
    }
    columns
}
