//! The directories and files that a power cut leaves.

use std::collections::{BTreeMap, VecDeque};

use rand::{RngExt, rngs::SmallRng};

use super::{Dir, File, Files, Node, ROOT, apply_name_changes};

impl Files {
    /// Keeps all synced data, and a random prefix of the unsynced changes of each directory, file and engine.
    pub(in crate::disk) fn lose_unsynced(&mut self, rng: &mut SmallRng) {
        let loses = Loses::draw(rng);
        for node in self.inodes.values_mut() {
            match node {
                Node::Dir(dir) => dir.lose_unsynced(loses, rng),
                Node::File(file) => file.lose_unsynced(loses, rng),
            }
        }
        self.drop_unreachable();
    }

    /// Deletes the inodes that no path from the root leads to.
    fn drop_unreachable(&mut self) {
        let mut reached = BTreeMap::new();
        let mut queue = VecDeque::from([ROOT]);
        while let Some(inode) = queue.pop_front() {
            let Some(node) = self.inodes.remove(&inode) else { continue };
            if let Node::Dir(dir) = &node {
                queue.extend(dir.names.values());
            }
            reached.insert(inode, node);
        }
        self.inodes = reached;
    }
}

impl Dir {
    fn lose_unsynced(&mut self, loses: Loses, rng: &mut SmallRng) {
        let kept = loses.kept(self.pending.len(), rng);
        for steps in self.pending.drain(..).take(kept) {
            apply_name_changes(&mut self.durable, &steps);
        }
        self.names.clone_from(&self.durable);
        if let Some(store) = &mut self.store {
            store.lose_unsynced(loses, rng);
        }
    }
}

/// The units in which a file system may write, in bytes.
const GRAINS: [usize; 3] = [1, 512, 4_096];

impl File {
    /// Keeps the synced content, or some prefix of the later one. It may end in zeros, where blocks were
    /// reserved but not written.
    fn lose_unsynced(&mut self, loses: Loses, rng: &mut SmallRng) {
        if self.content != self.durable && rng.random_bool(0.5) {
            let appended_from = if self.content.starts_with(&self.durable) { self.durable.len() } else { 0 };
            let grain = GRAINS[rng.random_range(0..GRAINS.len())];
            let kept_len = appended_from + loses.kept(self.content.len() - appended_from, rng);
            // Only whole grains survive, but an append never loses synced bytes.
            let aligned_len = (kept_len - kept_len % grain).max(appended_from);
            let is_torn = aligned_len < self.content.len();
            capstan_model::sometimes!("a power cut leaves a part of a file", is_torn);
            self.durable = self.content[..aligned_len].to_vec();
            if is_torn && rng.random_bool(0.3) {
                self.durable.resize(self.content.len(), 0);
            }
        }

        // After the power cut, readers see only the durable content.
        if self.content != self.durable {
            self.content = self.durable.clone();
            self.rows = None;
        }
    }
}

/// The part of the unsynced data that a power cut takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::disk) enum Loses {
    All,
    Nothing,
    /// Some of the newest changes of each file, directory and engine.
    Some,
}

impl Loses {
    fn draw(rng: &mut SmallRng) -> Self {
        match rng.random_range(0..4) {
            0 => Self::All,
            1 => Self::Nothing,
            _ => Self::Some,
        }
    }

    /// Returns how many of the `unsynced` changes survive, oldest first.
    pub(in crate::disk) fn kept(self, unsynced: usize, rng: &mut SmallRng) -> usize {
        let some = rng.random_range(0..=unsynced);
        match self {
            Self::All => 0,
            Self::Nothing => unsynced,
            Self::Some => some,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_power_cut_takes_nothing_that_was_synced() {
        for seed in 0..50 {
            let mut files = Files::new();
            files.create_dir("a").expect("created");
            files.write("a/f", b"synced").expect("written");
            files.sync_file("a/f").expect("synced");
            files.sync_dir("a").expect("synced");
            files.sync_dir("").expect("synced");
            files.append("a/f", b", and not").expect("appended");
            files.lose_unsynced(&mut SmallRng::seed_from_u64(seed));
            assert!(files.content("a/f").expect("there").starts_with(b"synced"), "seed {seed}");
        }
    }

    #[test]
    fn a_name_that_was_not_synced_is_lost_in_some_power_cuts() {
        let survived = (0..50).filter(|seed| {
            let mut files = Files::new();
            files.write("f", b"x").expect("written");
            files.sync_file("f").expect("synced");
            files.lose_unsynced(&mut SmallRng::seed_from_u64(*seed));
            files.exists("f")
        });
        assert!((1..50).contains(&survived.count()));
    }
}
