//! The live database of the state machine, and its replacement by an installed snapshot.
//!
//! ```text
//! state/<generation>/...         RocksDB
//! state/<generation>/DAMAGED     there if a part of the data is known to be unreadable
//! state/CURRENT                  the number of the live generation
//! ```
//!
//! Installing builds a new generation beside the old one and switches the pointer by a rename. Views keep
//! their generation open; when the last one is dropped, its directory is removed. The next start removes
//! generations that the pointer does not name.
//!
//! A damaged generation stays until the pointer names another one.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::storage::{
    engine::{Disk, Engine, EngineKind, join, read_damage_marker, replace_file},
    rows,
    snapshot::SnapshotDir,
};

/// The directory of all generations.
pub(crate) const DIRECTORY: &str = "state";
/// The file that names the live one.
pub(crate) const POINTER: &str = "CURRENT";

#[derive(Serialize, Deserialize)]
enum Pointer {
    V1 { generation: u64 },
}

/// One numbered database of the state machine; installing a snapshot replaces it with another.
pub(crate) struct Generation {
    number: u64,
    /// `None` only while it is being dropped.
    engine: Option<Arc<dyn Engine>>,
    disk: Arc<dyn Disk>,
    path: String,
    /// Set once another generation has replaced it.
    is_retired: AtomicBool,
}

impl Generation {
    fn open(disk: &Arc<dyn Disk>, number: u64) -> io::Result<Self> {
        let engine = disk.open_engine(&path_of(number), EngineKind::State)?;
        Ok(Self::new(disk, number, engine))
    }

    /// Opens the database of a stopped node to read it.
    pub(crate) fn open_closed(disk: &Arc<dyn Disk>, number: u64) -> io::Result<Self> {
        let engine = disk.open_closed(&path_of(number))?;
        Ok(Self::new(disk, number, engine))
    }

    fn new(disk: &Arc<dyn Disk>, number: u64, engine: Arc<dyn Engine>) -> Self {
        Self {
            number,
            engine: Some(engine),
            disk: Arc::clone(disk),
            path: path_of(number),
            is_retired: AtomicBool::new(false),
        }
    }

    pub(crate) fn engine(&self) -> &dyn Engine {
        self.engine.as_deref().expect("it is open until it is dropped")
    }

    /// The reason why a part of its data is known to be unreadable; `None` if it is not.
    pub(crate) fn damage(&self) -> io::Result<Option<String>> {
        read_damage_marker(&*self.disk, &self.path)
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        drop(self.engine.take());
        if self.is_retired.load(Ordering::Acquire)
            && let Err(error) = self.disk.remove_dir_all(&self.path)
        {
            tracing::warn!(path = self.path, %error, "cannot remove a replaced database");
        }
    }
}

/// The live database of a data directory, as its pointer file names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GenerationPointer {
    Current(u64),
    /// There is no pointer: the directory is new, or its first start did not complete.
    Nothing,
}

