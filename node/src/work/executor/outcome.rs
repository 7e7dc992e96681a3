//! The outcome of a try, from the end of its process and its result file.

use std::sync::Arc;

use capstan_guardian::{
    captured::CapturedOutput,
    client::start_failure,
    output::Stream,
    protocol::{End, EndReport, KillReason, OutputPiece, OutputPlace},
};
use capstan_model::{
    blobs::BlobId,
    ids::NodeId,
    mutant,
    requests::{
        build::graph::CreateOutput,
        command::{TryEnd, TryReport},
        job::ERROR_BYTES_MAX,
        json::JsonMap,
        output::{Output, Tail},
    },
    time::Timestamp,
};
use nix::sys::signal::Signal;

use super::result_file::{ResultError, ResultFile};

/// The end of a try or a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub end: TryEnd,
    /// The exit status from the result file. Without one, that of the process: 128 plus the number of the
    /// signal that ended it, or 1 if it never ran.
    pub exit: i64,
    /// At most [`ERROR_BYTES_MAX`]; empty after a success.
    pub error: Arc<str>,
    pub stdout: CapturedOutput,
    pub stderr: CapturedOutput,
    /// By the owner's wall clock; zero if the job could not be made.
    pub started_at: Timestamp,
    /// By the owner's wall clock; zero if the job could not be made.
    pub finished_at: Timestamp,
    pub job_data: JsonMap,
    /// The response of a `create` call.
    pub created: CreateOutput,
    /// Whether the `if` of a step was false.
    pub skipped: bool,
    /// The `artifacts` of a step, once they are uploaded.
    pub artifact: Option<Box<BlobId>>,
}

/// The node, program and directory to name in the error message of a job's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context<'a> {
    pub node: NodeId,
    /// As in the description of the process.
    pub program: &'a str,
    /// As in the description of the process.
    pub directory: &'a str,
}

impl Outcome {
    /// The end of a try without a process.
    pub fn plain(end: TryEnd, started_at: Timestamp, finished_at: Timestamp) -> Self {
        Self {
            end,
            exit: 0,
            error: "".into(),
            stdout: CapturedOutput::default(),
            stderr: CapturedOutput::default(),
            started_at,
            finished_at,
            job_data: JsonMap::new(),
            created: CreateOutput::default(),
            skipped: false,
            artifact: None,
        }
    }

    /// The end of a try that cannot start, because the job cannot be made from its stored bytes. It has no
    /// times, as in Spin Cycle.
    pub fn not_started(error: &str) -> Self {
        Self::refused(format!("problem creating job runner: {error}"))
    }

    /// The end of a try that cannot start for this reason. It is not retried.
    pub fn refused(reason: String) -> Self {
        Self {
            exit: 1,
            error: bounded(reason),
            ..Self::plain(TryEnd::Failed, Timestamp::ZERO, Timestamp::ZERO)
        }
    }

    /// Decides how a process has ended: by the state in its result file, or else by its exit status.
    ///
    /// A process that the guardian had to kill is never complete. A process that got SIGTERM is stopped, unless its
    /// result file has the state complete: many programs exit with 0 after SIGTERM, in the middle of their work.
    pub fn decide(
        context: &Context<'_>,
        report: EndReport,
        result: Result<Option<ResultFile>, ResultError>,
    ) -> Self {
        let (exit, error) = exit_of(context, report.end);
        let end_by_exit_status = if report.end == End::Exited(0) { TryEnd::Complete } else { TryEnd::Failed };
        let mut outcome = Self {
            exit,
            error: error.into(),
            stdout: report.stdout,
            stderr: report.stderr,
            ..Self::plain(end_by_exit_status, report.started_at, report.finished_at)
        };
        let mut says_complete = matches!(&result, Ok(Some(result)) if result.state == Some(TryEnd::Complete));
        match result {
            Ok(None) => {}
            Ok(Some(result)) => outcome.take_result(result),
            Err(error) => {
                outcome.end = TryEnd::Failed;
                outcome.error = bounded(error.to_string());
            }
        }
        mutant!("stopped-taken-for-complete", says_complete |= outcome.end == TryEnd::Complete);
        match report.cut {
            Some(KillReason::Stopped) if says_complete => {}
            reason => outcome.apply_kill_reason(context, reason),
        }
        outcome
    }

