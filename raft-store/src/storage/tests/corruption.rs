//! Damages the files of a directory and opens it. The start must find correct data. It may fail only if the
//! file has no copy: a file of the log, the identity, or the pointer to the state.
//!
//! Known limit: an unreadable record at the end of a write-ahead log looks like one that a power cut has
//! torn, so RocksDB drops it and all later ones. The start notices missing entries only up to the index that
//! the state has recorded as flushed, or that a snapshot covers. All data that it finds must have been
//! written, without a gap.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use capstan_model::machine::state::State;
use openraft::storage::RaftLogStorage;
use rand::{Rng, RngExt, SeedableRng, rngs::SmallRng};

use super::{
    found::{Found, found},
    harness::{Directory, history, log_id, open_on, put, rocks_that_reuse_files, vote},
    writer::apply_to,
};
use crate::{storage::OpenStorage, type_config::LogId};

const DAMAGES: &str = "CAPSTAN_DAMAGES";
/// Directories that are damaged in each way, by default.
const DAMAGES_DEFAULT: u64 = 10;
/// The last entry that was applied, and the last one in the log.
const APPLIED: u64 = 12;
const LAST: u64 = 14;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    /// One bit changes.
    Flip,
    /// A sector of 512 bytes holds zeros.
    ZeroedSector,
    /// A sector of 512 bytes holds random bytes.
    RandomSector,
    /// The end is truncated.
    TornTail,
    Lost,
    /// An earlier copy replaces it.
    Stale,
}

const ALL: [Damage; 6] =
    [Damage::Flip, Damage::ZeroedSector, Damage::RandomSector, Damage::TornTail, Damage::Lost, Damage::Stale];

/// A directory with every kind of file, and an earlier copy of it.
pub(super) struct Template {
    pub(super) old: Directory,
    pub(super) new: Directory,
    /// The content of the new one.
    pub(super) expected: Found,
}

impl Template {
    pub(super) async fn new() -> Self {
        let new = Directory::new();
        let mut opened = new.open().await;
        opened.commit(history(6)).await;
        opened.snapshot().await;
        opened.log.save_vote(&vote(1)).await.unwrap();
        drop(opened);
        // An opening writes the write-ahead log to table files, so that both kinds of file exist.
        drop(new.open().await);
        let old = new.copy();
        let mut opened = open_on(rocks_that_reuse_files(new.path())).await.unwrap();
        // After these syncs the log overwrites an old file.
        for _ in 0..64 {
            opened.log.save_vote(&vote(1)).await.unwrap();
        }
        opened.commit((7..=10).map(|index| put(1, index)).collect()).await;
        opened.snapshot().await;
        opened.log.purge(log_id(1, 4)).await.unwrap();
        opened.log.save_vote(&vote(2)).await.unwrap();
        opened.append((11..=LAST).map(|index| put(1, index)).collect()).await;
        opened.apply((11..=APPLIED).map(|index| put(1, index)).collect()).await;
        drop(opened);
        let expected = found(&mut new.copy().open().await).await;
        assert_eq!((expected.log.term, expected.log.last()), (2, Some(log_id(1, LAST))));
        assert_eq!(expected.applied, Some(log_id(1, APPLIED)));
        Self { old, new, expected }
    }

    /// Checks that the found content is a prefix of the written data, and has at least the entries that were
    /// recorded as durable.
    pub(super) async fn judge(&self, opened: &mut OpenStorage) -> Result<Outcome, String> {
        let found = found(opened).await;
        let must = |holds: bool, what: &str| if holds { Ok(()) } else { Err(format!("{what}: {found:?}")) };
        let applied = found.applied.map_or(0, |id| id.index());
        let purged = found.log.purged.map_or(0, |id| id.index());
        must(found.applied <= self.expected.applied, "the state is at an entry that was not applied")?;
        must(opened.machine.view().state().checksum() == checksum_at(applied), "the state differs")?;
        must(found.log.term == 2, "the vote differs")?;
        let rest = purged + 1..=found.log.last().map_or(0, |id| id.index());
        must(
            found.log.entries == rest.map(|index| log_id(1, index)).collect::<Vec<LogId>>(),
            "the log differs",
        )?;
        must(found.log.last() >= self.expected.applied, "entries that were recorded as flushed are missing")?;
        must(found.log.last() <= self.expected.log.last(), "the log holds entries that were never written")?;
        must(purged <= applied, "the log was purged past the state")?;
        Ok(if found == self.expected { Outcome::Same } else { Outcome::Shorter })
    }
}

fn checksum_at(applied: u64) -> u128 {
    let mut state = State::default();
    for entry in &history(applied) {
        apply_to(&mut state, entry);
    }
    state.checksum()
}

