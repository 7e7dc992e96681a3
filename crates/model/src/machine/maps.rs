//! Helpers for the persistent maps of State.

use imbl::{OrdMap, ordmap::DiffItem};

/// The keys whose values differ, each with its value before and after. Skips the parts that both maps share.
pub(crate) fn diff<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Update { old: (_, old), new: (key, new) } => (key, Some(old), Some(new)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
    })
}

/// Puts or removes a value, and returns the one before.
pub(crate) fn set_or_remove<K: Ord + Clone, V: Clone>(
    map: &mut OrdMap<K, V>,
    key: K,
    new_value: Option<V>,
) -> Option<V> {
    match new_value {
        Some(new_value) => map.insert(key, new_value),
        None => map.remove(&key),
    }
}
