//! A disk in memory that distinguishes written and synced data, for tests that cut the power.
//!
//! Everything that can be synced by itself (an engine, a file, the names in a directory) is a [`BufferedContent`]: its
//! visible content, its durable content, and the changes between the two.
//! [`VolatileDisk::after_power_cut`] returns a copy of the disk in which only some of those changes survive.
//! The original stays usable, so a test can cut the power after each step of one run.

use std::{
    collections::BTreeMap,
    io,
    ops::Bound,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;

use super::{Batch, Change, Direction, Disk, Engine, EngineKind, Row, Space, SyncDone, join};

type Rows = BTreeMap<Bytes, Bytes>;
type Names = BTreeMap<String, Inode>;
type Inode = usize;

const ROOT: Inode = 0;
/// The file of a checkpoint that holds its rows.
const ROWS_FILE: &str = "rows";

/// Content that changes step by step.
trait StepwiseContent: Clone + Default {
    /// Survives a crash whole or not at all.
    type Step: Clone;

    fn apply(&mut self, step: &Self::Step);
}

impl StepwiseContent for Rows {
    type Step = Batch;

    fn apply(&mut self, batch: &Batch) {
        for change in &batch.changes {
            match change {
                Change::Put(key, value) => drop(self.insert(key.clone(), value.clone())),
                Change::Delete(key) => drop(self.remove(key)),
                Change::DeleteRange(from, to) => self.retain(|key, _| key < from || key >= to),
            }
        }
    }
}

/// Names that appear and vanish together.
type NameChanges = Vec<(String, Option<Inode>)>;

impl StepwiseContent for Names {
    type Step = NameChanges;

    fn apply(&mut self, naming: &NameChanges) {
        for (name, inode) in naming {
            match inode {
                Some(inode) => drop(self.insert(name.clone(), *inode)),
                None => drop(self.remove(name)),
            }
        }
    }
}

/// A step of a file's content.
#[derive(Clone)]
enum FileStep {
    Empty,
    Append(Bytes),
}

impl StepwiseContent for Vec<u8> {
    type Step = FileStep;

    fn apply(&mut self, writing: &FileStep) {
        match writing {
            FileStep::Empty => self.clear(),
            FileStep::Append(bytes) => self.extend_from_slice(bytes),
        }
    }
}

/// The visible content, the content that survives any power cut, and the steps between them.
#[derive(Clone)]
struct BufferedContent<T: StepwiseContent> {
    visible: T,
    durable: T,
    pending: Vec<T::Step>,
}

impl<T: StepwiseContent> Default for BufferedContent<T> {
    fn default() -> Self {
        Self { visible: T::default(), durable: T::default(), pending: Vec::new() }
    }
}

impl<T: StepwiseContent> BufferedContent<T> {
    fn change(&mut self, step: T::Step) {
        self.visible.apply(&step);
        self.pending.push(step);
    }

    /// Makes the oldest `steps` durable.
    fn sync(&mut self, steps: usize) {
        for step in self.pending.drain(..steps) {
            self.durable.apply(&step);
        }
    }

    fn sync_all(&mut self) {
        self.sync(self.pending.len());
    }

    /// Simulates a power cut. `survivors` returns how many of the pending steps become durable.
    fn lose_unsynced(&mut self, survivors: &mut dyn FnMut(usize) -> usize) {
        if !self.pending.is_empty() {
            self.sync(survivors(self.pending.len()));
            self.pending.clear();
        }
        self.visible = self.durable.clone();
    }
}

#[derive(Clone)]
enum Node {
    Folder(VolatileDirectory),
    File(BufferedContent<Vec<u8>>),
}

#[derive(Clone, Default)]
struct VolatileDirectory {
    names: BufferedContent<Names>,
    engine: Option<Store>,
}

/// The engine of a directory, open or not.
#[derive(Clone, Default)]
struct Store {
    rows: BufferedContent<Rows>,
    is_open: bool,
    /// Set if a power cut can still remove the files that it was opened from.
    may_vanish: bool,
    /// For each waiting sync, the number of pending batches that it covers.
    waiting: Vec<usize>,
}

#[derive(Clone)]
struct Tree(Vec<Node>);

impl Default for Tree {
    fn default() -> Self {
        Self(vec![Node::Folder(VolatileDirectory::default())])
    }
}

#[derive(Default)]
struct Syncs {
    are_held: bool,
    waiting: Vec<(String, SyncDone)>,
}

/// An in-memory disk for tests of power loss. Clones are the same disk.
#[derive(Clone, Default)]
pub struct VolatileDisk {
    tree: Arc<Mutex<Tree>>,
    syncs: Arc<Mutex<Syncs>>,
}

impl VolatileDisk {
    fn from_tree(tree: Tree) -> Self {
        Self { tree: Arc::new(Mutex::new(tree)), syncs: Arc::default() }
    }

    /// The disk after a power cut at this moment. For each engine, file and directory with unsynced steps,
    /// `survivors` gets their number, and returns the number of the oldest ones that survive.
    pub fn after_power_cut(&self, survivors: &mut dyn FnMut(usize) -> usize) -> Self {
        let mut tree = self.tree().clone();
        for node in &mut tree.0 {
            match node {
                Node::File(content) => content.lose_unsynced(survivors),
                Node::Folder(directory) => {
                    directory.names.lose_unsynced(survivors);
                    // An engine that was opened from unsynced files is lost with them.
                    directory.engine.take_if(|store| store.may_vanish);
                    if let Some(store) = &mut directory.engine {
                        store.rows.lose_unsynced(survivors);
                        store.is_open = false;
                        store.waiting.clear();
                    }
                }
            }
        }
        Self::from_tree(tree)
    }

    /// Keeps engines' syncs from ending until [`VolatileDisk::end_syncs`].
    pub fn hold_syncs(&self) {
        self.syncs().are_held = true;
    }

    /// Ends the waiting syncs in order. Each makes only the writes before it durable.
    pub fn end_syncs(&self) {
        let waiting = std::mem::take(&mut self.syncs().waiting);
        for (path, done) in waiting {
            let synced = self.tree().store(&path).map(|store| {
                let synced_batches = store.waiting.remove(0);
                store.rows.sync(synced_batches);
                // Later syncs count these batches too, which have left the pending list.
                for covered_batches in &mut store.waiting {
                    *covered_batches -= synced_batches;
                }
            });
            done(synced);
        }
    }

    /// The paths of all files, in order.
    pub fn files(&self) -> Vec<String> {
        self.tree().files(ROOT, "")
    }

    fn tree(&self) -> MutexGuard<'_, Tree> {
        self.tree.lock().expect("nothing panics while holding it")
    }

    fn syncs(&self) -> MutexGuard<'_, Syncs> {
        self.syncs.lock().expect("nothing panics while holding it")
    }
}

