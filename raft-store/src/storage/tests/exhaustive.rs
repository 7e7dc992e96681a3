//! Runs every sequence of four operations, and cuts the power after each step.
//!
//! The disk is `engine/volatile.rs`, and each cut is made on a copy of it. A [`Model`] has the directories
//! that a cut may leave, and the data that was acknowledged by then. The operations are all those that write.
//! The test skips operations that openraft would not call in a given state.

use std::{collections::BTreeMap, io, sync::Arc};

use capstan_model::machine::state::State;
use futures::FutureExt;
use openraft::{
    storage::{IOFlushed, RaftLogStorage, RaftStateMachine},
    type_config::{TypeConfigExt, alias::OneshotReceiverOf},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    found::{Found, Log, found},
    harness::{entry, history, log_id, open_on, vote},
    writer::apply_to,
};
use crate::{
    runtime,
    storage::{
        OpenStorage,
        engine::{testing::TestDisk, volatile::VolatileDisk},
        snapshot::SnapshotHandle,
    },
    type_config::{LogId, RaftEntry, TypeConfig},
};

/// The operations of a sequence.
const LENGTH: usize = 4;
/// Cuts before the first operation and after each.
const CUTS: usize = LENGTH + 1;
/// The last entry of the snapshot that another node sends.
const FOREIGN_LAST: u64 = 8;
/// Its term, later than any vote of a sequence.
const FOREIGN_TERM: u64 = 9;
/// The term of the entries appended after the power returns.
const LATER_TERM: u64 = 20;

/// One operation of openraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Appends two entries without waiting for their sync.
    Append,
    /// Saves a vote for a higher term, and waits for its sync.
    Vote,
    /// Removes the last entry, unless it was applied.
    Truncate,
    /// Commits and applies the next entry, durable or not.
    Apply,
    /// Ends the syncs that are under way.
    Sync,
    Snapshot,
    /// Removes the log up to the newest snapshot.
    Purge,
    /// Receives and installs a snapshot of another node, and removes the log before it.
    Install,
}

const OPERATIONS: [Operation; 8] = [
    Operation::Append,
    Operation::Vote,
    Operation::Truncate,
    Operation::Apply,
    Operation::Sync,
    Operation::Snapshot,
    Operation::Purge,
    Operation::Install,
];
const SEQUENCES: usize = OPERATIONS.len().pow(LENGTH as u32);

/// The part of the unsynced data that survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Survivors {
    Nothing,
    All,
    /// A prefix for each engine, file and directory, generated from this seed.
    Prefixes(u64),
}

/// The directory that a sequence starts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beginning {
    New,
    /// Four entries are in the log, three of them applied and two in a snapshot.
    Used,
}

/// The content of a directory, and the part of it that a crash may lose.
#[derive(Clone)]
struct Model {
    /// The content of the log engine after each write since the last sync; the first is durable.
    logs: Vec<Log>,
    /// The newest sync covers `logs` up to this place.
    syncing: usize,
    /// The applied entry after each write of the state engine since the last sync; the first is durable.
    applied: Vec<Option<LogId>>,
    snapshot: Option<LogId>,
    /// Entries that were reported as durable and not truncated since.
    acknowledged: Vec<LogId>,
    state: State,
    /// The checksum of the state at each entry that was ever applied here.
    checksums: BTreeMap<LogId, u128>,
}

impl Model {
    fn new() -> Self {
        Self {
            logs: vec![Log::default()],
            syncing: 0,
            applied: vec![None],
            snapshot: None,
            acknowledged: vec![],
            state: State::default(),
            checksums: BTreeMap::new(),
        }
    }

    fn log(&self) -> &Log {
        self.logs.last().expect("there is always one")
    }

    fn applied(&self) -> Option<LogId> {
        *self.applied.last().expect("there is always one")
    }

    fn newest_term(&self) -> u64 {
        let last = self.log().last().map_or(1, |last| **last.committed_leader_id());
        self.log().term.max(last)
    }

    fn write(&mut self, change: impl FnOnce(&mut Log)) {
        let mut log = self.log().clone();
        change(&mut log);
        self.logs.push(log);
    }

    /// Starts a sync of everything written so far.
    fn start_sync(&mut self) {
        self.syncing = self.logs.len() - 1;
    }

    /// Ends the syncs under way.
    fn end_syncs(&mut self) {
        self.logs.drain(..std::mem::take(&mut self.syncing));
    }

