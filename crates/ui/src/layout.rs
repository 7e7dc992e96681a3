//! Places the boxes of a graph from left to right, and the lines between them. All lengths are in pixels.
//!
//! 1. A box is in the layer behind the last box that it depends on. A line that passes a layer gets a lane in
//!    it.
//! 2. The boxes of a layer keep their order, unless another order has fewer crossings. Such orders follow
//!    the mean places of the neighbours.
//! 3. Each box moves to the height of its neighbours, or as close as the boxes above and below it allow.

/// The space between two layers, in which lines bend.
const LAYER_GAP: i64 = 36;
/// The space between a box and the one below it.
pub(crate) const BOX_GAP: i64 = 12;
/// The most orders of the layers that the layout tries.
const ORDERS_MAX: usize = 8;
/// How often the boxes move to their neighbours on the left, and then to those on the right.
const MOVES: usize = 4;
/// A lane is a box without a size.
const LANE: BoxShape = BoxShape { width: 0, height: 0, enter: 0, leave: 0 };

/// The size of a box in a graph drawing, and where its edges attach, in pixels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BoxShape {
    pub(crate) width: i64,
    pub(crate) height: i64,
    /// The height at which lines reach the left side, counted from the top.
    pub(crate) enter: i64,
    /// The height at which lines leave the right side, counted from the top.
    pub(crate) leave: i64,
}

/// An edge in a graph drawing, from left to right. It is level up to `bend`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) from: (i64, i64),
    pub(crate) bend: i64,
    pub(crate) to: (i64, i64),
}

/// The computed positions of the boxes and edges of a graph drawing, in pixels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GraphLayout {
    pub(crate) width: i64,
    pub(crate) height: i64,
    /// By box: its left and its top.
    pub(crate) corners: Vec<(i64, i64)>,
    pub(crate) lines: Vec<Line>,
}

/// A box or a lane.
struct Item {
    shape: BoxShape,
    layer: usize,
    /// Its neighbours in the layer before.
    before: Vec<usize>,
    /// Its neighbours in the next layer.
    after: Vec<usize>,
}

impl GraphLayout {
    /// Places boxes with these shapes. The second box of each edge depends on the first. Edges that close a
    /// cycle get no line.
    ///
    /// The lines of each box may need a lane in every layer, so the caller bounds the product of both.
    pub(crate) fn new(shapes: &[BoxShape], edges: &[(usize, usize)]) -> Self {
        let items = items(shapes, edges);
        let layers = ordered(&items, shapes.len());
        let tops = tops(&items, &layers);

        let widest =
            |layer: &Vec<usize>| layer.iter().map(|index| items[*index].shape.width).max().unwrap_or(0);
        let widths: Vec<i64> = layers.iter().map(widest).collect();
        let mut lefts = Vec::new();
        let mut next_left = 0;
        for width in &widths {
            lefts.push(next_left);
            next_left += width + LAYER_GAP;
        }

        let connections =
            items.iter().enumerate().flat_map(|(index, item)| item.after.iter().map(move |to| (index, *to)));
        let line = |(index, to): (usize, usize)| {
            let item = &items[index];
            let next = &items[to];
            let left = lefts[item.layer];
            Line {
                from: (left + item.shape.width, tops[index] + item.shape.leave),
                bend: left + widths[item.layer],
                to: (lefts[next.layer], tops[to] + next.shape.enter),
            }
        };
        let bottoms = items.iter().zip(&tops).map(|(item, top)| top + item.shape.height);
        Self {
            width: (next_left - LAYER_GAP).max(0),
            height: bottoms.max().unwrap_or(0),
            corners: (0..shapes.len()).map(|index| (lefts[items[index].layer], tops[index])).collect(),
            lines: connections.map(line).collect(),
        }
    }
}

