//! Helpers for the persistent maps of State.

use imbl::{OrdMap, ordmap::DiffItem};

/// The keys whose values differ, each with its value before and after. Skips the parts that both maps share.
pub(crate) fn diff<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(key, now) => (key, None, Some(now)),
        DiffItem::Update { old: (_, then), new: (key, now) } => (key, Some(then), Some(now)),
        DiffItem::Remove(key, then) => (key, Some(then), None),
    })
}

/// Puts or removes a value, and returns the one before.
pub(crate) fn set_or_remove<K: Ord + Clone, V: Clone>(
    map: &mut OrdMap<K, V>,
    key: K,
    now: Option<V>,
) -> Option<V> {
    match now {
        Some(now) => map.insert(key, now),
        None => map.remove(&key),
    }
}
