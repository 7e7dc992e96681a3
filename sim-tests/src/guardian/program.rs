//! The programs on simulated machines.

use std::{ops::Range, time::Duration};

use capstan_guardian::{
    captured::STREAM_BYTES_MAX,
    protocol::{End, StartFailure, StartStep},
};
use capstan_invariants::steps::file::PROGRAM;
use capstan_model::requests::json::{JsonMap, JsonText};
use capstan_node::work::{
    executor::{ProcessKey, StartSpec},
    instance::driver::{Keep, Process, ProcessEnd},
};
use rand::{RngExt, rngs::SmallRng};
use xxhash_rust::xxh3::xxh3_64;

/// The error number of a missing program.
const ENOENT: i32 = 2;
/// The error number of a program that may not be executed.
const EACCES: i32 = 13;
/// The error numbers of a machine without room for another process.
const NO_ROOM: [i32; 2] = [11, 12];
/// The exit status of a shell whose command was killed.
const EXIT_KILLED: i32 = 137;
/// The output of the program `flood`, in bytes.
const FLOOD: u64 = 1 << 30;
/// The guardian needs this long to find and kill the process that `daemon` leaves behind.
const LINGERS: Duration = Duration::from_millis(250);

/// The behaviour of a process that runs without interruption.
pub(super) struct JobBehaviour {
    /// Its running time.
    pub(super) runs: Duration,
    pub(super) end: End,
    /// Whether it ignores SIGTERM.
    pub(super) ignores_sigterm: bool,
    pub(super) stdout: String,
    /// The number of bytes that it writes before `stdout`.
    pub(super) flooded: u64,
    /// The time for which a child process outlives it.
    pub(super) lingers: Duration,
    /// The data that it passes to later jobs.
    pub(super) job_data: JsonMap,
}

/// The error if a machine has no room for another process.
pub(super) fn spawn_failure(rng: &mut SmallRng) -> StartFailure {
    StartFailure { step: StartStep::Spawn, errno: NO_ROOM[rng.random_range(0..NO_ROOM.len())] }
}

/// Decides in advance what a process of a job does.
///
/// `work MS FAILS …` runs for MS milliseconds. It exits with 1 in its first FAILS tries, and with 0 later.
/// `deaf MS FAILS …` does the same, but ignores SIGTERM. `moody MS FAILS …` fails in one of six tries, and in
/// one more of six for each of FAILS. `killed` exits with 137 in place of 1. `flood` writes a gigabyte.
/// `chatty MS FAILS ROOT` writes numbered lines while it runs (`log_load/files.rs`).
/// `daemon` leaves a process behind, which the guardian kills before it reports the end. `forbidden` may not
/// be executed, and other programs do not exist. Each process passes on one value under a name of its job,
/// and one under a name that all jobs share.
pub(super) fn course(spec: &StartSpec) -> Result<JobBehaviour, StartFailure> {
    let numeric_arg = |at: usize| spec.args.get(at).and_then(|word| word.parse::<u64>().ok()).unwrap_or(0);
    let ignores_sigterm = match &*spec.program {
        "work" | "moody" | "killed" | "flood" | "chatty" | "daemon" => false,
        // The launcher asks the reference interpreter what it does.
        PROGRAM => false,
        "deaf" => true,
        "forbidden" => return Err(StartFailure { step: StartStep::Exec, errno: EACCES }),
        _ => return Err(StartFailure { step: StartStep::Exec, errno: ENOENT }),
    };
    let try_no = match spec.key {
        ProcessKey::Try(key) => u64::from(key.try_no.0),
        ProcessKey::Call(_) => 1,
    };
    let fails = match &*spec.program {
        "moody" => xxh3_64(format!("{:?}", spec.key).as_bytes()) % 6 <= numeric_arg(1),
        _ => try_no <= numeric_arg(1),
    };

    let floods = spec.program == "flood";
    let line = format!("{} {}, try {try_no}\n", spec.program, spec.args.join(" "));
    let exit_code = if fails && spec.program == "killed" { EXIT_KILLED } else { i32::from(fails) };
    let job_data: JsonMap = match spec.key {
        ProcessKey::Try(key) => {
            let names = [format!("of-{}", key.job), "newest".to_owned()];
            let value = JsonText::string(&format!("{} {try_no}", key.job));
            names.into_iter().map(|name| (name.into(), value.clone())).collect()
        }
        ProcessKey::Call(_) => JsonMap::new(),
    };
    Ok(JobBehaviour {
        runs: Duration::from_millis(numeric_arg(0)),
        end: End::Exited(exit_code),
        ignores_sigterm,
        stdout: if floods { line.repeat(STREAM_BYTES_MAX / line.len()) } else { line },
        flooded: if floods { FLOOD } else { 0 },
        lingers: if spec.program == "daemon" { LINGERS } else { Duration::ZERO },
        job_data,
    })
}