struct VolatileEngine {
    disk: VolatileDisk,
    path: String,
}

impl Drop for VolatileEngine {
    fn drop(&mut self) {
        if let Ok(store) = self.disk.tree().store(&self.path) {
            store.is_open = false;
        }
    }
}

impl Engine for VolatileEngine {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.disk.tree().store(&self.path)?.rows.visible.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let mut tree = self.disk.tree();
        let range = (Bound::Included(from), Bound::Excluded(to));
        let rows = tree.store(&self.path)?.rows.visible.range::<[u8], _>(range);
        let rows = rows.map(|(key, value)| (key.clone(), value.clone()));
        Ok(match direction {
            Direction::Forward => rows.take(limit).collect(),
            Direction::Backward => rows.rev().take(limit).collect(),
        })
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.disk.tree().store(&self.path)?.rows.change(batch);
        Ok(())
    }

    /// Queues a sync of the batches that are pending at this moment, and ends it at once unless syncs are held.
    fn sync(&self, done: SyncDone) {
        let queued = self.disk.tree().store(&self.path).map(|store| {
            let steps = store.rows.pending.len();
            store.waiting.push(steps);
        });
        if let Err(error) = queued {
            return done(Err(error));
        }
        let are_held = {
            let mut syncs = self.disk.syncs();
            syncs.waiting.push((self.path.clone(), done));
            syncs.are_held
        };
        if !are_held {
            self.disk.end_syncs();
        }
    }

    fn flush(&self) -> io::Result<()> {
        let mut tree = self.disk.tree();
        let store = tree.store(&self.path)?;
        store.rows.sync_all();
        // The waiting syncs have nothing left to make durable.
        for covered_batches in &mut store.waiting {
            *covered_batches = 0;
        }
        Ok(())
    }

    fn checkpoint(&self, path: &str) -> io::Result<()> {
        let mut tree = self.disk.tree();
        if tree.find(path).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let rows: Vec<_> = tree.store(&self.path)?.rows.visible.clone().into_iter().collect();
        tree.create_dir(path)?;
        tree.write(&format!("{path}/{ROWS_FILE}"), &postcard::to_stdvec(&rows).expect("rows are bytes"))
    }
}

