//! Cuts the power while RocksDB writes to a real file system. All acknowledged data must survive.
//!
//! A writer runs on ext4, on a loop device. The test serves the file of that device, and records each write
//! and each flush in order (`device.rs`). A power cut is a prefix of that record. The disk after it has
//! either the whole prefix, or everything up to the last flush and some of the blocks written since, in no
//! order, like a disk with a volatile cache. A real disk may have either after a power cut at that moment,
//! because the kernel continues after a flush only once it was acknowledged. The process need not stop for a cut.
//! So one run of a writer can be cut at any number of moments, also during a sync.
//!
//! After a cut, the test mounts the disk, which replays the journal of the file system. It opens the
//! directory with the real storage code, and compares it with the writer's reports until then (`writer.rs`).
//! The writer waits while it reports, so the place of each report in the record is known.
//!
//! This takes root, FUSE, a loop device and `mkfs.ext4`. If one is missing, the tests are skipped,
//! unless `CAPSTAN_POWER_CUTS`, the number of cuts, is set.

mod blocks;
mod device;
mod machine;

use std::{io, path::Path, sync::Arc};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use self::{
    blocks::{Blocks, Cache, Recorder},
    machine::{Inside, Machine},
};
use super::{
    harness::{open_on, rocks, rocks_that_reuse_files},
    writer::{Crash, Directory, Reports, write_until_killed},
};
use crate::storage::engine::testing::TestDisk;

const CUTS: &str = "CAPSTAN_POWER_CUTS";
/// Cuts of a test, by default.
const CUTS_DEFAULT: usize = 20;
/// Cuts of one run of a writer.
const CUTS_OF_A_RUN: usize = 10;
/// Consecutive runs on one disk. Each starts from a cut of the previous one.
const RUNS_OF_A_DISK: usize = 4;
/// Lines that a writer prints before it is stopped.
const LINES: usize = 160;

/// Runs in the processes with their own disks.
#[tokio::test]
async fn machine() {
    let Some((mut inside, task)) = Inside::start() else { return };
    let mut words = task.split(' ');
    match words.next().unwrap() {
        "format" => {
            let done = inside.format().and_then(|()| inside.mount().map(drop));
            inside.print(&done.map_or_else(|error| error.to_string(), |()| "formatted".to_owned()));
        }
        "read" => {
            inside.mount().unwrap();
            let line = match open_on(rocks(Path::new("."))).await {
                Ok(opened) if opened.was_damaged => "it was damaged, and could be repaired".to_owned(),
                Ok(mut opened) => format!("opened {}", Directory::of(&mut opened).await.line()),
                Err(error) => format!("refused: {error:?}"),
            };
            inside.print(&line);
        }
        "write" => {
            let random = SmallRng::seed_from_u64(words.next().unwrap().parse().unwrap());
            inside.mount().unwrap();
            let (disk, controls) = TestDisk::new(rocks_that_reuse_files(Path::new(".")));
            let left_out = words.collect::<Vec<_>>().join(" ");
            if !left_out.is_empty() {
                controls.leave_out(left_out.leak());
            }
            let mut opened = open_on(disk).await.unwrap();
            inside.print(&format!("opened {}", Directory::of(&mut opened).await.line()));
            write_until_killed(opened, random, &mut |line| inside.print(&line)).await;
        }
        other => panic!("no machine does {other:?}"),
    }
}

/// A formatted disk, or the reason for the failure.
fn formatted() -> io::Result<Blocks> {
    let mut machine = Machine::start(Blocks::default(), "format")?;
    let line = machine.next_line().unwrap_or_else(|| "the machine has ended".into());
    let disk = machine.disk();
    machine.answer();
    machine.stop();
    if line == "formatted" { Ok(disk.blocks()) } else { Err(io::Error::other(line)) }
}

/// The lines of a writer, each with the number of requests that its disk had completed by then, and its disk.
struct Run {
    lines: Vec<(usize, String)>,
    disk: Arc<Recorder>,
}

impl Run {
    /// Runs a writer on a disk whose content is `found`.
    fn new(disk: Blocks, found: Option<&Directory>, task: &str) -> Self {
        let mut machine = Machine::start(disk, task).unwrap();
        let disk = machine.disk();
        let mut lines = Vec::new();
        while lines.len() < LINES {
            let line =
                machine.next_line().unwrap_or_else(|| panic!("{task}: the writer failed after {lines:?}"));
            if let Some(opened) = line.strip_prefix("opened ") {
                assert!(
                    found.is_none_or(|found| found.line() == opened),
                    "opening {found:?} again, {opened} was found"
                );
            } else {
                lines.push((disk.answered(), line));
            }
            if lines.len() < LINES {
                machine.answer();
            }
        }
        machine.stop();
        Self { lines, disk }
    }