/// Returns the layer of each node: the length of the longest path that leads to it. An edge of a cycle may lead to the
/// same layer, or back.
pub(crate) fn layers(node_count: usize, edges: &[(usize, usize)]) -> Vec<usize> {
    let mut successors = vec![Vec::new(); node_count];
    // Kahn's algorithm. By node: the number of its incoming edges that were not followed yet.
    let mut in_degree = vec![0_usize; node_count];
    for (from, to) in edges {
        successors[*from].push(*to);
        in_degree[*to] += 1;
    }
    let mut layers = vec![0; node_count];
    let mut ready: Vec<usize> = (0..node_count).filter(|node| in_degree[*node] == 0).collect();
    while let Some(node) = ready.pop() {
        for next in &successors[node] {
            layers[*next] = layers[*next].max(layers[node] + 1);
            in_degree[*next] -= 1;
            if in_degree[*next] == 0 {
                ready.push(*next);
            }
        }
    }
    layers
}

/// Returns an item for each box, followed by the lanes that carry edges across layers, and connects them. Edges that do
/// not lead to a later layer are left out.
fn items(shapes: &[BoxShape], edges: &[(usize, usize)]) -> Vec<Item> {
    let layers = layers(shapes.len(), edges);
    let item = |shape: BoxShape, layer: usize| Item { shape, layer, before: Vec::new(), after: Vec::new() };
    let mut items: Vec<Item> =
        shapes.iter().zip(&layers).map(|(shape, layer)| item(*shape, *layer)).collect();
    // By box: the lanes behind it, one in each layer. All its lines share them.
    let mut lanes: Vec<Vec<usize>> = vec![Vec::new(); shapes.len()];
    for (from, to) in edges.iter().copied().filter(|(from, to)| layers[*from] < layers[*to]) {
        let layers_between = layers[to] - layers[from] - 1;
        while lanes[from].len() < layers_between {
            let before = lanes[from].last().copied().unwrap_or(from);
            let lane = items.len();
            let layer = items[before].layer + 1;
            items.push(item(LANE, layer));
            connect(&mut items, before, lane);
            lanes[from].push(lane);
        }
        let before = if layers_between == 0 { from } else { lanes[from][layers_between - 1] };
        connect(&mut items, before, to);
    }
    items
}

fn connect(items: &mut [Item], from: usize, to: usize) {
    items[from].after.push(to);
    items[to].before.push(from);
}

/// Returns the items of each layer from top to bottom, in the order with the fewest crossings among those tried. The
/// first `box_count` items are boxes, and the others are lanes.
fn ordered(items: &[Item], box_count: usize) -> Vec<Vec<usize>> {
    let layer_count = items.iter().map(|item| item.layer + 1).max().unwrap_or(0);
    let mut layers = vec![Vec::new(); layer_count];
    // Lanes come first, because the largest boxes reach far down.
    for index in (box_count..items.len()).chain(0..box_count) {
        layers[items[index].layer].push(index);
    }

    let mut best = layers.clone();
    let mut fewest_crossings = crossings(items, &layers);
    for attempt in 0..ORDERS_MAX {
        if fewest_crossings == 0 {
            break;
        }
        let is_forward = attempt % 2 == 0;
        reorder(items, &mut layers, is_forward);
        let crossing_count = crossings(items, &layers);
        if crossing_count < fewest_crossings {
            best = layers.clone();
            fewest_crossings = crossing_count;
        }
    }
    best
}

/// Orders each layer by the mean places of its neighbours on one side, beginning on that side.
fn reorder(items: &[Item], layers: &mut [Vec<usize>], is_forward: bool) {
    let mut places = places(items.len(), layers);
    let count = layers.len();
    for step in 0..count {
        let layer = &mut layers[if is_forward { step } else { count - 1 - step }];
        layer.sort_by_cached_key(|index| {
            let neighbours = if is_forward { &items[*index].before } else { &items[*index].after };
            let sum: usize = neighbours.iter().map(|neighbour| places[*neighbour]).sum();
            // In thousandths of a place.
            if neighbours.is_empty() { places[*index] * 1_000 } else { sum * 1_000 / neighbours.len() }
        });
        for (position, index) in layer.iter().enumerate() {
            places[*index] = position;
        }
    }
}