impl Disk for VolatileDisk {
    fn open_engine(&self, path: &str, _kind: EngineKind) -> io::Result<Arc<dyn Engine>> {
        let mut tree = self.tree();
        tree.create_dir(path)?;
        if tree.directory(path)?.engine.is_none() {
            let store = tree.load_checkpoint(path)?.unwrap_or_default();
            tree.directory(path)?.engine = Some(store);
        }
        let was_open = std::mem::replace(&mut tree.store(path)?.is_open, true);
        if was_open {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        Ok(Arc::new(VolatileEngine { disk: self.clone(), path: path.to_owned() }))
    }

    fn read_closed(&self, path: &str, keys: &[&[u8]]) -> io::Result<Vec<Option<Bytes>>> {
        let store = self.tree().load_checkpoint(path)?.ok_or(io::ErrorKind::NotFound)?;
        Ok(keys.iter().map(|key| store.rows.visible.get(*key).cloned()).collect())
    }

    fn open_closed(&self, path: &str) -> io::Result<Arc<dyn Engine>> {
        let mut tree = self.tree();
        let existing = tree.directory(path)?.engine.clone();
        let store = match existing {
            Some(store) if store.is_open => return Err(io::ErrorKind::ResourceBusy.into()),
            Some(store) => store,
            None => tree.load_checkpoint(path)?.ok_or(io::ErrorKind::NotFound)?,
        };
        // A copy on a disk of its own, so that changes are lost.
        let mut copy = Tree::default();
        copy.directory("")?.engine = Some(store);
        Ok(Arc::new(VolatileEngine { disk: Self::from_tree(copy), path: String::new() }))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.tree().create_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        Ok(self.tree().directory(path)?.names.visible.keys().cloned().collect())
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        Ok(self.tree().find(path).is_some())
    }

    fn file_len(&self, path: &str) -> io::Result<u64> {
        Ok(self.tree().file(path)?.visible.len() as u64)
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut tree = self.tree();
        let content = &tree.file(path)?.visible;
        let from = usize::try_from(offset).map_or(content.len(), |offset| offset.min(content.len()));
        let to = content.len().min(from.saturating_add(len));
        Ok(Bytes::copy_from_slice(&content[from..to]))
    }

    fn write(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.tree().write(path, bytes)
    }

    fn append(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.tree().file_or_new(path)?.change(FileStep::Append(Bytes::copy_from_slice(bytes)));
        Ok(())
    }

    fn sync_file(&self, path: &str) -> io::Result<()> {
        self.tree().file(path)?.sync_all();
        Ok(())
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.tree().directory(path)?.names.sync_all();
        Ok(())
    }

    /// Renames only within one directory, because the store needs no more.
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut tree = self.tree();
        let (directory, from_name) = split(from);
        let (to_directory, to_name) = split(to);
        if directory != to_directory {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        let inode = tree.find(from).ok_or(io::ErrorKind::NotFound)?;
        let naming = vec![(from_name.to_owned(), None), (to_name.to_owned(), Some(inode))];
        tree.directory(directory)?.names.change(naming);
        Ok(())
    }

    fn share(&self, from: &str, to: &str) -> io::Result<()> {
        let mut tree = self.tree();
        let content = tree.file(from)?.visible.clone();
        tree.write(to, &content)
    }

    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        self.tree().remove_dir_all(path)
    }

    fn space(&self) -> io::Result<Space> {
        Ok(Space { free: 1 << 40, total: 1 << 41 })
    }
}