    /// The report for the cluster, with at most `stream_bytes_max` bytes of each stream.
    pub fn to_report(&self, stream_bytes_max: usize) -> TryReport {
        let output = |captured: &CapturedOutput| {
            Output::new(Tail { bytes: &captured.bytes, dropped: captured.dropped }, stream_bytes_max)
        };
        TryReport {
            end: self.end,
            exit: self.exit,
            error: Arc::clone(&self.error),
            stdout: output(&self.stdout),
            stderr: output(&self.stderr),
            started_at: self.started_at,
            finished_at: self.finished_at,
            job_data: self.job_data.clone(),
            skipped: self.skipped,
            artifact: self.artifact.clone(),
        }
    }

    /// Returns the captured stdout and stderr from the offsets in `after` on. Each piece has the time at which the
    /// process ended.
    pub fn output(&self, after: OutputPlace) -> Vec<OutputPiece> {
        let piece_from = |stream, captured: &CapturedOutput, offset: u64| {
            let start = offset.max(captured.dropped);
            let skipped = usize::try_from(start - captured.dropped).ok()?;
            let bytes = captured.bytes.get(skipped..).filter(|bytes| !bytes.is_empty())?.to_vec();
            Some(OutputPiece { at: self.finished_at, stream, start, bytes })
        };
        let stdout = piece_from(Stream::Stdout, &self.stdout, after.stdout);
        let stderr = piece_from(Stream::Stderr, &self.stderr, after.stderr);
        [stdout, stderr].into_iter().flatten().collect()
    }

    /// Whether the output must be written to a log, because a report with `stream_bytes_max` bytes per stream would
    /// truncate it. If the guardian has truncated a stream itself, it has already written that log.
    pub fn needs_log(&self, stream_bytes_max: usize) -> bool {
        let streams = [&self.stdout, &self.stderr];
        let exceeds_report = streams.iter().any(|stream| stream.bytes.len() > stream_bytes_max);
        let is_logged_by_guardian = streams.iter().any(|stream| stream.dropped != 0);
        exceeds_report && !is_logged_by_guardian
    }

    /// Adds a failure that came after the end of the process.
    pub(crate) fn fail(&mut self, reason: &str) {
        if self.end == TryEnd::Complete {
            self.end = TryEnd::Failed;
            self.exit = 1;
        }
        let separator = if self.error.is_empty() { "" } else { "; " };
        self.error = bounded(format!("{}{separator}{reason}", self.error));
    }

    /// Overrides the end, the exit status and the error with those that the result file has, and takes its job data
    /// and the output of a `create` call. A state other than a failure clears the error of the process.
    fn take_result(&mut self, result: ResultFile) {
        if let Some(end) = result.state {
            self.end = end;
            if end != TryEnd::Failed {
                self.error = "".into();
            }
        }
        self.exit = result.exit.unwrap_or(self.exit);
        if let Some(error) = result.error {
            self.error = bounded(error);
        }
        self.job_data = result.job_data;
        self.created = CreateOutput { args: result.args, bytes: result.bytes, ..CreateOutput::default() };
    }