    fn install(&mut self, foreign: &Foreign) {
        let last = foreign.snapshot.manifest().last_log_id;
        self.state = foreign.state.clone();
        self.checksums.insert(last, self.state.checksum());
        self.applied = vec![Some(last)];
        self.snapshot = Some(last);
    }

    fn apply(&mut self, entry: &RaftEntry) {
        apply_to(&mut self.state, entry);
        self.checksums.insert(entry.log_id, self.state.checksum());
        self.applied.push(Some(entry.log_id));
    }

    /// The allowed directories after a power cut. A start may use the snapshot, and drops a log that does not
    /// contain the last applied entry.
    fn outcomes(&self, survivors: Survivors) -> Vec<Found> {
        let (logs, states) = match survivors {
            Survivors::Nothing => (&self.logs[..1], &self.applied[..1]),
            Survivors::All => (&self.logs[self.logs.len() - 1..], &self.applied[self.applied.len() - 1..]),
            Survivors::Prefixes(_) => (&self.logs[..], &self.applied[..]),
        };
        let pairs = logs.iter().flat_map(|log| states.iter().map(move |state| (log, *state)));
        pairs.map(|(log, state)| self.recovered(log, state)).collect()
    }

    fn recovered(&self, log: &Log, state: Option<LogId>) -> Found {
        let applied = state.max(self.snapshot);
        match applied {
            Some(id) if log.purged != applied && !log.entries.contains(&id) => Found {
                log: Log { entries: vec![], purged: applied, term: log.term },
                applied,
                snapshot: applied,
            },
            _ => Found { log: log.clone(), applied, snapshot: self.snapshot },
        }
    }
}

/// A snapshot of another node, and the state in it.
struct Foreign {
    snapshot: SnapshotHandle,
    state: State,
}

impl Foreign {
    async fn new() -> Self {
        let mut opened = open_on(Arc::new(VolatileDisk::default())).await.unwrap();
        let mut entries = history(FOREIGN_LAST - 1);
        entries.push(entry(log_id(FOREIGN_TERM, FOREIGN_LAST)));
        let mut state = State::default();
        for entry in &entries {
            apply_to(&mut state, entry);
        }
        opened.commit(entries).await;
        Self { snapshot: opened.snapshot().await, state }
    }
}

/// A directory in use, with its model.
struct Run {
    disk: VolatileDisk,
    opened: OpenStorage,
    model: Model,
    /// Entries that were appended and not yet reported as durable.
    unreported: Vec<(Report, [LogId; 2])>,
}

type Report = OneshotReceiverOf<TypeConfig, io::Result<()>>;

impl Run {
    /// Starts in a new directory, or in one with four entries of which three are applied and two in a
    /// snapshot. `left_out` names the operations that the disk reports as done without doing them, if any.
    async fn begin(beginning: Beginning, left_out: Option<&'static str>) -> Self {
        let disk = VolatileDisk::default();
        let (watched, controls) = TestDisk::new(Arc::new(disk.clone()));
        let mut opened = open_on(watched).await.unwrap();
        let mut model = Model::new();
        if beginning == Beginning::Used {
            opened.append(history(4)).await;
            opened.apply(history(2)).await;
            opened.snapshot().await;
            opened.apply(history(3).split_off(2)).await;
            model.write(|log| log.entries = (1..=4).map(|index| log_id(1, index)).collect());
            for entry in &history(3) {
                model.apply(entry);
            }
            model.snapshot = Some(log_id(1, 2));
            model.start_sync();
            model.end_syncs();
            model.acknowledged = model.log().entries.clone();
        }
        disk.hold_syncs();
        if let Some(left_out) = left_out {
            controls.leave_out(left_out);
        }
        Self { disk, opened, model, unreported: vec![] }
    }

    async fn perform(&mut self, operation: Operation, foreign: &Foreign) {
        match operation {
            Operation::Append => self.append().await,
            Operation::Vote => self.vote().await,
            Operation::Truncate => self.truncate().await,
            Operation::Apply => self.apply().await,
            Operation::Sync => self.end_syncs(),
            Operation::Snapshot => self.snapshot().await,
            Operation::Purge => self.purge().await,
            Operation::Install => self.install(foreign).await,
        }
        self.note_reports();
    }