impl Tree {
    fn find(&self, path: &str) -> Option<Inode> {
        path.split('/').filter(|name| !name.is_empty()).try_fold(ROOT, |inode, name| match &self.0[inode] {
            Node::Folder(directory) => directory.names.visible.get(name).copied(),
            Node::File(_) => None,
        })
    }

    fn files(&self, inode: Inode, path: &str) -> Vec<String> {
        match &self.0[inode] {
            Node::File(_) => vec![path.to_owned()],
            Node::Folder(directory) => {
                let names = directory.names.visible.iter();
                names.flat_map(|(name, inode)| self.files(*inode, &join(path, name))).collect()
            }
        }
    }

    fn directory(&mut self, path: &str) -> io::Result<&mut VolatileDirectory> {
        let inode = self.find(path).ok_or(io::ErrorKind::NotFound)?;
        match &mut self.0[inode] {
            Node::Folder(directory) => Ok(directory),
            Node::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    fn file(&mut self, path: &str) -> io::Result<&mut BufferedContent<Vec<u8>>> {
        let inode = self.find(path).ok_or(io::ErrorKind::NotFound)?;
        match &mut self.0[inode] {
            Node::File(content) => Ok(content),
            Node::Folder(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    fn store(&mut self, path: &str) -> io::Result<&mut Store> {
        self.directory(path)?.engine.as_mut().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn create_dir(&mut self, path: &str) -> io::Result<()> {
        match self.find(path) {
            Some(_) => self.directory(path).map(drop),
            None => self.link(path, Node::Folder(VolatileDirectory::default())),
        }
    }

    fn file_or_new(&mut self, path: &str) -> io::Result<&mut BufferedContent<Vec<u8>>> {
        if self.find(path).is_none() {
            self.link(path, Node::File(BufferedContent::default()))?;
        }
        self.file(path)
    }

    fn write(&mut self, path: &str, bytes: &[u8]) -> io::Result<()> {
        let content = self.file_or_new(path)?;
        content.change(FileStep::Empty);
        content.change(FileStep::Append(Bytes::copy_from_slice(bytes)));
        Ok(())
    }

    /// Adds a new file or directory to the tree, and enters its name into its parent directory.
    fn link(&mut self, path: &str, node: Node) -> io::Result<()> {
        let (directory, name) = split(path);
        // The limits of Linux file systems.
        if name.contains('\0') || name.len() > 255 {
            return Err(io::ErrorKind::InvalidFilename.into());
        }
        let inode = self.0.len();
        self.directory(directory)?.names.change(vec![(name.to_owned(), Some(inode))]);
        self.0.push(node);
        Ok(())
    }

    /// Removes the content first, name by name, so that a power cut may leave a directory without some of its
    /// files.
    fn remove_dir_all(&mut self, path: &str) -> io::Result<()> {
        if self.find(path).is_none() {
            return Ok(());
        }
        for name in self.directory(path)?.names.visible.clone().into_keys() {
            let inner = format!("{path}/{name}");
            if self.file(&inner).is_ok() {
                self.directory(path)?.names.change(vec![(name, None)]);
            } else {
                self.remove_dir_all(&inner)?;
            }
        }
        let (parent, name) = split(path);
        self.directory(parent)?.names.change(vec![(name.to_owned(), None)]);
        Ok(())
    }

    /// Loads the checkpoint in a directory as a closed engine. Returns `None` if the directory has no rows file.
    fn load_checkpoint(&mut self, path: &str) -> io::Result<Option<Store>> {
        let is_name_durable = self.directory(path)?.names.durable.contains_key(ROWS_FILE);
        let rows_path = format!("{path}/{ROWS_FILE}");
        if self.find(&rows_path).is_none() {
            return Ok(None);
        }
        let file = self.file(&rows_path)?;
        let rows: Vec<Row> = postcard::from_bytes(&file.visible)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let rows: Rows = rows.into_iter().collect();
        let may_vanish = !is_name_durable || !file.pending.is_empty();
        let rows = BufferedContent { visible: rows.clone(), durable: rows, pending: Vec::new() };
        Ok(Some(Store { rows, may_vanish, ..Store::default() }))
    }
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
