//! A bar with a part for each state.

use maud::{Markup, html};

use super::StatusStyle;

/// The width of a bar in its own units.
const WIDTH: u64 = 1_000;
/// The width of its shortest part. A single failure among thousands of jobs must be visible.
const PART_WIDTH_MIN: u64 = 6;

/// A bar whose parts are as long as their numbers; `label` says the same in words. The rest of `total` stays
/// empty.
pub fn bar(parts: &[(StatusStyle, u64)], total: u64, label: &str) -> Markup {
    html! {
        svg.bar viewBox={ "0 0 " (WIDTH) " 6" } preserveAspectRatio="none" role="img" aria-label=(label) {
            title { (label) }
            @for (style, from, width) in lay_out(parts, total) {
                rect class=(style.class()) x=(from) width=(width) height="6" {}
            }
        }
    }
}

/// Returns the style, the start and the width of each part that is not empty, in units of which the bar has
/// [`WIDTH`].
fn lay_out(parts: &[(StatusStyle, u64)], total: u64) -> Vec<(StatusStyle, u64, u64)> {
    let total = total.max(1);
    let mut widths: Vec<(StatusStyle, u64)> = parts
        .iter()
        .filter(|(_, number)| *number > 0)
        .map(|(style, number)| (*style, (number.saturating_mul(WIDTH) / total).max(PART_WIDTH_MIN)))
        .collect();
    // Widening parts to `PART_WIDTH_MIN` may overflow the bar. Take the excess from the longest part.
    let excess = widths.iter().map(|(_, width)| width).sum::<u64>().saturating_sub(WIDTH);
    if let Some((_, longest)) = widths.iter_mut().max_by_key(|(_, width)| *width) {
        *longest = longest.saturating_sub(excess);
    }
    let mut end = 0;
    widths
        .into_iter()
        .map(|(style, width)| {
            let from = end;
            end += width;
            (style, from, width)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_visible_and_none_covers_another() {
        use StatusStyle::{Bad, Good, Runs};

        type Case = (&'static [(StatusStyle, u64)], u64, &'static [(StatusStyle, u64, u64)]);
        let cases: [Case; 5] = [
            (&[], 0, &[]),
            (&[(Good, 3), (Runs, 0)], 6, &[(Good, 0, 500)]),
            (&[(Good, 1), (Bad, 1)], 2, &[(Good, 0, 500), (Bad, 500, 500)]),
            (
                &[(Good, 5_000), (Bad, 1), (Runs, 1_000)],
                10_000,
                &[(Good, 0, 500), (Bad, 500, 6), (Runs, 506, 100)],
            ),
            (&[(Bad, 1), (Good, 99_999)], 100_000, &[(Bad, 0, 6), (Good, 6, 994)]),
        ];
        for (parts, total, expected) in cases {
            assert_eq!(lay_out(parts, total), expected, "{parts:?} of {total}");
        }
    }
}
