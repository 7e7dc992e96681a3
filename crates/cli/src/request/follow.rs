//! `capstan request log ID --follow`: the output of the jobs of a request while they run.
//!
//! The output of each running try is a stream of its own. If a try ends before its stream opens, the command
//! reads its output afterwards.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_client::{
    Client, Consistency, JobOutputStream, ReadOptions,
    cluster::JobOutputLine,
    spin_cycle::{JobStatus, State},
};
use futures::{
    StreamExt,
    stream::{self, BoxStream, SelectAll},
};
use tokio::time::{Instant, sleep_until};

use super::{
    log::{self, Log},
    output::{self, SeenLines},
    request_failure,
    steps::{self, Steps},
};
use crate::{console::Console, failure::Failure, options::Output, text::escape};

/// The time between two polls of the running jobs doubles from the first value to the second.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The log may be large. The pause before the next read is this many times as long as the last read.
const LOG_PAUSE: u32 = 10;
/// Up to so many tries, the log is small enough to be read before each new step.
const ORDERED_TRIES: usize = 200;
/// The most streams at a time. The output of further tries appears when they end.
const STREAMS_MAX: usize = 64;
/// The most lines between two flushes of the console.
const BATCH_LINES: usize = 1_024;
const NO_MACHINE: &str = "(waiting for a machine) ";
/// The beginnings of the statuses of jobs that do not run now.
const WAITING: [&str; 6] = [
    "(waiting for a slot)",
    NO_MACHINE,
    "(waiting for a lock)",
    "(retry sleep) ",
    "(paused)",
    "(waiting for approval)",
];

/// The id of a job, and the number of its try.
type TryKey = (String, u64);

/// A try whose output is followed.
struct FollowedTry {
    key: TryKey,
    name: String,
    kind: String,
}

/// The progress of a try on the console.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Its lines still arrive.
    Open,
    /// All of its lines are shown, but not its result.
    Read,
    Shown,
}

enum StreamItem {
    Line(JobOutputLine),
    End,
    Broken,
}

struct Follower<'a> {
    log: &'a Log,
    client: &'a Client,
    output: Output,
    tries: BTreeMap<TryKey, Progress>,
    seen: BTreeMap<TryKey, SeenLines>,
    streams: SelectAll<BoxStream<'static, (Arc<FollowedTry>, Vec<StreamItem>)>>,
    /// The try that the last line belongs to.
    last: Option<TryKey>,
    /// The number of complete jobs at the last poll, and the active tries, each with whether it waited for a machine.
    running: (u64, Vec<(TryKey, bool)>),
    /// Whether tries may have ended since the log was read.
    is_log_stale: bool,
    /// Whether the output so far has no gap.
    is_complete: bool,
    /// The earliest time to read the log again.
    next_log_read_at: Instant,
    /// The reasons to wait that were shown.
    waits: BTreeSet<String>,
    steps: Steps,
}

/// Prints the output of the tries that have ended, and then follows the others until the request ends.
pub(super) async fn run(
    log: &Log,
    client: &Client,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let mut follower = Follower {
        log,
        client,
        output,
        tries: BTreeMap::new(),
        seen: BTreeMap::new(),
        streams: SelectAll::new(),
        last: None,
        running: (0, Vec::new()),
        is_log_stale: false,
        is_complete: true,
        next_log_read_at: Instant::now(),
        waits: BTreeSet::new(),
        steps: Steps::default(),
    };
    follower.show_ended(console).await?;

    let mut poll_at = Instant::now();
    let mut pause = FIRST_POLL_INTERVAL;
    let mut has_request_ended = false;
    loop {
        console.flush()?;
        tokio::select! {
            Some((followed, batch)) = follower.streams.next() => {
                batch.into_iter().try_for_each(|item| follower.handle_item(&followed, item, console))?;
            }
            () = sleep_until(poll_at), if !has_request_ended => {
                has_request_ended = match follower.poll(console).await {
                    // The cluster has responded before, so this may be a failover.
                    Err(failure) if failure.is_unavailable() => false,
                    polled => polled?,
                };
                poll_at = Instant::now() + pause;
                pause = (pause * 2).min(POLL_INTERVAL);
            }
            // The request has ended, and so have all streams.
            else => break,
        }
    }
    follower.show_ended(console).await?;
    log.check_complete(follower.is_complete)
}

fn is_waiting(job: &JobStatus) -> bool {
    WAITING.iter().any(|status| job.status.starts_with(status))
}