/// Returns the position of each item within its layer, indexed by item.
fn places(items: usize, layers: &[Vec<usize>]) -> Vec<usize> {
    let mut places = vec![0; items];
    for (position, at) in layers.iter().flat_map(|layer| layer.iter().enumerate()) {
        places[*at] = position;
    }
    places
}

/// Counts the crossings of lines. Two lines cross if their ends have the opposite order of their starts.
fn crossings(items: &[Item], layers: &[Vec<usize>]) -> usize {
    let places = places(items.len(), layers);
    // List the end positions of the lines that leave a layer, in the order of their starts. Each inversion in that list
    // is a crossing.
    let in_layer = |layer: &Vec<usize>| {
        let ends = layer.iter().flat_map(|at| {
            let mut ends: Vec<usize> = items[*at].after.iter().map(|next| places[*next]).collect();
            ends.sort_unstable();
            ends
        });
        inversions(&ends.collect::<Vec<usize>>())
    };
    layers.iter().map(in_layer).sum()
}

/// The number of pairs in descending order.
fn inversions(values: &[usize]) -> usize {
    // A Fenwick tree counts the values so far, up to any limit.
    let mut counts = vec![0_usize; values.iter().max().map_or(0, |max| max + 2)];
    let mut inversions = 0;
    for (values_before, value) in values.iter().enumerate() {
        // Query how many earlier values are not greater. Each step clears the lowest set bit of the index.
        let mut index = value + 1;
        let mut not_greater = 0;
        while index > 0 {
            not_greater += counts[index];
            index &= index - 1;
        }
        inversions += values_before - not_greater;

        // Add the value. Each step adds the lowest set bit to the index.
        index = value + 1;
        while index < counts.len() {
            counts[index] += 1;
            index += index & index.wrapping_neg();
        }
    }
    inversions
}

/// Returns the top of each item, after aligning the layers with their neighbours in alternating directions. The highest
/// top is 0.
fn tops(items: &[Item], layers: &[Vec<usize>]) -> Vec<i64> {
    let mut tops = vec![0; items.len()];
    for step in 0..=2 * MOVES {
        let is_forward = step % 2 == 0;
        if is_forward {
            for layer in layers {
                align_with_neighbours(items, layer, is_forward, &mut tops);
            }
        } else {
            for layer in layers.iter().rev() {
                align_with_neighbours(items, layer, is_forward, &mut tops);
            }
        }
    }
    let highest = tops.iter().min().copied().unwrap_or(0);
    tops.iter().map(|top| top - highest).collect()
}

