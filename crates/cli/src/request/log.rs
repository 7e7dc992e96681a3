//! `capstan request log ID`: the output of the jobs of a request.

use std::time::Duration;

use capstan_client::{
    Client, ReadOptions,
    cluster::{JobOutputLine, OutlineItem},
    legacy,
    spin_cycle::{JobLogEntry, State, TryCause},
};
use capstan_model::requests::job::is_child;

use super::{
    follow,
    output::{self, SeenLines},
    request_failure,
    steps::Steps,
};
use crate::{
    console::{Console, Shade, shade_of},
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::{escape, time::duration},
};

#[derive(Debug, Default, clap::Args)]
pub struct Log {
    /// Id of the request
    pub(super) id: String,
    /// Only this job, by id or by name; 'test[3.11]' is one item of the step test
    job: Option<String>,
    /// The older form of the argument
    #[arg(long = "job", value_name = "JOB", hide = true, conflicts_with = "job")]
    job_flag: Option<String>,
    /// Follow the output of running jobs until ctrl-C, or until the request ends
    #[arg(short, long)]
    follow: bool,
    /// Only lines that match this regular expression
    #[arg(long, value_name = "PATTERN")]
    pub(super) grep: Option<String>,
    /// With --grep, also this many lines before and after each match
    #[arg(short = 'C', long, value_name = "LINES", requires = "grep")]
    pub(super) around: Option<u32>,
    /// Print only what the jobs wrote, for a file or a pipe
    #[arg(long)]
    pub(super) raw: bool,
    /// Also show the jobs that only mark the start or the end of a group
    #[arg(long)]
    all: bool,
    /// Whether this is the output of `capstan run`.
    #[arg(skip)]
    pub(super) is_run: bool,
    /// The flags with which a suggested command reaches the same node, after a space.
    #[arg(skip)]
    pub(super) flags: String,
}

impl Log {
    pub(super) fn for_capstan_run(id: &str, flags: String) -> Self {
        Self { id: id.to_owned(), follow: true, is_run: true, flags, ..Self::default() }
    }

    /// The id or the name of the job to show; `None` for all jobs.
    pub(super) fn job_filter(&self) -> Option<&str> {
        self.job.as_deref().or(self.job_flag.as_deref())
    }

    pub(super) fn selects_job(&self, steps: &Steps, id: &str, name: &str) -> bool {
        self.job_filter().is_none_or(|only| only == id || only == name || only == steps.name(id, name))
    }

    /// Whether the caller relies on all output: a file or a search does not show which tries it lacks.
    fn needs_complete_output(&self) -> bool {
        self.raw || self.grep.is_some()
    }

    /// Fails if the output has a gap, and the caller relies on all of it.
    pub(super) fn check_complete(&self, is_complete: bool) -> Result<(), Failure> {
        if is_complete || !self.needs_complete_output() {
            return Ok(());
        }
        Err(Failure::new(
            Exit::Refused,
            "a part of the output is missing",
            "read the notes in square brackets",
        ))
    }

    /// Whether the command leaves out this try, because it is a `noop` or a group without a problem.
    pub(super) fn hides(&self, entry: &JobLogEntry) -> bool {
        let is_noop_or_group = entry.kind == "noop" || is_child(&entry.kind);
        let is_uneventful = is_noop_or_group && entry.state == State::Complete;
        is_uneventful && !self.all && self.job_filter().is_none()
    }
}

