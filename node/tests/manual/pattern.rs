//! Compares the output on a page with the real one.
//!
//! `…` alone on a line stands for any number of lines, and elsewhere for any part of one line. The amount of
//! whitespace within a line does not matter, because the width of a column depends on its values.

pub(crate) fn matches(shown: &str, printed: &str) -> bool {
    let lines = |text: &str| -> Vec<Vec<char>> {
        text.lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ").chars().collect())
            .collect()
    };
    glob(&lines(shown), &lines(printed), &vec!['…'], &|shown, printed| {
        glob(shown, printed, &'…', &char::eq)
    })
}

/// Whether `items` match `pattern`, in which `wildcard` stands for any number of items.
fn glob<T: PartialEq>(pattern: &[T], items: &[T], wildcard: &T, is_match: &dyn Fn(&T, &T) -> bool) -> bool {
    match pattern.split_first() {
        None => items.is_empty(),
        Some((first, rest)) if first == wildcard => {
            (0..=items.len()).any(|skipped| glob(rest, &items[skipped..], wildcard, is_match))
        }
        Some((first, rest)) => items
            .split_first()
            .is_some_and(|(item, items)| is_match(first, item) && glob(rest, items, wildcard, is_match)),
    }
}