/// The allowed results of opening a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Refused,
    Same,
    /// The end of a write-ahead log looked torn.
    Shorter,
}

fn files(root: &Path) -> Vec<PathBuf> {
    fn add(root: &Path, directory: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                add(root, &path, found);
            } else if path.metadata().unwrap().len() > 0 {
                found.push(path.strip_prefix(root).unwrap().to_owned());
            }
        }
    }
    let mut found = Vec::new();
    add(root, root, &mut found);
    found.sort();
    found
}

/// Damages one file. Returns it, and a description of the damage.
fn damage(
    damage: Damage,
    template: &Template,
    directory: &Directory,
    random: &mut SmallRng,
) -> (PathBuf, String) {
    let mut candidates = files(directory.path());
    if damage == Damage::Stale {
        let read = |directory: &Directory, file: &PathBuf| std::fs::read(directory.path().join(file)).ok();
        candidates.retain(|file| {
            let old = read(&template.old, file);
            old.is_some() && old != read(directory, file)
        });
    }
    let file = &candidates[random.random_range(0..candidates.len())];
    let path = directory.path().join(file);
    let mut bytes = std::fs::read(&path).unwrap();
    let at = random.random_range(0..bytes.len());
    let sector = at / 512 * 512..bytes.len().min((at / 512 + 1) * 512);
    match damage {
        Damage::Flip => bytes[at] ^= 1 << random.random_range(0..8),
        Damage::ZeroedSector => bytes[sector].fill(0),
        Damage::RandomSector => random.fill_bytes(&mut bytes[sector]),
        Damage::TornTail => bytes.truncate(at),
        Damage::Stale => bytes = std::fs::read(template.old.path().join(file)).unwrap(),
        Damage::Lost => {
            std::fs::remove_file(&path).unwrap();
            return (file.clone(), format!("{damage:?} {}", file.display()));
        }
    }
    std::fs::write(&path, bytes).unwrap();
    (file.clone(), format!("{damage:?} at {at} of {}", file.display()))
}

/// Whether the node has the content of a file elsewhere too.
fn has_copy(file: &Path) -> bool {
    file.starts_with("snapshots") || file.starts_with("state") && file != Path::new("state/CURRENT")
}

#[tokio::test]
async fn damage_is_found_or_harmless() {
    let count = std::env::var(DAMAGES).map_or(DAMAGES_DEFAULT, |count| count.parse().expect("a number"));
    let template = Template::new().await;
    let mut outcomes: BTreeMap<(Damage, Outcome), u64> = BTreeMap::new();
    let mut wrong = Vec::new();
    for kind in ALL {
        for seed in 0..count {
            let directory = template.new.copy();
            let (file, done) =
                damage(kind, &template, &directory, &mut SmallRng::seed_from_u64((kind as u64) << 32 | seed));
            let outcome = match directory.try_open().await {
                Err(error) if has_copy(&file) => Err(format!("refused: {error}")),
                Err(_) => Ok(Outcome::Refused),
                Ok(mut opened) => template.judge(&mut opened).await,
            };
            match outcome {
                Ok(outcome) => *outcomes.entry((kind, outcome)).or_default() += 1,
                Err(what) => wrong.push(format!("seed {seed}, {done}: {what}")),
            }
        }
    }
    println!("{count} directories damaged in each way: {outcomes:?}, {} wrong", wrong.len());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let refused: u64 = outcomes
        .iter()
        .filter(|((_, outcome), _)| *outcome == Outcome::Refused)
        .map(|(_, times)| times)
        .sum();
    assert!(refused > 0, "damage of the log was never found");
}

/// Known limit: a damaged last record looks like one that a power cut has torn. So it can remove an
/// acknowledged vote (or entries that were not applied yet) unnoticed. Only damage does that; a power cut
/// removes no synced data.
#[tokio::test]
async fn a_damaged_last_record_can_lose_a_vote() {
    let directory = Directory::new();
    let mut opened = directory.open().await;
    opened.commit(history(3)).await;
    opened.log.save_vote(&vote(5)).await.unwrap();
    drop(opened);
    let is_log = |file: &PathBuf| file.starts_with("log") && file.extension().is_some_and(|end| end == "log");
    let written = files(directory.path()).into_iter().rfind(is_log).expect("a write-ahead log");
    let path = directory.path().join(written);
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().expect("it was written to") ^= 1;
    std::fs::write(path, bytes).unwrap();
    let found = found(&mut directory.open().await).await;
    assert_eq!((found.log.term, found.log.last()), (0, Some(log_id(1, 3))));
}