/// Prints the output of the ended tries of a request, and then the output so far of the running ones.
pub(super) async fn run(log: Log, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    if log.raw && options.output == Output::Json {
        return Err(Failure::new(Exit::Usage, "--raw prints text, not JSON", "remove --raw or -o json"));
    }
    let client = options.client()?;
    if log.follow {
        return follow::run(&log, &client, options.output, console).await;
    }
    // Read the outline before the log, so that a try that ends between the two reads is in the log.
    let mut steps = Steps::default();
    let outline = steps.read(&client, &log.id).await?;
    // Without a search, JSON is a list of the ended tries only.
    let is_json_list = options.output == Output::Json && log.grep.is_none();
    let mut entries =
        client.request_log(&log.id, ReadOptions::default()).await.map_err(request_failure(&log.id))?;
    let running: Vec<_> = outline
        .jobs()
        .filter(|job| {
            !is_json_list && log.selects_job(&steps, &job.id, &job.name) && is_running(job, &entries)
        })
        .collect();
    if let Some(job) = log.job_filter() {
        let entry_count = entries.len();
        entries.retain(|entry| log.selects_job(&steps, &entry.job_id, &entry.name));
        if entries.is_empty() && running.is_empty() {
            let message =
                format!("the log has {entry_count} entries, none of job {job}; it may not have run yet");
            return Err(Failure::new(Exit::NotFound, message, format!("capstan request show {}", log.id)));
        }
    }

    sort(&mut entries);
    if is_json_list {
        return Ok(console.json(&entries)?);
    }
    let mut is_complete = true;
    for entry in entries.iter().filter(|entry| !log.hides(entry)) {
        let mut seen = SeenLines::default();
        is_complete &= show(&log, &client, &steps, (entry, &mut seen), options.output, console).await?;
    }
    for job in running {
        is_complete &= show_running(&log, &client, &steps, job, options.output, console).await?;
    }
    log.check_complete(is_complete)
}

/// Whether the newest try of a job has begun, and is not among the `ended` ones.
fn is_running(job: &OutlineItem, ended: &[JobLogEntry]) -> bool {
    let is_newest = |entry: &JobLogEntry| entry.job_id == job.id && entry.try_no == u64::from(job.try_no);
    job.state == State::Running.name() && job.try_no > 0 && !ended.iter().any(is_newest)
}

/// Shows the output so far of a running try, with a heading before its first line. Returns whether it has no gap.
async fn show_running(
    log: &Log,
    client: &Client,
    steps: &Steps,
    job: &OutlineItem,
    format: Output,
    console: &mut Console,
) -> Result<bool, Failure> {
    let mut is_complete = true;
    let try_no = u64::from(job.try_no);
    let needs_head = format == Output::Table && !log.raw;
    let mut head =
        if needs_head { Some(head(steps, &job.name, &job.id, &job.called, try_no, console)) } else { None };
    let show = |line: JobOutputLine| {
        is_complete &= !line.is_note;
        if let Some(head) = head.take() {
            console.line(format!("{head}: RUNNING"))?;
        }
        show_formatted_line(format, log, (&job.id, &job.name, try_no), line, console)
    };
    output::show_streamed(log, client, (&job.id, try_no), &mut SeenLines::default(), show).await?;
    console.note(&format!("{} still runs: --follow shows its next lines", steps.name(&job.id, &job.name)))?;
    Ok(is_complete)
}

/// Sorts tries by the time of their start.
pub(super) fn sort(entries: &mut [JobLogEntry]) {
    entries.sort_by(|a, b| (a.started_at, &a.job_id, a.try_no).cmp(&(b.started_at, &b.job_id, b.try_no)));
}

/// Shows an ended try with its output. A search leaves out the tries without a match. Returns whether the
/// output has no gap.
pub(super) async fn show(
    log: &Log,
    client: &Client,
    steps: &Steps,
    (entry, seen): (&JobLogEntry, &mut SeenLines),
    format: Output,
    console: &mut Console,
) -> Result<bool, Failure> {
    let mut is_complete = true;
    let mut needs_head = format == Output::Table && !log.raw;
    // With `--grep`, the heading waits for the first matching line.
    if log.grep.is_none() && needs_head {
        needs_head = false;
        show_result(steps, entry, console)?;
    }
    let show = |line: JobOutputLine| {
        is_complete &= !line.is_note;
        if needs_head {
            needs_head = false;
            show_result(steps, entry, console)?;
        }
        show_formatted_line(format, log, (&entry.job_id, &entry.name, entry.try_no), line, console)
    };
    output::show_ended_try(log, client, entry, seen, show).await?;
    let is_lost = warn_if_node_lost(log, entry, console)?;
    Ok(is_complete && !is_lost)
}