    /// Any moment, or the moment just after a line, which reveals acknowledgements that came too early.
    fn moment(&self, random: &mut SmallRng) -> usize {
        let (end, _) = self.lines.last().expect("it has printed a line");
        if random.random_bool(0.5) {
            random.random_range(0..=*end)
        } else {
            self.lines[random.random_range(0..self.lines.len())].0
        }
    }

    /// The reports until that moment.
    fn reports_until(&self, moment: usize, before: &Reports) -> Reports {
        let mut reports = before.clone();
        for (_, line) in self.lines.iter().take_while(|(at, _)| *at <= moment) {
            reports.line(line);
        }
        reports
    }
}

/// Opens the directory after a power cut.
fn read(disk: Blocks) -> Result<Directory, String> {
    let mut machine = Machine::start(disk, "read").unwrap();
    let line = machine.next_line().ok_or("the file system could not be mounted, or the process died")?;
    machine.stop();
    line.strip_prefix("opened ").map(Directory::parse).ok_or(line)
}

#[derive(Debug, Default)]
struct Tally {
    cuts: usize,
    runs: usize,
    /// Writes and flushes of all runs.
    requests: usize,
    /// Cuts after which the state was behind the applied entries, since its engine is seldom synced.
    forgetful: usize,
    failures: Vec<String>,
}

/// Runs writers and cuts their power until there were enough cuts, or a check failed.
fn cut_power(cuts: usize, formatted: &Blocks, left_out: &str) -> Tally {
    let mut tally = Tally::default();
    let mut random = SmallRng::seed_from_u64(1);
    let mut disk = formatted.clone();
    let mut reports = Reports::default();
    let mut found = None;
    loop {
        if tally.runs.is_multiple_of(RUNS_OF_A_DISK) {
            disk = formatted.clone();
            reports = Reports::default();
            found = None;
        }
        let run = Run::new(disk.clone(), found.as_ref(), &format!("write {} {left_out}", tally.runs));
        tally.runs += 1;
        tally.requests += run.disk.answered();
        let mut next = None;
        for number in 0..CUTS_OF_A_RUN {
            let moment = run.moment(&mut random);
            let mut cache = if number % 2 == 0 {
                Cache::None
            } else {
                Cache::Volatile(SmallRng::seed_from_u64(random.random()))
            };
            let left = run.disk.after_power_cut(moment, &mut cache);
            let reports = run.reports_until(moment, &reports);
            tally.cuts += 1;
            let judged = read(left.clone()).and_then(|directory| {
                reports.judge(&directory, Crash::PowerCut)?;
                Ok(directory)
            });
            match judged {
                Ok(directory) => {
                    tally.forgetful += usize::from(reports.has_forgotten(&directory));
                    next = Some((left, reports, directory));
                }
                Err(wrong) => {
                    let place = format!("run {}, cut after {moment} requests, {cache:?}", tally.runs);
                    tally.failures.push(format!("{place}: {wrong}"));
                }
            }
            if tally.cuts == cuts || !tally.failures.is_empty() {
                return tally;
            }
        }
        let (left, mut until, directory) = next.expect("nothing was wrong");
        until.restart_from(&directory.found);
        disk = left;
        reports = until;
        found = Some(directory);
    }
}

/// The number of cuts, and the disk for them. If cuts are impossible here, prints the reason and returns
/// `None`.
fn prepare() -> Option<(usize, Blocks)> {
    let asked = std::env::var(CUTS).ok().map(|cuts| cuts.parse().expect("a number of power cuts"));
    match formatted() {
        Ok(formatted) => Some((asked.unwrap_or(CUTS_DEFAULT), formatted)),
        Err(error) if asked.is_none() => {
            capstan_testing::skip(&format!(
                "cutting the power takes root, FUSE, a loop device and mkfs.ext4: {error}"
            ));
            None
        }
        Err(error) => panic!("{CUTS} is set, but power cannot be cut here: {error}"),
    }
}

#[test]
#[ignore = "needs root"]
fn a_power_cut_loses_nothing_that_was_acknowledged() {
    let Some((cuts, formatted)) = prepare() else { return };
    let Tally { cuts: done, runs, requests, forgetful, failures } = cut_power(cuts, &formatted, "");
    println!(
        "{done} power cuts of {runs} runs with {requests} writes and flushes; {forgetful} took unsynced state; {} wrong",
        failures.len()
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(done, cuts);
    assert!(forgetful > 0 || cuts < CUTS_DEFAULT, "none of {cuts} power cuts has taken anything");
}

/// This does not leave out the syncs of directories, because ext4 commits all names with the next sync of any
/// file. `exhaustive` does.
#[test]
#[ignore = "needs root"]
fn a_sync_that_is_left_out_shows_in_a_power_cut() {
    let Some((_, formatted)) = prepare() else { return };
    for left_out in ["sync log", "sync_file"] {
        let tally = cut_power(CUTS_DEFAULT, &formatted, left_out);
        println!("without {left_out:?}: wrong after {} power cuts", tally.cuts);
        assert_eq!(tally.failures.len(), 1, "nothing shows that {left_out:?} was left out");
    }
}