/// Reads the pointer. Fails if it is damaged or names a database that is missing.
pub(crate) fn find(disk: &dyn Disk) -> io::Result<GenerationPointer> {
    let pointer = join(DIRECTORY, POINTER);
    if !disk.exists(&pointer)? {
        return Ok(GenerationPointer::Nothing);
    }
    let Pointer::V1 { generation } = rows::read_sealed(disk, &pointer)?;
    if disk.exists(&path_of(generation))? {
        Ok(GenerationPointer::Current(generation))
    } else {
        let reason = format!("{pointer} names the database {}, which is missing", path_of(generation));
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}

/// Opens the live database, or creates the first one. Removes the remains of others after a crash.
pub(crate) fn open(disk: &Arc<dyn Disk>, found: GenerationPointer) -> io::Result<Generation> {
    disk.create_dir(DIRECTORY)?;
    disk.sync_dir("")?;
    // An earlier process may have been killed between setting the pointer and making it durable.
    disk.sync_dir(DIRECTORY)?;
    remove_others(&**disk, found)?;
    match found {
        GenerationPointer::Current(number) => Generation::open(disk, number),
        GenerationPointer::Nothing => {
            let first = Generation::open(disk, 1)?;
            switch_to(&first)?;
            Ok(first)
        }
    }
}

/// Removes all other databases: the live one has replaced a damaged one.
pub(crate) fn remove_replaced(live: &Generation) -> io::Result<()> {
    remove_others(&*live.disk, GenerationPointer::Current(live.number))
}

fn remove_others(disk: &dyn Disk, live: GenerationPointer) -> io::Result<()> {
    for name in disk.list(DIRECTORY)? {
        let is_other_generation = name.parse().is_ok_and(|number| live != GenerationPointer::Current(number));
        if is_other_generation {
            disk.remove_dir_all(&join(DIRECTORY, &name))?;
        }
    }
    Ok(())
}

/// Creates an empty database beside a damaged one. The pointer still names the damaged one.
pub(crate) fn create_replacement(disk: &Arc<dyn Disk>) -> io::Result<Generation> {
    let numbers = disk.list(DIRECTORY)?.into_iter().filter_map(|name| name.parse::<u64>().ok());
    Generation::open(disk, numbers.max().unwrap_or(0) + 1)
}

/// Builds the generation after `current` from a snapshot, and does not change the snapshot. `adjust` may
/// change rows before they become durable.
pub(crate) fn build(
    current: &Generation,
    snapshot: &SnapshotDir,
    adjust: impl FnOnce(&dyn Engine) -> io::Result<()>,
) -> io::Result<Generation> {
    let disk = &current.disk;
    let number = current.number + 1;
    let path = path_of(number);
    disk.remove_dir_all(&path)?;
    disk.create_dir(&path)?;
    for file in &snapshot.manifest().files {
        let copy = join(&path, &file.name);
        disk.share(&join(&snapshot.db(), &file.name), &copy)?;
        disk.sync_file(&copy)?;
    }
    disk.sync_dir(&path)?;
    disk.sync_dir(DIRECTORY)?;

    let generation = Generation::open(disk, number)?;
    adjust(generation.engine())?;
    capstan_model::mutant!("install-not-flushed", return Ok(generation));
    generation.engine().flush()?;
    Ok(generation)
}

/// Creates the first database of a directory without a live one. It is live only after [`switch_to`].
pub(crate) fn create(disk: &Arc<dyn Disk>) -> io::Result<Generation> {
    disk.create_dir(DIRECTORY)?;
    // An earlier attempt may have left one.
    disk.remove_dir_all(&path_of(1))?;
    disk.sync_dir("")?;
    Generation::open(disk, 1)
}

/// Builds the generation after `current` from a copy of it. `change` changes the copy before it becomes
/// durable.
pub(crate) fn copy(
    current: &Generation,
    change: impl FnOnce(&dyn Engine) -> io::Result<()>,
) -> io::Result<Generation> {
    let disk = &current.disk;
    let number = current.number + 1;
    disk.remove_dir_all(&path_of(number))?;
    copy_engine(&**disk, current.engine(), &path_of(number))?;
    disk.sync_dir(DIRECTORY)?;
    let generation = Generation::open(disk, number)?;
    change(generation.engine())?;
    generation.engine().flush()?;
    Ok(generation)
}

/// Copies a database into `directory`, in the layout of a data directory, and makes it the live generation there.
pub(crate) fn copy_into(generation: &Generation, directory: &str) -> io::Result<()> {
    let disk = &*generation.disk;
    let dir = join(directory, DIRECTORY);
    disk.create_dir(&dir)?;
    copy_engine(disk, generation.engine(), &join(directory, &path_of(1)))?;
    replace_file(disk, &dir, POINTER, &encode_pointer(1))
}

/// Copies an engine to a new directory, durably except for the directory's name.
pub(crate) fn copy_engine(disk: &dyn Disk, engine: &dyn Engine, path: &str) -> io::Result<()> {
    engine.checkpoint(path)?;
    for name in disk.list(path)? {
        disk.sync_file(&join(path, &name))?;
    }
    disk.sync_dir(path)
}

/// Makes a generation the live one, durably. If this fails, a crash may leave either as the live one.
pub(crate) fn switch_to(generation: &Generation) -> io::Result<()> {
    generation.disk.sync_dir(DIRECTORY)?;
    replace_file(&*generation.disk, DIRECTORY, POINTER, &encode_pointer(generation.number))
}

pub(crate) fn encode_pointer(generation: u64) -> Bytes {
    rows::seal(&Pointer::V1 { generation }, &[])
}

/// Marks a generation as replaced: its directory is removed with its last view.
pub(crate) fn retire(generation: &Generation) {
    generation.is_retired.store(true, Ordering::Release);
}

fn path_of(number: u64) -> String {
    join(DIRECTORY, &format!("{number:08}"))
}