/// Warns that lines may be missing if a try was lost with its node and the caller relies on all output. Returns
/// whether it has warned. No offset shows what such a try wrote last.
pub(super) fn warn_if_node_lost(
    log: &Log,
    entry: &JobLogEntry,
    console: &mut Console,
) -> Result<bool, Failure> {
    let was_lost =
        entry.cause.map_or_else(|| legacy::is_lost_try(&entry.error), |cause| cause == TryCause::NodeLost);
    let needs_warning = log.needs_complete_output() && was_lost;
    if needs_warning {
        console.note(&escape::line(&format!("[lines of {} may be missing: {}]", entry.name, entry.error)))?;
    }
    Ok(needs_warning)
}

/// Prints a line of a try in the format that the caller chose.
pub(super) fn show_formatted_line(
    format: Output,
    log: &Log,
    (job_id, name, try_no): (&str, &str, u64),
    line: JobOutputLine,
    console: &mut Console,
) -> Result<(), Failure> {
    match format {
        Output::Json => show_json(job_id, name, try_no, line, console),
        Output::Table if log.raw => show_raw(&line, console),
        Output::Table => show_line(line.stream.name(), &line.text, console),
    }
}

/// Shows how a try ended.
pub(super) fn show_result(steps: &Steps, entry: &JobLogEntry, console: &mut Console) -> Result<(), Failure> {
    let took = u64::try_from(entry.finished_at - entry.started_at)
        .map_or_else(|_| "-".to_owned(), |nanos| duration(Duration::from_nanos(nanos)));
    let head = head(steps, &entry.name, &entry.job_id, &entry.kind, entry.try_no, console);
    let state = console.painted(shade_of(entry.state), entry.state.name());
    console.line(format!("{head}: {state}, exit {}, {took}", entry.exit))?;
    entry.error.lines().try_for_each(|line| show_line("error", line, console))
}

/// Formats the heading above the output of a try: the job's name, id and type, and the number of the try.
pub(super) fn head(
    steps: &Steps,
    name: &str,
    job_id: &str,
    kind: &str,
    try_no: u64,
    console: &Console,
) -> String {
    let name = console.painted(Shade::Strong, &steps.name(job_id, name));
    format!("{name} ({}, {}) try {try_no}", escape::line(job_id), escape::line(kind))
}

/// Prints one object on a line, so that programs can read it before the output ends.
fn show_json(
    job_id: &str,
    name: &str,
    r#try: u64,
    line: JobOutputLine,
    console: &mut Console,
) -> Result<(), Failure> {
    #[derive(serde::Serialize)]
    struct LineView<'a> {
        job_id: &'a str,
        name: &'a str,
        r#try: u64,
        #[serde(flatten)]
        line: JobOutputLine,
    }
    let json = serde_json::to_string(&LineView { job_id, name, r#try, line });
    Ok(console.line(json.expect("texts and numbers are serialisable"))?)
}

/// Prints only the text of a line. If that goes to a file, standard error also shows each note about a gap.
fn show_raw(line: &JobOutputLine, console: &mut Console) -> Result<(), Failure> {
    if console.terminal.out {
        return Ok(console.line(escape::lines(&line.text))?);
    }
    if line.is_note {
        console.note(&line.text)?;
    }
    console.bytes(line.text.as_bytes())?;
    Ok(console.bytes(line.ending().as_bytes())?)
}

/// Prints a line after the name of its stream. Escapes it only for a terminal.
pub(super) fn show_line(stream: &str, line: &str, console: &mut Console) -> Result<(), Failure> {
    let line = if console.terminal.out { escape::lines(line) } else { line.to_owned() };
    let stream = console.painted(Shade::Dim, &format!("  {stream:<6} |"));
    Ok(console.line(format!("{stream} {line}"))?)
}