/// The behaviour of a process of an instance or a task that runs without interruption.
pub(super) struct UnitBehaviour {
    /// Its running time.
    pub(super) runs: Duration,
    pub(super) end: ProcessEnd,
    /// Whether it ignores SIGTERM.
    pub(super) ignores_sigterm: bool,
    /// Whether it is a health check.
    pub(super) is_check: bool,
    /// The time in which it accepts connections, counted from its start.
    pub(super) listens: Option<Range<Duration>>,
}

/// Longer than any run.
pub(super) const FOR_EVER: Duration = Duration::from_secs(100_000_000);
/// The running time of a health check, and of programs that end at once.
pub(super) const AT_ONCE: Duration = Duration::from_millis(5);

/// Decides in advance what a process of an instance or a task does. `earlier_checks` counts its health
/// checks so far.
///
/// `serve` runs until SIGTERM, and `stubborn` until SIGKILL. `crashy MS` serves in one of two instances, and
/// exits with 1 within MS milliseconds in the others. `quits` exits with 0 at once. `work MS STATUS` runs for
/// MS milliseconds, and exits with STATUS. `deaf MS STATUS` does the same, but ignores SIGTERM. `check LATE
/// SICK` fails LATE times before it succeeds, and then fails again after SICK successes, unless SICK is zero.
/// `flaky MS` is a check that takes MS milliseconds, and fails every second time.
/// `page LATE SICK` runs until SIGTERM. It accepts connections after LATE milliseconds, and for SICK
/// milliseconds, or for ever if SICK is zero. `head` prints the content of a result file. Other programs do
/// not exist.
pub(super) fn unit_course(process: &Process, guid: u128, earlier_checks: u32) -> UnitBehaviour {
    let numeric_arg = |at: usize| process.args.get(at).and_then(|word| word.parse::<u64>().ok()).unwrap_or(0);
    let guid_hash = xxh3_64(&guid.to_le_bytes());
    let exited = |status| {
        let is_held = process.keep == Keep::Held && &*process.path == "head";
        let held = if is_held { b"the result".to_vec() } else { Vec::new() };
        ProcessEnd::Exited { status, out_of_memory: false, held }
    };
    let check_fails = {
        let late = numeric_arg(0);
        let sick = numeric_arg(1);
        let earlier_checks = u64::from(earlier_checks);
        earlier_checks < late || (sick > 0 && earlier_checks - late >= sick)
    };

    let millis = Duration::from_millis;
    let (runs, end) = match &*process.path {
        "serve" | "stubborn" | "page" => (FOR_EVER, exited(0)),
        "crashy" if guid_hash.is_multiple_of(2) => (FOR_EVER, exited(0)),
        "crashy" => (millis(guid_hash % numeric_arg(0).max(1)), exited(1)),
        "quits" | "head" => (AT_ONCE, exited(0)),
        "work" | "deaf" => (millis(numeric_arg(0)), exited(i32::try_from(numeric_arg(1)).unwrap_or(1))),
        "flaky" => (AT_ONCE + millis(numeric_arg(0)), exited(i32::from(earlier_checks % 2 == 1))),
        "check" => (AT_ONCE, exited(i32::from(check_fails))),
        _ => (Duration::ZERO, ProcessEnd::Failed("no such program".to_owned())),
    };

    let ignores_sigterm = matches!(&*process.path, "stubborn" | "deaf");
    let listens = (&*process.path == "page").then(|| {
        let late = millis(numeric_arg(0));
        let sick = millis(numeric_arg(1));
        let listens_for = if sick.is_zero() { FOR_EVER } else { sick };
        late..late + listens_for
    });
    UnitBehaviour {
        runs,
        end,
        ignores_sigterm,
        is_check: matches!(&*process.path, "check" | "flaky"),
        listens,
    }
}