/// Moves the items of a layer to the mean height of their neighbours on one side. Those that would overlap
/// become a block, which moves to the mean of their desired places.
fn align_with_neighbours(items: &[Item], layer: &[usize], is_forward: bool, tops: &mut [i64]) {
    let preferred_top = |index: usize| {
        let item = &items[index];
        let (neighbours, port) =
            if is_forward { (&item.before, item.shape.enter) } else { (&item.after, item.shape.leave) };
        if neighbours.is_empty() {
            return tops[index];
        }
        let port_of = |shape: &BoxShape| if is_forward { shape.leave } else { shape.enter };
        let sum: i64 = neighbours.iter().map(|next| tops[*next] + port_of(&items[*next].shape)).sum();
        sum.div_euclid(neighbours.len() as i64) - port
    };
    let preferred_tops: Vec<i64> = layer.iter().map(|index| preferred_top(*index)).collect();

    // Each block: the sum of the desired places, less the space that the items above need, and the
    // number of items.
    let mut blocks: Vec<(i64, i64)> = Vec::new();
    let mut height_above = 0;
    for (index, preferred_top) in layer.iter().zip(preferred_tops) {
        let mut sum = preferred_top - height_above;
        let mut count = 1;
        // The block above overlaps this one if its mean is greater.
        while let Some((sum_above, count_above)) = blocks.last().copied()
            && sum_above * count > sum * count_above
        {
            blocks.pop();
            sum += sum_above;
            count += count_above;
        }
        blocks.push((sum, count));
        height_above += items[*index].shape.height + BOX_GAP;
    }

    // Stack the items of each block, beginning at its mean.
    let mut unplaced = layer.iter();
    height_above = 0;
    for (sum, count) in blocks {
        for index in unplaced.by_ref().take(count as usize) {
            tops[*index] = sum.div_euclid(count) + height_above;
            height_above += items[*index].shape.height + BOX_GAP;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use proptest::{collection::vec, prelude::*};

    use super::*;

    const BOX: BoxShape = BoxShape { width: 100, height: 40, enter: 20, leave: 20 };

    #[test]
    fn a_diamond_is_even() {
        let layout = GraphLayout::new(&[BOX; 4], &[(0, 1), (0, 2), (1, 3), (2, 3)]);
        assert_eq!(layout.corners, [(0, 26), (136, 0), (136, 52), (272, 26)]);
        assert_eq!((layout.width, layout.height), (372, 92));
        assert_eq!(layout.lines[0], Line { from: (100, 46), bend: 100, to: (136, 20) });
    }

    #[test]
    fn a_line_passes_above_the_boxes_between_its_ends() {
        let large = BoxShape { height: 400, ..BOX };
        let layout = GraphLayout::new(&[BOX, large, BOX], &[(0, 1), (1, 2), (0, 2)]);
        let lane = layout.lines.iter().find(|line| line.from.0 == 136).expect("a line starts in the lane");
        assert!(lane.from.1 < layout.corners[1].1, "{layout:?}");
    }

    #[test]
    fn an_order_without_crossings_is_found() {
        let items = items(&[BOX; 6], &[(0, 5), (1, 4), (2, 3)]);
        assert_eq!(inversions(&[2, 1, 0]), 3);
        assert_eq!(inversions(&[]), 0);
        assert_eq!(crossings(&items, &ordered(&items, 6)), 0);
    }

    #[test]
    fn cycles_are_placed_too() {
        let layout = GraphLayout::new(&[BOX; 4], &[(0, 1), (1, 2), (2, 1), (3, 3)]);
        assert_eq!(layout.corners.len(), 4);
        assert_eq!(GraphLayout::new(&[], &[]).height, 0);
    }

    /// An optimised build takes a tenth of a second. The bound allows for a debug build on a busy machine.
    #[test]
    fn ten_thousand_boxes_take_a_moment() {
        let count = 10_000;
        let around = (1..count - 1).flat_map(|at| [(0, at), (at, count - 1)]);
        let flat: Vec<(usize, usize)> = around.collect();
        let woven: Vec<(usize, usize)> =
            (0..5_000).flat_map(|at| [(at, 5_000 + at * 7 % 5_000), (at, 5_000 + at * 13 % 5_000)]).collect();
        for edges in [flat, woven] {
            let start = Instant::now();
            let layout = GraphLayout::new(&vec![BOX; count], &edges);
            assert_eq!(layout.lines.len(), edges.len());
            assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
        }
    }

    proptest! {
        #[test]
        fn boxes_never_overlap_and_follow_those_they_depend_on(
            heights in vec(1_i64..300, 1..40),
            pairs in vec((0_usize..40, 0_usize..40), 0..80),
        ) {
            let count = heights.len();
            let shapes: Vec<BoxShape> = heights.iter().map(|height| BoxShape { height: *height, ..BOX }).collect();
            let pairs = pairs.into_iter().map(|(one, other)| (one % count, other % count));
            let forward = pairs.filter(|(one, other)| one != other);
            let edges: Vec<(usize, usize)> =
                forward.map(|(one, other)| (one.min(other), one.max(other))).collect();
            let layout = GraphLayout::new(&shapes, &edges);
            for (from, to) in edges {
                prop_assert!(layout.corners[from].0 < layout.corners[to].0);
            }
            let boxes = layout.corners.iter().zip(&heights);
            let mut boxes: Vec<(i64, i64, i64)> =
                boxes.map(|((left, top), height)| (*left, *top, *height)).collect();
            boxes.sort_unstable();
            for pair in boxes.windows(2) {
                let (left, top, height) = pair[0];
                let (next_left, next_top, _) = pair[1];
                prop_assert!(left < next_left || top + height + BOX_GAP <= next_top, "{:?}", layout);
            }
        }
    }
}
