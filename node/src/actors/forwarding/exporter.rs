//! Sends log records with the headers of the secret, and backs off after a failure.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_api::ports::SecretError;
use capstan_guardian::forwarding::ForwardingDirectory;
use capstan_model::forwarding::HEADERS_SECRET;
use prost::Message;
use tokio::time::{Instant, sleep};
use ureq::http::{HeaderName, HeaderValue, header};

use super::{
    ForwardingLink,
    records::{LogsRequest, ResourceLogs},
    tally::Tally,
};
use crate::actors::collector::{Collector, ExportOutcome, Signal};

const PAUSE_MIN: Duration = Duration::from_millis(250);
/// Lines pile up on the disk during a pause, so it stays short.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The secret is read again after this time, and after each failure.
const HEADERS_AGE_MAX: Duration = Duration::from_secs(30);
/// The longest wait for the secret, while the last value still works.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(2);

type Headers = Arc<Vec<(HeaderName, HeaderValue)>>;

pub(super) struct Exporter {
    collector: Collector,
    link: Arc<dyn ForwardingLink>,
    pub(super) tally: Tally,
    state: Mutex<ExporterState>,
}

#[derive(Default)]
struct ExporterState {
    /// With the time at which they were read.
    headers: Option<(Headers, Instant)>,
    /// The last pause; zero after a success.
    pause: Duration,
}

impl Exporter {
    pub(super) fn new(url: &str, link: Arc<dyn ForwardingLink>, control: ForwardingDirectory) -> Self {
        Self {
            collector: Collector::new(url, Signal::Logs),
            link,
            tally: Tally::new(control),
            state: Mutex::default(),
        }
    }

    /// Sends the records once. Returns `true` if the collector has taken or refused them. Otherwise it backs off, and
    /// then returns `false`.
    pub(super) async fn send(&self, resources: Vec<ResourceLogs>) -> bool {
        let count: u64 = resources.iter().map(ResourceLogs::count).sum();
        if count == 0 {
            return true;
        }
        let body = LogsRequest { resources }.encode_to_vec();
        let outcome = match self.headers().await {
            Ok(headers) => self.collector.post(body, count, &headers).await,
            Err(reason) => ExportOutcome::Retry { reason, after: Duration::ZERO },
        };
        match outcome {
            ExportOutcome::Final { refused, message } => {
                self.state().pause = Duration::ZERO;
                self.tally.note_sent(count - refused, refused, message);
                true
            }
            ExportOutcome::Retry { reason, after } => {
                let pause = self.next_pause().max(after);
                self.tally.note_failure(reason, pause);
                sleep(pause).await;
                false
            }
        }
    }

    fn next_pause(&self) -> Duration {
        let mut state = self.state();
        state.pause = (state.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        state.pause
    }

    /// Returns the cached headers, or reads their secret again if they are old or the last attempt has failed.
    async fn headers(&self) -> Result<Headers, String> {
        let (cached, has_failed) = self.cached_headers();
        if let Some((headers, read_at)) = &cached
            && read_at.elapsed() < HEADERS_AGE_MAX
            && !has_failed
        {
            return Ok(Arc::clone(headers));
        }
        let read = tokio::time::timeout(HEADERS_TIMEOUT, self.link.headers()).await;
        let read = read.unwrap_or_else(|_| Err(SecretError::NoKey("no server responds".to_owned())));
        let headers = match (read, cached) {
            (Ok(value), _) => Arc::new(parse_headers(&value)?),
            (Err(SecretError::Missing(_)), _) => Headers::default(),
            // Keep using the cached headers, because logs matter most while the servers are down.
            (Err(SecretError::NoKey(_)), Some((headers, _))) => headers,
            (Err(error), _) => return Err(error.to_string()),
        };
        self.state().headers = Some((Arc::clone(&headers), Instant::now()));
        Ok(headers)
    }

    /// The cached headers with the time at which they were read, and whether the last attempt to send has failed.
    fn cached_headers(&self) -> (Option<(Headers, Instant)>, bool) {
        let state = self.state();
        (state.headers.clone(), !state.pause.is_zero())
    }

    fn state(&self) -> std::sync::MutexGuard<'_, ExporterState> {
        self.state.lock().expect("no holder of this lock panics")
    }
}

/// Parses lines of the form `Name: value`, and rejects headers that describe the body. The error has no part of the
/// secret.
pub(super) fn parse_headers(value: &[u8]) -> Result<Vec<(HeaderName, HeaderValue)>, String> {
    let body_headers =
        [header::CONTENT_TYPE, header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::TRANSFER_ENCODING];
    let parse = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let name = name.trim().parse::<HeaderName>().ok().filter(|name| !body_headers.contains(name))?;
        let mut value: HeaderValue = value.trim().parse().ok()?;
        value.set_sensitive(true);
        Some((name, value))
    };
    let text = String::from_utf8_lossy(value);
    let lines =
        text.trim_start_matches('\u{feff}').lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    let headers = lines.map(|(index, line)| {
        parse(line).ok_or_else(|| {
            format!(
                "line {} of the secret {HEADERS_SECRET} is not a header such as Authorization: Bearer TOKEN",
                index + 1
            )
        })
    });
    headers.collect()
}