    async fn append(&mut self) {
        let next = self.model.log().last().map_or(1, |last| last.index() + 1);
        let term = self.model.newest_term();
        let ids = [log_id(term, next), log_id(term, next + 1)];
        let (reported, report) = TypeConfig::oneshot();
        self.opened.log.append(ids.map(entry), IOFlushed::signal(reported)).await.unwrap();
        self.unreported.push((report, ids));
        self.model.write(|log| log.entries.extend(ids));
        self.model.start_sync();
    }

    async fn vote(&mut self) {
        let term = self.model.newest_term() + 1;
        let vote = vote(term);
        let mut saving = std::pin::pin!(self.opened.log.save_vote(&vote));
        if let Some(saved) = saving.as_mut().now_or_never() {
            saved.unwrap();
        } else {
            self.disk.end_syncs();
            saving.await.unwrap();
        }
        self.model.write(|log| log.term = term);
        self.model.start_sync();
        self.model.end_syncs();
    }

    async fn truncate(&mut self) {
        let log = self.model.log();
        let Some(last) = log.entries.last().copied().filter(|last| Some(*last) > self.model.applied()) else {
            return;
        };
        let kept = log.entries.iter().rev().nth(1).copied().or(log.purged);
        self.opened.log.truncate_after(kept).await.unwrap();
        self.model.write(|log| log.entries.retain(|id| *id != last));
        self.model.acknowledged.retain(|id| *id != last);
    }

    async fn apply(&mut self) {
        let next = self.model.applied().map_or(1, |applied| applied.index() + 1);
        let Some(id) = self.model.log().entries.iter().copied().find(|id| id.index() == next) else { return };
        self.opened.log.save_committed(Some(id)).await.unwrap();
        self.opened.apply(vec![entry(id)]).await;
        self.model.apply(&entry(id));
    }

    fn end_syncs(&mut self) {
        self.disk.end_syncs();
        self.model.end_syncs();
        self.note_reports();
        assert!(self.unreported.is_empty(), "a sync has ended and was not reported");
    }

    async fn snapshot(&mut self) {
        if self.model.applied().is_none() {
            return;
        }
        self.opened.snapshot().await;
        self.model.snapshot = self.model.applied();
    }

    async fn purge(&mut self) {
        let Some(upto) = self.model.snapshot.filter(|id| Some(*id) > self.model.log().purged) else { return };
        self.opened.log.purge(upto).await.unwrap();
        self.model.write(|log| {
            log.entries.retain(|id| id.index() > upto.index());
            log.purged = Some(upto);
        });
    }

    /// Like openraft, removes the log that the snapshot replaces at once.
    async fn install(&mut self, foreign: &Foreign) {
        if self.model.applied().is_some_and(|applied| applied.index() >= FOREIGN_LAST) {
            return;
        }
        let meta = foreign.snapshot.manifest().meta();
        let received = self.opened.receive(&foreign.snapshot).await.unwrap();
        self.opened.machine.install_snapshot(&meta, received).await.unwrap();
        self.model.install(foreign);
        self.purge().await;
    }

    fn note_reports(&mut self) {
        let model = &mut self.model;
        // Without `unconstrained`, tokio would pause a task that polls so often.
        self.unreported.retain_mut(|(report, ids)| match tokio::task::unconstrained(report).now_or_never() {
            None => true,
            Some(reported) => {
                reported.unwrap().unwrap();
                // Some entries may have been truncated meanwhile.
                let remaining: Vec<LogId> =
                    ids.iter().copied().filter(|id| model.log().entries.contains(id)).collect();
                model.acknowledged.extend(remaining);
                false
            }
        });
    }

    /// Cuts the power of a copy of the disk and checks the directory after it.
    async fn cut(&self, survivors: Survivors) -> Result<(), String> {
        let mut random = match survivors {
            Survivors::Prefixes(seed) => SmallRng::seed_from_u64(seed),
            Survivors::Nothing | Survivors::All => SmallRng::seed_from_u64(0),
        };
        let mut count = |steps: usize| match survivors {
            Survivors::Nothing => 0,
            Survivors::All => steps,
            Survivors::Prefixes(_) => random.random_range(0..=steps),
        };
        let left = Arc::new(self.disk.after_power_cut(&mut count));
        let mut opened = open_on(left).await.map_err(|error| format!("it was refused: {error:?}"))?;
        if opened.was_damaged {
            return Err("it was damaged, and could be repaired".to_owned());
        }
        let found = found(&mut opened).await;
        let possible = self.model.outcomes(survivors);
        if !possible.contains(&found) {
            return Err(format!("found {found:?}, but possible are {possible:?}"));
        }
        let is_there = |id: &&LogId| {
            found.log.entries.contains(id) || Some(id.index()) <= found.log.purged.map(|id| id.index())
        };
        if let Some(lost) = self.model.acknowledged.iter().find(|id| !is_there(id)) {
            return Err(format!("{lost} was acknowledged and is missing: {found:?}"));
        }
        let checksum = opened.machine.view().state().checksum();
        let expected = found.applied.map_or(State::default().checksum(), |id| self.model.checksums[&id]);
        if checksum != expected {
            return Err(format!("the state at {:?} differs", found.applied));
        }
        if opened.log.read_committed().await.unwrap() > found.log.last().max(found.applied) {
            return Err("the committed entry is ahead of the log".to_owned());
        }
        check_usable(&mut opened, &found).await
    }
}

