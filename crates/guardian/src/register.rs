//! The keys that were started in this incarnation, so that none is started twice, even if events or actors
//! were lost.
//!
//! A key is entered in the same turn in which its process is made. It stays until its end is acknowledged,
//! and then becomes a tombstone. The register does not keep the reports of ends: the node has them, and
//! [`crate::kept_tries`] has those that must outlast it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::protocol::{ProcessStage, StartResponse, key::ProcessKey};

/// The most tombstones. After an acknowledgement the replicated state no longer shows the try as running. So
/// a tombstone only guards against start messages that were under way, and this many cover minutes of them.
const TOMBSTONES_MAX: usize = 65_536;

/// The table of processes started since the node's last start, which ensures that none starts twice. `P` represents a
/// running process.
#[derive(Debug)]
pub struct Register<P> {
    entries: BTreeMap<ProcessKey, Entry<P>>,
    tombstones: BTreeSet<ProcessKey>,
    /// The same tombstones, oldest first.
    tombstone_order: VecDeque<ProcessKey>,
}

#[derive(Debug)]
enum Entry<P> {
    Running(P),
    Ended,
}

impl<P> Default for Register<P> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), tombstones: BTreeSet::new(), tombstone_order: VecDeque::new() }
    }
}

impl<P> Register<P> {
    /// Whether `key` may be entered. Otherwise returns the response for the node.
    pub fn check_vacant(&self, key: &ProcessKey) -> Result<(), StartResponse> {
        match self.entries.get(key) {
            Some(Entry::Running(_)) => Err(StartResponse::Registered(ProcessStage::Running)),
            Some(Entry::Ended) => Err(StartResponse::Registered(ProcessStage::Ended)),
            None if self.tombstones.contains(key) => Err(StartResponse::Settled),
            None => Ok(()),
        }
    }

    pub fn enter(&mut self, key: ProcessKey, process: P) {
        let before = self.entries.insert(key, Entry::Running(process));
        assert!(before.is_none(), "{key} was entered twice");
    }

    /// Enters a key whose process could not be made.
    pub fn enter_ended(&mut self, key: ProcessKey) {
        let before = self.entries.insert(key, Entry::Ended);
        assert!(before.is_none(), "{key} was entered twice");
    }

    pub fn running_mut(&mut self, key: &ProcessKey) -> Option<&mut P> {
        match self.entries.get_mut(key) {
            Some(Entry::Running(process)) => Some(process),
            Some(Entry::Ended) | None => None,
        }
    }

    /// The running processes, in order of their keys.
    pub fn running(&self) -> impl Iterator<Item = (ProcessKey, &P)> {
        self.entries.iter().filter_map(|(key, entry)| match entry {
            Entry::Running(process) => Some((*key, process)),
            Entry::Ended => None,
        })
    }

    pub fn all_running_mut(&mut self) -> impl Iterator<Item = (ProcessKey, &mut P)> {
        self.entries.iter_mut().filter_map(|(key, entry)| match entry {
            Entry::Running(process) => Some((*key, process)),
            Entry::Ended => None,
        })
    }

    /// Notes the end of a running process, and returns the process.
    pub fn end(&mut self, key: &ProcessKey) -> Option<P> {
        let entry = self.entries.get_mut(key)?;
        match std::mem::replace(entry, Entry::Ended) {
            Entry::Running(process) => Some(process),
            Entry::Ended => None,
        }
    }

    /// Replaces the entry of an ended process with a tombstone, which keeps its key from starting again. Drops the
    /// oldest tombstone if there are too many.
    pub fn forget(&mut self, key: &ProcessKey) {
        if !matches!(self.entries.get(key), Some(Entry::Ended)) {
            return;
        }
        self.entries.remove(key);
        if self.tombstones.insert(*key) {
            self.tombstone_order.push_back(*key);
        }
        if self.tombstone_order.len() > TOMBSTONES_MAX
            && let Some(oldest) = self.tombstone_order.pop_front()
        {
            self.tombstones.remove(&oldest);
        }
    }

    /// Frees the key of an ended process.
    pub fn remove(&mut self, key: &ProcessKey) {
        self.entries.remove(key);
    }

    /// Forgets all keys for which `is_kept` is false, and all tombstones, so that the next incarnation can use those
    /// keys again.
    pub fn keep_only(&mut self, is_kept: impl Fn(&ProcessKey) -> bool) {
        self.entries.retain(|key, _| is_kept(key));
        self.tombstones.clear();
        self.tombstone_order.clear();
    }

    /// Every key with its stage, in order.
    pub fn list(&self) -> Vec<(ProcessKey, ProcessStage)> {
        let stage = |entry: &Entry<P>| match entry {
            Entry::Running(_) => ProcessStage::Running,
            Entry::Ended => ProcessStage::Ended,
        };
        self.entries.iter().map(|(key, entry)| (*key, stage(entry))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_vacant_once() {
        let key = ProcessKey::Call(1);
        let mut register = Register::default();
        assert_eq!(register.check_vacant(&key), Ok(()));
        register.enter(key, "process");
        assert_eq!(register.check_vacant(&key), Err(StartResponse::Registered(ProcessStage::Running)));
        register.forget(&key);
        assert_eq!(register.list(), [(key, ProcessStage::Running)], "a running process is not forgotten");
        assert_eq!(register.end(&key), Some("process"));
        assert_eq!(register.check_vacant(&key), Err(StartResponse::Registered(ProcessStage::Ended)));
        assert_eq!(register.list(), [(key, ProcessStage::Ended)]);
        assert_eq!(register.end(&key), None);
        register.forget(&key);
        assert_eq!(register.check_vacant(&key), Err(StartResponse::Settled));
        assert_eq!(register.list(), []);
    }

    #[test]
    fn tombstones_are_bounded() {
        let mut register = Register::default();
        for number in 0..=TOMBSTONES_MAX as u64 {
            let key = ProcessKey::Call(number);
            register.enter(key, ());
            register.end(&key);
            register.forget(&key);
        }
        assert_eq!(register.tombstones.len(), TOMBSTONES_MAX);
        assert_eq!(register.check_vacant(&ProcessKey::Call(0)), Ok(()));
        assert_eq!(register.check_vacant(&ProcessKey::Call(1)), Err(StartResponse::Settled));
    }
}
