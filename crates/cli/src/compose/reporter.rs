//! Shows the events of a compose command, and asks its questions.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{cluster::ReleaseStatus, words::size};
use capstan_compose::{ConsentReply, Event, Observer, Signals};
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::Instant,
};

use crate::{
    confirm::{self, Consent},
    console::{Console, Shade},
    failure::{Exit, Failure},
    text::{bar::bar, escape, time::duration},
};

/// The time between two lines about an upload, without a terminal.
const UPLOAD_LINE_EVERY: Duration = Duration::from_secs(5);

/// Shows the events of a compose command on the console, and asks the user for consent.
pub(crate) struct Reporter<'a> {
    console: &'a mut Console,
    consent: Consent,
    bar: Option<ProgressBar>,
    /// The start of the present wait, or the time of the last line about an upload.
    since: Option<Instant>,
    /// The lines printed during the present wait, so that a repeated event prints nothing.
    printed: BTreeSet<String>,
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(console: &'a mut Console) -> Self {
        Self::with_consent(console, Consent { yes: false })
    }

    pub(super) fn with_consent(console: &'a mut Console, consent: Consent) -> Self {
        Self { console, consent, bar: None, since: None, printed: BTreeSet::new() }
    }

    fn print(&mut self, line: &str) {
        // A closed terminal must not end a deployment halfway.
        let _ = match &self.bar {
            Some(bar) => bar.suspend(|| self.console.note(line)),
            None => self.console.note(line),
        };
    }

    /// Shows the progress of a transfer: in the bar, or without a terminal in a line every [`UPLOAD_LINE_EVERY`].
    fn show_bytes(&mut self, doing: &str, name: &str, bytes: u64, total: u64) {
        let [done_mib, total_mib] = [bytes, total].map(|bytes| bytes.div_ceil(1 << 20));
        let waited = self.update_progress(format!("{doing} {name}"), done_mib, total_mib, "MiB");
        if waited.is_some_and(|waited| waited >= UPLOAD_LINE_EVERY) {
            self.print(&format!("{name}: {doing}, {} of {}", size(bytes), size(total)));
            // Restarts the interval until the next line.
            self.since = None;
        }
    }

    /// Updates the progress bar, creating it if needed, and returns `None`. Without a terminal there is no bar: then
    /// it returns the time since `self.since`, which it sets on the first call.
    fn update_progress(&mut self, doing: String, count: u64, total: u64, unit: &str) -> Option<Duration> {
        self.bar = self.bar.take().or_else(|| bar(self.console, unit));
        let Some(bar) = &self.bar else {
            let since = self.since.get_or_insert_with(Instant::now);
            return Some(since.elapsed());
        };
        bar.set_message(doing);
        bar.set_length(total);
        bar.set_position(count);
        None
    }
}

impl Observer for Reporter<'_> {
    fn event(&mut self, event: Event) {
        match &event {
            Event::Finding(finding) => {
                for line in finding.lines() {
                    let (word, text) = line.split_once(' ').unwrap_or_default();
                    let shade = match word {
                        "error:" => Shade::Bad,
                        "next:" => Shade::Strong,
                        _ => Shade::Dim,
                    };
                    self.print(&format!("{} {text}", self.console.painted_for_error(shade, word)));
                }
            }
            Event::Steps(ReleaseStatus { ready, steps: total @ 1.., .. }) => {
                let state = format!("{ready} of {total} services are ready");
                let waited =
                    self.update_progress("starting".to_owned(), (*ready).into(), (*total).into(), "services");
                // Without a progress bar, print each new state once.
                if let Some(waited) = waited
                    && self.printed.insert(state.clone())
                {
                    self.print(&format!("{state}, {}", duration(waited)));
                }
            }
            Event::Upload { name, sent, total } => self.show_bytes("uploading", name, *sent, *total),
            Event::Transfer { name, bytes, total } => self.show_bytes("copying", name, *bytes, *total),
            Event::Idle => {
                self.bar.take().inspect(ProgressBar::finish_and_clear);
                self.since = None;
                self.printed.clear();
            }
            // `capstan compose logs` shows the output of tasks.
            Event::TaskOutput { .. } => {}
            _ => {
                let Some(line) = event.line() else { return };
                let is_new = !event.repeats() || self.printed.insert(line.clone());
                if is_new {
                    self.print(&line);
                }
            }
        }
    }

    fn ask(&mut self, question: &str) -> ConsentReply {
        match confirm::ask(&escape::line(question), self.consent, self.console) {
            Ok(()) => ConsentReply::Yes,
            Err(Failure::Message(refusal)) if refusal.exit == Exit::Refused => ConsentReply::No,
            Err(_) => ConsentReply::Absent,
        }
    }

    /// Yields an item for the first SIGINT or SIGTERM, and then only for each SIGINT, because `timeout` sends its
    /// signal twice.
    fn signals(&mut self) -> Signals {
        let (Ok(interrupts), Ok(terminations)) =
            (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
        else {
            // Without handlers, the stream never yields.
            return stream::pending().boxed_local();
        };
        let signals =
            stream::unfold((interrupts, Some(terminations)), async |(mut interrupts, terminations)| {
                match terminations {
                    Some(mut terminations) => tokio::select! {
                        _ = interrupts.recv() => {}
                        _ = terminations.recv() => {}
                    },
                    None => interrupts.recv().await?,
                }
                Some(((), (interrupts, None)))
            });
        signals.boxed_local()
    }
}
