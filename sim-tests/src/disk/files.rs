//! Directories and files. Each has the data that a reader sees, and the data that a power cut leaves.

mod power_cut;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use rand::rngs::SmallRng;

pub(super) use self::power_cut::Loses;
use super::{
    Usage,
    damage::flipped,
    engine::{Rows, Store, decode_rows},
};

/// The file with the rows of a checkpoint.
pub(super) const ROWS_FILE: &str = "rows";

type Inode = u64;
const ROOT: Inode = 0;

#[derive(Clone)]
pub(super) struct Files {
    inodes: BTreeMap<Inode, Node>,
    next: Inode,
}

#[derive(Clone)]
enum Node {
    Dir(Dir),
    File(File),
}

/// A directory, with the unsynced changes of its names.
#[derive(Default, Clone)]
struct Dir {
    names: BTreeMap<String, Inode>,
    durable: BTreeMap<String, Inode>,
    pending: Vec<Vec<Naming>>,
    store: Option<Store>,
}

/// One step of a change of names. A power cut keeps all steps of a change, or none.
#[derive(Clone)]
enum Naming {
    Link(String, Inode),
    Unlink(String),
}

#[derive(Default, Clone)]
struct File {
    content: Vec<u8>,
    durable: Vec<u8>,
    /// The decoded rows of the content, until it changes. Decoding is slow.
    rows: Option<Rows>,
    /// Whether a bit of the content was flipped, until it is replaced.
    is_flipped: bool,
}

impl Files {
    pub(super) fn new() -> Self {
        Self { inodes: BTreeMap::from([(ROOT, Node::Dir(Dir::default()))]), next: ROOT + 1 }
    }

    pub(super) fn create_dir(&mut self, path: &str) -> io::Result<()> {
        if self.find(path).is_some() {
            return self.dir(path).map(drop);
        }
        self.link_new(path, Node::Dir(Dir::default())).map(drop)
    }

    pub(super) fn list(&mut self, path: &str) -> io::Result<Vec<String>> {
        Ok(self.dir(path)?.names.keys().cloned().collect())
    }

    pub(super) fn exists(&self, path: &str) -> bool {
        self.find(path).is_some()
    }

    pub(super) fn content(&mut self, path: &str) -> io::Result<&[u8]> {
        Ok(&self.file(path)?.content)
    }

    /// Replaces the content. A crash may leave any prefix of it, the old content, or nothing.
    pub(super) fn write(&mut self, path: &str, bytes: &[u8]) -> io::Result<()> {
        let file = self.file_or_new(path)?;
        file.content = bytes.to_vec();
        file.rows = None;
        file.is_flipped = false;
        Ok(())
    }

    /// Writes a checkpoint file with the content `encoded`. Caches the decoded `rows`, because decoding is slow.
    pub(super) fn write_rows(&mut self, path: &str, rows: Rows, encoded: Vec<u8>) -> io::Result<()> {
        let file = self.file_or_new(path)?;
        file.content = encoded;
        file.rows = Some(rows);
        file.is_flipped = false;
        Ok(())
    }

    /// Copies a file with its decoded rows.
    pub(super) fn copy(&mut self, from: &str, to: &str) -> io::Result<()> {
        let file = self.file(from)?;
        let content = file.content.clone();
        let rows = file.rows.clone();
        let is_flipped = file.is_flipped;
        let copy = self.file_or_new(to)?;
        copy.content = content;
        copy.rows = rows;
        copy.is_flipped = is_flipped;
        Ok(())
    }

    pub(super) fn append(&mut self, path: &str, bytes: &[u8]) -> io::Result<()> {
        let file = self.file_or_new(path)?;
        file.content.extend_from_slice(bytes);
        file.rows = None;
        Ok(())
    }

    pub(super) fn sync_file(&mut self, path: &str) -> io::Result<()> {
        let file = self.file(path)?;
        file.durable.clone_from(&file.content);
        Ok(())
    }

    pub(super) fn sync_dir(&mut self, path: &str) -> io::Result<()> {
        let dir = self.dir(path)?;
        dir.pending.clear();
        dir.durable.clone_from(&dir.names);
        Ok(())
    }