    /// Replaces the end and the error if the guardian has stopped or killed the process.
    fn apply_kill_reason(&mut self, context: &Context<'_>, reason: Option<KillReason>) {
        let (end, error) = match reason {
            None => return,
            Some(KillReason::Stopped) => (TryEnd::Stopped, None),
            Some(KillReason::Killed) => {
                (TryEnd::KilledStopping, Some("did not stop in time and was killed".to_owned()))
            }
            Some(KillReason::DeadlineOver) => {
                (TryEnd::Failed, Some("ran out of time and was killed".to_owned()))
            }
            Some(KillReason::OutOfMemory) => {
                (TryEnd::Failed, Some("ran out of memory; raise its memory_mb".to_owned()))
            }
            Some(KillReason::LeaseOver) if mutant!("lease-end-taken-for-stop") => (TryEnd::Stopped, None),
            Some(KillReason::LeaseOver) => (TryEnd::CutOff, Some(TryReport::cut_off_error(context.node))),
        };
        self.end = end;
        if let Some(error) = error {
            self.error = error.into();
        }
    }
}

/// Cuts an error to the length that the state stores.
fn bounded(mut error: String) -> Arc<str> {
    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
    error.into()
}

/// The exit status and the error of a process, in the words of Go's `os/exec`, as in the job logs of Spin
/// Cycle.
fn exit_of(context: &Context<'_>, end: End) -> (i64, String) {
    match end {
        End::Exited(0) => (0, String::new()),
        End::Exited(code) => (code.into(), format!("exit status {code}")),
        End::Signalled(number) => (128 + i64::from(number), format!("signal: {}", signal_text(number))),
        End::NotStarted(failure) => (1, start_failure::text(failure, context.program, context.directory)),
    }
}

pub(crate) fn signal_text(number: i32) -> String {
    let known = match Signal::try_from(number) {
        Ok(Signal::SIGHUP) => "hangup",
        Ok(Signal::SIGINT) => "interrupt",
        Ok(Signal::SIGQUIT) => "quit",
        Ok(Signal::SIGILL) => "illegal instruction",
        Ok(Signal::SIGTRAP) => "trace/breakpoint trap",
        Ok(Signal::SIGABRT) => "aborted",
        Ok(Signal::SIGBUS) => "bus error",
        Ok(Signal::SIGFPE) => "floating point exception",
        Ok(Signal::SIGKILL) => "killed",
        Ok(Signal::SIGUSR1) => "user defined signal 1",
        Ok(Signal::SIGSEGV) => "segmentation fault",
        Ok(Signal::SIGUSR2) => "user defined signal 2",
        Ok(Signal::SIGPIPE) => "broken pipe",
        Ok(Signal::SIGALRM) => "alarm clock",
        Ok(Signal::SIGTERM) => "terminated",
        _ => return format!("signal {number}"),
    };
    known.to_owned()
}

#[cfg(test)]
mod tests {
    use capstan_guardian::protocol::{StartFailure, StartStep};
    use capstan_model::requests::json::JsonText;
    use nix::errno::Errno;

    use super::*;

    const CONTEXT: Context<'_> = Context { node: NodeId(3), program: "/no/such", directory: "/gone" };

    fn report(end: End, cut: Option<KillReason>) -> EndReport {
        EndReport {
            end,
            cut,
            started_at: Timestamp(1),
            finished_at: Timestamp(2),
            stdout: CapturedOutput { bytes: b"out".to_vec(), dropped: 0 },
            stderr: CapturedOutput::default(),
            is_scratch_removed: false,
        }
    }

