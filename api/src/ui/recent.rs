//! A bounded cache with two generations, which approximates LRU.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

/// The most values in a generation.
const REMEMBERED_MAX: usize = 500;

/// A cache of recently used values.
pub(super) struct Recent<K, T>(Mutex<Generations<K, T>>);

struct Generations<K, T> {
    new: BTreeMap<K, Arc<T>>,
    /// Dropped when `new` is full again.
    old: BTreeMap<K, Arc<T>>,
}

impl<K, T> Default for Recent<K, T> {
    fn default() -> Self {
        Self(Mutex::new(Generations { new: BTreeMap::new(), old: BTreeMap::new() }))
    }
}

impl<K: Ord, T> Recent<K, T> {
    /// Returns a cached value. A value from the old generation moves to the new one, so that it is not evicted next.
    pub(super) fn get(&self, key: K) -> Option<Arc<T>> {
        let mut generations = self.lock();
        if let Some(known) = generations.new.get(&key) {
            return Some(Arc::clone(known));
        }
        let known = generations.old.remove(&key)?;
        Some(generations.add(key, known))
    }

    pub(super) fn add(&self, key: K, value: T) -> Arc<T> {
        self.lock().add(key, Arc::new(value))
    }

    fn lock(&self) -> MutexGuard<'_, Generations<K, T>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl<K: Ord, T> Generations<K, T> {
    /// Adds a value to the new generation. If that is full, it first replaces the old generation, whose values are
    /// evicted.
    fn add(&mut self, key: K, value: Arc<T>) -> Arc<T> {
        if self.new.len() >= REMEMBERED_MAX {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(key, Arc::clone(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stay_as_long_as_they_are_used() {
        let recent = Recent::default();
        for number in 0..5 * REMEMBERED_MAX {
            recent.add(number, number);
            assert_eq!(recent.get(0).as_deref(), Some(&0), "after {number} others");
        }
        assert_eq!(recent.get(1), None);
        let generations = recent.lock();
        assert!(generations.new.len() + generations.old.len() <= 2 * REMEMBERED_MAX);
    }
}