impl Follower<'_> {
    /// Follows the tries that run now, and shows those that have ended. Returns whether the request has
    /// ended.
    async fn poll(&mut self, console: &mut Console) -> Result<bool, Failure> {
        let id = &self.log.id;
        // This must not wait for a leader, because the streams do not need one either.
        let options = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let status = self.client.running(Some(id), options).await?;

        let is_new =
            |job: &JobStatus| !is_waiting(job) && !self.tries.contains_key(&(job.job_id.clone(), job.try_no));
        let is_unknown = |job: &JobStatus| is_new(job) && !self.steps.contains(&job.job_id);
        let keeps_order = self.log.is_run && self.tries.len() < ORDERED_TRIES;
        if keeps_order && status.jobs.iter().any(is_new) {
            // The output of a step comes after that of the steps before it.
            let has_shown_all = self.show_ended(console).await?;
            if !has_shown_all {
                return Ok(false);
            }
        } else if !self.log.is_run && status.jobs.iter().any(is_unknown) {
            match self.steps.read(self.client, id).await {
                Err(failure) if failure.is_unavailable() => {}
                read => drop(read?),
            }
        }

        for job in &status.jobs {
            let runs = !is_waiting(job);
            // `capstan run` labels lines with their item, such as `test[eu]`, which only the outline has.
            let can_be_labelled =
                !self.log.is_run || self.steps.contains(&job.job_id) || self.tries.len() < ORDERED_TRIES;
            if runs && can_be_labelled && self.log.selects_job(&self.steps, &job.job_id, &job.name) {
                self.follow(job).await?;
            } else if self.log.is_run && job.status == "(waiting for approval)" {
                self.note_wait(
                    format!(
                        "{} waits for approval\nnext: capstan request approve {id}{}",
                        escape::line(&job.name),
                        self.log.flags
                    ),
                    console,
                )?;
            } else if self.log.is_run && job.status == "(waiting for a lock)" {
                self.note_wait(format!("{} waits for its lock", escape::line(&job.name)), console)?;
            }
        }

        // The status lists only running requests, so this one is pending or has ended.
        let Some(request) = status.requests.get(id) else {
            let request = self
                .client
                .request(id, ReadOptions::default())
                .await
                .map_err(request_failure(&self.log.id))?;
            if self.log.is_run && request.state == State::Pending {
                let waits = self.client.request_detail(id, ReadOptions::default()).await?.waits;
                if let Some(reason) = waits.and_then(|waits| waits.turn((console.now)())) {
                    self.note_wait(format!("the request {}", escape::line(&reason)), console)?;
                }
            }
            return Ok(request.state.is_final());
        };

        // If the running jobs have changed, a try may have ended, which only the log shows.
        let job_state =
            |job: &JobStatus| ((job.job_id.clone(), job.try_no), job.status.starts_with(NO_MACHINE));
        let running = (request.finished_jobs, status.jobs.iter().map(job_state).collect::<Vec<_>>());
        self.is_log_stale |= running != self.running;
        self.running = running;
        if self.is_log_stale && Instant::now() >= self.next_log_read_at {
            self.show_ended(console).await?;
        }
        Ok(false)
    }

    /// Prints why the command is waiting, unless it has printed this reason before.
    fn note_wait(&mut self, reason: String, console: &mut Console) -> Result<(), Failure> {
        if !self.waits.contains(&reason) {
            console.note(&reason)?;
            self.waits.insert(reason);
        }
        Ok(())
    }

    /// Opens the output stream of a try, unless it is followed already or too many streams are open.
    async fn follow(&mut self, job: &JobStatus) -> Result<(), Failure> {
        let key = (job.job_id.clone(), job.try_no);
        if self.tries.contains_key(&key) || self.streams.len() >= STREAMS_MAX {
            return Ok(());
        }
        let follow = true;
        let opened = match output::open(self.log, self.client, &job.job_id, job.try_no, follow).await {
            // Nodes of an older version do not have this call. Then the log shows the output.
            Err(error) if error.is_not_found() => return Ok(()),
            opened => opened?,
        };
        self.tries.insert(key.clone(), Progress::Open);
        // A reopened stream starts from the beginning, so its lines are counted from zero again.
        self.seen.entry(key.clone()).or_default().rewind();
        let followed = Arc::new(FollowedTry { key, name: job.name.clone(), kind: job.kind.clone() });
        self.streams.push(lines_of(followed, opened));
        Ok(())
    }

    fn handle_item(
        &mut self,
        followed: &FollowedTry,
        next: StreamItem,
        console: &mut Console,
    ) -> Result<(), Failure> {
        match next {
            StreamItem::Line(line) => self.show_line(followed, line, console),
            StreamItem::End => {
                self.tries.insert(followed.key.clone(), Progress::Read);
                self.is_log_stale = true;
                Ok(())
            }
            // Forget the try, so that the next poll opens its stream again, possibly at another server.
            StreamItem::Broken => {
                self.tries.remove(&followed.key);
                self.is_log_stale = true;
                let name = escape::line(&followed.name);
                self.note_wait(format!("reconnecting to the output of {name}"), console)
            }
        }
    }

    /// Prints a line of a followed try in the selected format, unless an earlier stream has delivered it.
    fn show_line(
        &mut self,
        followed: &FollowedTry,
        line: JobOutputLine,
        console: &mut Console,
    ) -> Result<(), Failure> {
        let FollowedTry { key, name, kind } = followed;
        let (job_id, try_no) = key;
        let is_repeated = self.seen.get_mut(key).is_some_and(|seen| !seen.is_new(&line));
        if is_repeated {
            return Ok(());
        }
        // A note stands for output that is missing.
        self.is_complete &= !line.is_note;
        if self.log.raw || self.output == Output::Json {
            return log::show_formatted_line(self.output, self.log, (job_id, name, *try_no), line, console);
        }
        if self.log.is_run {
            return steps::show_line(&self.steps.name(job_id, name), &line.text, console);
        }
        let needs_heading = self.last.as_ref() != Some(key);
        if needs_heading {
            console.line(log::head(&self.steps, name, job_id, kind, *try_no, console))?;
            self.last = Some(key.clone());
        }
        log::show_line(line.stream.name(), &line.text, console)
    }

    /// Shows the tries that have ended since the last call, except those with lines that still arrive.
    /// For `capstan run` it stops at the first of those, and returns false.
    async fn show_ended(&mut self, console: &mut Console) -> Result<bool, Failure> {
        let read_started = Instant::now();
        let read = self.client.request_log(&self.log.id, ReadOptions::default()).await;
        let mut entries = read.map_err(request_failure(&self.log.id))?;
        let outline = self.steps.read(self.client, &self.log.id).await?;
        if self.log.is_run {
            for reason in steps::machine_wait_reasons(&outline.items, (console.now)()) {
                self.note_wait(reason, console)?;
            }
        }
        self.is_log_stale = false;
        self.next_log_read_at = Instant::now() + LOG_PAUSE * read_started.elapsed();

        entries.retain(|entry| self.log.selects_job(&self.steps, &entry.job_id, &entry.name));
        if !self.log.is_run {
            entries.retain(|entry| !self.log.hides(entry));
        }
        log::sort(&mut entries);
        for entry in &entries {
            let key = (entry.job_id.clone(), entry.try_no);
            let progress = self.tries.get(&key).copied();
            match (self.output, progress) {
                (_, Some(Progress::Open)) if self.log.is_run => return Ok(false),
                (_, Some(Progress::Open | Progress::Shown)) => continue,
                // No stream has shown this try, so its output comes before its result.
                (Output::Table, None) if self.log.is_run => {
                    let name = self.steps.name(&entry.job_id, &entry.name);
                    let show = |line: JobOutputLine| steps::show_line(&name, &line.text, console);
                    output::show_ended_try(
                        self.log,
                        self.client,
                        entry,
                        self.seen.entry(key.clone()).or_default(),
                        show,
                    )
                    .await?;
                    self.steps.show(entry, &entries, console)?;
                }
                (_, None) => {
                    let seen = self.seen.entry(key.clone()).or_default();
                    let is_try_whole =
                        log::show(self.log, self.client, &self.steps, (entry, seen), self.output, console)
                            .await?;
                    self.is_complete &= is_try_whole;
                }
                // A stream has shown the output, so only the result is missing.
                (Output::Table, Some(Progress::Read)) if self.log.is_run => {
                    self.steps.show(entry, &entries, console)?;
                }
                (output, Some(Progress::Read)) => {
                    if output == Output::Table && !self.log.raw {
                        log::show_result(&self.steps, entry, console)?;
                    }
                    let is_lost = log::warn_if_node_lost(self.log, entry, console)?;
                    self.is_complete &= !is_lost;
                }
            }
            self.tries.insert(key, Progress::Shown);
            self.last = None;
        }
        Ok(true)
    }
}

/// Turns the output of a try into a stream of batches, each tagged with the try. The last item is `End`, or `Broken`
/// after an error.
fn lines_of(
    followed: Arc<FollowedTry>,
    opened: JobOutputStream,
) -> BoxStream<'static, (Arc<FollowedTry>, Vec<StreamItem>)> {
    let next = |opened: Option<JobOutputStream>| async move {
        let mut opened = opened?;
        Some(match opened.next().await {
            Ok(Some(line)) => (StreamItem::Line(line), Some(opened)),
            Ok(None) => (StreamItem::End, None),
            Err(_) => (StreamItem::Broken, None),
        })
    };
    let batches = stream::unfold(Some(opened), next).ready_chunks(BATCH_LINES);
    batches.map(move |batch| (Arc::clone(&followed), batch)).boxed()
}