    /// Renames within one directory, as the store always does.
    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let (from_dir, from_name) = split(from);
        let (to_dir, to_name) = split(to);
        if from_dir != to_dir {
            return Err(io::Error::from(io::ErrorKind::CrossesDevices));
        }
        let inode = self.find(from).ok_or(io::ErrorKind::NotFound)?;
        let steps = vec![Naming::Unlink(from_name.to_owned()), Naming::Link(to_name.to_owned(), inode)];
        self.dir(from_dir)?.change(steps);
        Ok(())
    }

    /// Removes the files first, one by one. So a crash may leave a directory without some of its files.
    pub(super) fn remove_dir_all(&mut self, path: &str) -> io::Result<()> {
        if self.find(path).is_none() {
            return Ok(());
        }
        for name in self.list(path)? {
            let inner = format!("{path}/{name}");
            if self.file(&inner).is_ok() {
                self.dir(path)?.change(vec![Naming::Unlink(name)]);
            } else {
                self.remove_dir_all(&inner)?;
            }
        }
        self.dir(path)?.store = None;
        let (parent, name) = split(path);
        self.dir(parent)?.change(vec![Naming::Unlink(name.to_owned())]);
        Ok(())
    }

    /// Opens the engine of a directory: with its rows, with those of a checkpoint, or empty.
    pub(super) fn open_engine(&mut self, path: &str) -> io::Result<()> {
        self.create_dir(path)?;
        if self.dir(path)?.store.is_none() {
            let store = match self.checkpoint_in(path)? {
                Some((rows, is_durable)) => Store::from_checkpoint(rows, is_durable),
                None => Store::default(),
            };
            self.dir(path)?.store = Some(store);
        }
        self.store(path)?.open()
    }

    /// Counts everything below the root.
    pub(super) fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        let mut unvisited = vec![ROOT];
        while let Some(inode) = unvisited.pop() {
            usage.files += 1;
            match &self.inodes[&inode] {
                Node::Dir(dir) => {
                    usage.rows += dir.store.as_ref().map_or(0, Store::len);
                    unvisited.extend(dir.names.values());
                }
                Node::File(file) => usage.bytes += file.content.len(),
            }
        }
        usage
    }

    pub(super) fn store(&mut self, path: &str) -> io::Result<&mut Store> {
        self.dir(path)?.store.as_mut().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// A copy of a closed engine, or of a checkpoint that was never opened.
    pub(super) fn closed_store(&mut self, path: &str) -> io::Result<Store> {
        if let Some(store) = &self.dir(path)?.store {
            store.check_files()?;
            return Ok(store.clone());
        }
        let (rows, is_durable) = self.checkpoint_in(path)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(Store::from_checkpoint(rows, is_durable))
    }

    /// Returns the rows of the checkpoint in a directory, and whether they would survive a power cut. Returns `None` if
    /// the directory has no checkpoint.
    fn checkpoint_in(&mut self, path: &str) -> io::Result<Option<(Rows, bool)>> {
        let rows_path = format!("{path}/{ROWS_FILE}");
        if !self.exists(&rows_path) {
            return Ok(None);
        }
        let is_name_durable = self.dir(path)?.durable.contains_key(ROWS_FILE);
        let file = self.file(&rows_path)?;
        let rows = match &file.rows {
            Some(rows) => rows.clone(),
            None => file.rows.insert(decode_rows(&file.content)?).clone(),
        };
        Ok(Some((rows, is_name_durable && file.durable == file.content)))
    }

    /// Closes all engines after a kill. All written data stays.
    pub(super) fn close_engines(&mut self) {
        for node in self.inodes.values_mut() {
            if let Node::Dir(Dir { store: Some(store), .. }) = node {
                store.close();
            }
        }
    }

    /// The paths of all files below a directory.
    pub(super) fn files_below(&self, path: &str) -> Vec<String> {
        self.walk(path)
            .into_iter()
            .filter(|(_, node)| matches!(node, Node::File(_)))
            .map(|(path, _)| path)
            .collect()
    }

    /// The paths of all directories with an engine, at or below this one.
    pub(super) fn stores_below(&self, path: &str) -> Vec<String> {
        let holds = |node: &Node| matches!(node, Node::Dir(Dir { store: Some(_), .. }));
        self.walk(path).into_iter().filter(|(_, node)| holds(node)).map(|(path, _)| path).collect()
    }

    /// Flips a bit of a file, and makes its content durable. Returns `false` if the file is missing or empty.
    pub(super) fn flip(&mut self, path: &str, rng: &mut SmallRng) -> bool {
        let Ok(file) = self.file(path) else { return false };
        file.content = flipped(&file.content, rng).to_vec();
        file.rows = None;
        file.durable.clone_from(&file.content);
        file.is_flipped |= !file.content.is_empty();
        !file.content.is_empty()
    }

    /// Whether a file has a flipped bit, or an engine a row that cannot be read.
    pub(super) fn is_damaged(&self) -> bool {
        self.walk("").into_iter().any(|(_, node)| match node {
            Node::Dir(dir) => dir.store.as_ref().is_some_and(Store::has_unreadable_rows),
            Node::File(file) => file.is_flipped,
        })
    }

    /// Loses a file, or the rows of a directory's engine.
    pub(super) fn lose(&mut self, path: &str) {
        if let Ok(dir) = self.dir(path) {
            dir.store = Some(Store::default());
            return;
        }
        let (parent, name) = split(path);
        if let Ok(dir) = self.dir(parent) {
            dir.names.remove(name);
            dir.durable.remove(name);
        }
    }

    /// Replaces a directory with that of another disk.
    pub(super) fn replace_dir_from(&mut self, path: &str, from: &Self) {
        let (parent, name) = split(path);
        let inode = from.find(path).map(|inode| self.copy_subtree(inode, from));
        let Ok(dir) = self.dir(parent) else { return };
        for names in [&mut dir.names, &mut dir.durable] {
            names.remove(name);
            if let Some(inode) = inode {
                names.insert(name.to_owned(), inode);
            }
        }
    }

    /// Copies a node of another disk, with everything below it. Returns its new number.
    fn copy_subtree(&mut self, inode: Inode, from: &Self) -> Inode {
        let mut node = from.inodes[&inode].clone();
        if let Node::Dir(dir) = &mut node {
            for new_inode in dir.names.values_mut() {
                *new_inode = self.copy_subtree(*new_inode, from);
            }
            dir.durable.clone_from(&dir.names);
        }
        let new_inode = self.next;
        self.next += 1;
        self.inodes.insert(new_inode, node);
        new_inode
    }

    /// Everything at or below a path.
    fn walk(&self, path: &str) -> Vec<(String, &Node)> {
        let mut found = Vec::new();
        let Some(start) = self.find(path) else { return found };
        let mut queue = VecDeque::from([(path.to_owned(), start)]);
        while let Some((path, inode)) = queue.pop_front() {
            let Some(node) = self.inodes.get(&inode) else { continue };
            if let Node::Dir(dir) = node {
                let below =
                    |name: &String| if path.is_empty() { name.clone() } else { format!("{path}/{name}") };
                queue.extend(dir.names.iter().map(|(name, inode)| (below(name), *inode)));
            }
            found.push((path, node));
        }
        found
    }

    fn find(&self, path: &str) -> Option<Inode> {
        path.split('/').filter(|name| !name.is_empty()).try_fold(ROOT, |inode, name| {
            match self.inodes.get(&inode) {
                Some(Node::Dir(dir)) => dir.names.get(name).copied(),
                _ => None,
            }
        })
    }

    fn dir(&mut self, path: &str) -> io::Result<&mut Dir> {
        let inode = self.find(path).ok_or(io::ErrorKind::NotFound)?;
        match self.inodes.get_mut(&inode) {
            Some(Node::Dir(dir)) => Ok(dir),
            _ => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    fn file(&mut self, path: &str) -> io::Result<&mut File> {
        let inode = self.find(path).ok_or(io::ErrorKind::NotFound)?;
        match self.inodes.get_mut(&inode) {
            Some(Node::File(file)) => Ok(file),
            _ => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    fn file_or_new(&mut self, path: &str) -> io::Result<&mut File> {
        if self.find(path).is_none() {
            self.link_new(path, Node::File(File::default()))?;
        }
        self.file(path)
    }

    fn link_new(&mut self, path: &str, node: Node) -> io::Result<Inode> {
        let (parent, name) = split(path);
        let inode = self.next;
        self.dir(parent)?.change(vec![Naming::Link(name.to_owned(), inode)]);
        self.next += 1;
        self.inodes.insert(inode, node);
        Ok(inode)
    }
}

impl Dir {
    fn change(&mut self, steps: Vec<Naming>) {
        apply_name_changes(&mut self.names, &steps);
        self.pending.push(steps);
    }
}

fn apply_name_changes(names: &mut BTreeMap<String, Inode>, steps: &[Naming]) {
    for step in steps {
        match step {
            Naming::Link(name, inode) => {
                names.insert(name.clone(), *inode);
            }
            Naming::Unlink(name) => {
                names.remove(name);
            }
        }
    }
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_of_another_disk_takes_the_place_of_ones_own() {
        let disk = |content: &[u8]| {
            let mut files = Files::new();
            for directory in ["a", "a/b", "c"] {
                files.create_dir(directory).expect("created");
                files.write(&format!("{directory}/f"), content).expect("written");
            }
            files
        };
        let mut new = disk(b"new");
        let old = disk(b"old");
        new.write("a/b/g", b"new").expect("written");
        new.replace_dir_from("a", &old);
        assert_eq!(new.files_below("a"), ["a/f", "a/b/f"]);
        for (path, content) in [("a/f", b"old"), ("a/b/f", b"old"), ("c/f", b"new")] {
            assert_eq!(new.content(path).expect("there"), content, "{path}");
        }
        new.lose("c/f");
        assert!(!new.exists("c/f") && new.exists("a/f"));
    }
}