/// Checks that the directory accepts a new entry.
async fn check_usable(opened: &mut OpenStorage, found: &Found) -> Result<(), String> {
    let next = found.log.last().map_or(1, |last| last.index() + 1);
    opened.append(vec![entry(log_id(LATER_TERM, next))]).await;
    if opened.log_ids().await.last() == Some(&log_id(LATER_TERM, next)) {
        Ok(())
    } else {
        Err("an entry that was appended afterwards is missing".to_owned())
    }
}

/// The results of the sequences from one beginning.
#[derive(Default)]
struct Tally {
    cases: usize,
    openings: usize,
    failures: Vec<String>,
}

/// Runs every sequence on a disk that leaves out the named operations, if any. Cuts the power before the
/// sequence and after each of its operations. Ends after `failures_max` failures. In each cut, a random part
/// of the unsynced data survives. For the first sequence with a given beginning, it also tries cuts in which
/// none and all of the data survives.
async fn cut_everywhere(beginning: Beginning, left_out: Option<&'static str>, failures_max: usize) -> Tally {
    let _inline = runtime::enter(1);
    let foreign = Foreign::new().await;
    let mut tally = Tally::default();
    for number in 0..SEQUENCES {
        let operations: [Operation; LENGTH] = std::array::from_fn(|place| {
            OPERATIONS[number / OPERATIONS.len().pow(place as u32) % OPERATIONS.len()]
        });
        let mut run = Run::begin(beginning, left_out).await;
        for done in 0..CUTS {
            if let Some(last) = done.checked_sub(1) {
                run.perform(operations[last], &foreign).await;
            }
            tally.cases += 1;
            let is_first = number < OPERATIONS.len().pow(done as u32);
            let whole = [Survivors::Nothing, Survivors::All].into_iter().filter(|_| is_first);
            for survivors in whole.chain([Survivors::Prefixes((number * CUTS + done) as u64)]) {
                tally.openings += 1;
                if let Err(failure) = run.cut(survivors).await {
                    let done = &operations[..done];
                    tally
                        .failures
                        .push(format!("{beginning:?}, {done:?}, {survivors:?} survives: {failure}"));
                }
                if tally.failures.len() == failures_max {
                    return tally;
                }
            }
        }
    }
    tally
}

async fn assert_all_hold(beginning: Beginning) {
    let Tally { cases, openings, failures } = cut_everywhere(beginning, None, 10).await;
    println!("{beginning:?}: {cases} cases, {openings} directories opened, {} wrong", failures.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    // The number of different beginnings: one without operations, eight with one, and so on.
    let firsts: usize = (0..CUTS).map(|done| OPERATIONS.len().pow(done as u32)).sum();
    assert_eq!((cases, openings), (20_480, 20_480 + 2 * firsts));
}

#[tokio::test]
#[ignore = "slow"]
async fn no_power_cut_in_a_new_directory_breaks_a_promise() {
    assert_all_hold(Beginning::New).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn no_power_cut_in_a_used_directory_breaks_a_promise() {
    assert_all_hold(Beginning::Used).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sync_that_is_left_out_is_noticed() {
    for left_out in [
        "sync log",
        "sync_file snapshots",
        "sync_dir snapshots",
        "sync_file state",
        "sync_dir state",
        "flush state",
    ] {
        let tally = cut_everywhere(Beginning::Used, Some(left_out), 1).await;
        println!("without {left_out:?}: {} cases, {:?}", tally.cases, tally.failures);
        assert_eq!(tally.failures.len(), 1, "nothing shows that {left_out:?} was left out");
    }
}