    #[test]
    fn the_exit_status_decides_without_a_result() {
        use TryEnd::{Complete, CutOff, Failed, KilledStopping, Stopped};
        let failure = |step, errno: Errno| End::NotStarted(StartFailure { step, errno: errno as i32 });
        let cases = [
            (End::Exited(0), None, Complete, 0, ""),
            (End::Exited(1), None, Failed, 1, "exit status 1"),
            (End::Signalled(9), None, Failed, 137, "signal: killed"),
            (End::Signalled(64), None, Failed, 192, "signal: signal 64"),
            (
                failure(StartStep::Exec, Errno::ENOENT),
                None,
                Failed,
                1,
                "fork/exec /no/such: no such file or directory",
            ),
            (
                failure(StartStep::Exec, Errno::EACCES),
                None,
                Failed,
                1,
                "fork/exec /no/such: permission denied",
            ),
            (
                failure(StartStep::Directory, Errno::ENOENT),
                None,
                Failed,
                1,
                "chdir /gone: no such file or directory",
            ),
            (End::Exited(0), Some(KillReason::Stopped), Stopped, 0, ""),
            (End::Exited(3), Some(KillReason::Stopped), Stopped, 3, "exit status 3"),
            (End::Signalled(15), Some(KillReason::Stopped), Stopped, 143, "signal: terminated"),
            (
                End::Signalled(9),
                Some(KillReason::Killed),
                KilledStopping,
                137,
                "did not stop in time and was killed",
            ),
            (
                End::Exited(0),
                Some(KillReason::OutOfMemory),
                Failed,
                0,
                "ran out of memory; raise its memory_mb",
            ),
            (
                End::Signalled(9),
                Some(KillReason::DeadlineOver),
                Failed,
                137,
                "ran out of time and was killed",
            ),
            (End::Exited(0), Some(KillReason::LeaseOver), CutOff, 0, "node 3 was cut off while the job ran"),
        ];
        for (end, cut, try_end, exit, error) in cases {
            let outcome = Outcome::decide(&CONTEXT, report(end, cut), Ok(None));
            assert_eq!(
                (outcome.end, outcome.exit, &*outcome.error),
                (try_end, exit, error),
                "{end:?} {cut:?}"
            );
        }
    }

    #[test]
    fn a_result_decides_over_the_exit_status() {
        let job_data = JsonMap::from([("k".into(), JsonText::string("v"))]);
        let result = |state, error: Option<&str>| ResultFile {
            state,
            error: error.map(str::to_owned),
            job_data: job_data.clone(),
            ..ResultFile::default()
        };
        let decide = |end, cut, result| Outcome::decide(&CONTEXT, report(end, cut), Ok(Some(result)));

        let complete = decide(End::Exited(2), None, result(Some(TryEnd::Complete), None));
        assert_eq!((complete.end, complete.exit, &*complete.error), (TryEnd::Complete, 2, ""));
        assert_eq!(complete.job_data, job_data);

        let failed = decide(End::Exited(0), None, result(Some(TryEnd::Failed), Some("no quota")));
        assert_eq!((failed.end, &*failed.error), (TryEnd::Failed, "no quota"));

        let by_status = decide(End::Exited(5), None, result(None, None));
        assert_eq!((by_status.end, &*by_status.error), (TryEnd::Failed, "exit status 5"));

        let stopped = |state| decide(End::Exited(0), Some(KillReason::Stopped), result(state, None)).end;
        assert_eq!(stopped(Some(TryEnd::Complete)), TryEnd::Complete, "the result file wins over SIGTERM");
        for state in [None, Some(TryEnd::Failed), Some(TryEnd::StoppedItself)] {
            assert_eq!(stopped(state), TryEnd::Stopped, "{state:?}");
        }

        let killed =
            decide(End::Signalled(9), Some(KillReason::Killed), result(Some(TryEnd::Complete), None));
        assert_eq!(killed.end, TryEnd::KilledStopping, "a job that had to be killed did not complete");

        let wordy = decide(End::Exited(1), None, result(None, Some(&"\u{e4}".repeat(ERROR_BYTES_MAX))));
        assert!(wordy.error.len() <= ERROR_BYTES_MAX);
    }

    #[test]
    fn a_bad_result_fails_the_try() {
        let outcome = Outcome::decide(&CONTEXT, report(End::Exited(0), None), Err(ResultError::TooLarge));
        assert_eq!(outcome.end, TryEnd::Failed);
        assert!(outcome.error.contains("1048576"), "{}", outcome.error);
    }

    #[test]
    fn a_report_is_cut_to_the_room_of_its_request() {
        let outcome = Outcome::decide(&CONTEXT, report(End::Exited(0), None), Ok(None));
        assert_eq!(outcome.to_report(64).stdout.text(), "out");
        assert_eq!(outcome.to_report(2).stdout.text(), "[1 bytes were cut here]\nut");
    }
}
