//! One client that follows events through any node.

use std::time::Duration;

use bytes::Bytes;
use capstan_client::{INDEX_HEADER, cluster::EVENT_KINDS};
use capstan_model::{history::EventId, sometimes};
use http::{Request, Response, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use tokio::time::{Instant, timeout_at};

use super::{
    Beginning, EventLog, Seen, Step, TailLoad, TailPlace, Tailers,
    frames::{Frame, Frames},
};
use crate::net::{Item, Opened, Pieces, Place};

/// A tailer waits this long for the head of a stream. A node waits less for the event after which a stream
/// resumes.
const PATIENCE: Duration = Duration::from_secs(6);
/// A tailer gives up a stream after this idle time. Two heartbeats may be late.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(25);
/// The longest pause of a slow tailer.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The probability of a much longer pause, and its length. A node ends a connection that hangs for so
/// long.
const STUCK_ODDS: f64 = 0.05;
const STUCK_FOR: Duration = Duration::from_secs(35);
/// A stream that starts further behind its node needs more than one read.
const FAR: usize = 64;

pub(crate) struct Tailer {
    tailers: Tailers,
    number: usize,
    rng: SmallRng,
    think_max: Duration,
    stay_max: Duration,
    is_slow: bool,
    path: String,
    kinds: Vec<&'static str>,
    /// The last event that it received.
    last: Option<EventId>,
    /// Every event that it received, repeats included.
    remembered: Vec<EventId>,
    /// The node that sent the last one.
    node: Option<Place>,
}

impl Tailer {
    /// Creates a tailer with a random speed and a random filter of events, and registers its progress with `tailers`.
    pub(super) fn new(tailers: &Tailers, number: u64, load: &TailLoad, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let is_slow = rng.random_bool(load.slow_odds);
        let (path, kinds) = match rng.random_range(0..8) {
            0 => ("/v1/events".to_owned(), vec![super::log::OF_DIEGO]),
            1..5 => ("/cluster/v1/events".to_owned(), Vec::new()),
            _ => {
                let count = rng.random_range(1..=2);
                let kinds: Vec<&str> = EVENT_KINDS.sample(&mut rng, count).copied().collect();
                (format!("/cluster/v1/events?kind={}", kinds.join(",")), kinds)
            }
        };
        let place = TailPlace { tailer: number, kinds: kinds.clone(), told: 0, follows: false };
        tailers.places.borrow_mut().push(place);
        Self {
            tailers: tailers.clone(),
            number: tailers.places.borrow().len() - 1,
            rng,
            think_max: load.think_max,
            stay_max: load.stay_max,
            is_slow,
            path,
            kinds,
            last: None,
            remembered: Vec::new(),
            node: None,
        }
    }

    /// Follows events for as long as the run lasts.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.rng.random_range(Duration::ZERO..=self.think_max)).await;
            let node = self.tailers.choose_node(&mut self.rng);
            self.open(node).await;
        }
    }

    /// Opens a stream at a node, and follows it.
    async fn open(&mut self, node: Place) {
        let behind = self.choose_resume_point();
        let mut request = Request::get(&self.path);
        if let Some(id) = behind {
            request = request.header("Last-Event-ID", id.to_string());
        }
        let request = request.body(Bytes::new()).expect("its parts are legal");
        let acknowledged = self.tailers.oracle.with_event_log(EventLog::acknowledged);
        match self.tailers.net.open(node, request, PATIENCE).await {
            Ok(Opened::GoesOn(head, pieces)) if head.status() == StatusCode::OK => {
                let Some(index) = self.index_of(&head) else { return };
                self.begin(node, Beginning { behind, index, acknowledged });
                self.follow(node, pieces).await;
            }
            Ok(Opened::GoesOn(head, _)) => {
                self.report_undocumented(&format!("a stream with {}", head.status()));
            }
            Ok(Opened::Whole(response)) => self.handle_refusal(node, behind, &response),
            // The node did not respond. The caller opens the next stream.
            Err(_) => {}
        }
    }

    /// The event after which the next stream resumes: mostly the last, sometimes an earlier one or none.
    fn choose_resume_point(&mut self) -> Option<EventId> {
        if self.tailers.must_follow_to_end() {
            return self.last;
        }
        match self.rng.random_range(0..12) {
            0 | 1 => self.remembered.choose(&mut self.rng).copied(),
            2..5 => {
                let newest_mid_entry = |log: &EventLog| {
                    self.remembered.iter().rev().find(|id| log.has_next_in_same_entry(**id)).copied()
                };
                self.tailers.oracle.with_event_log(newest_mid_entry).or(self.last)
            }
            5 => None,
            _ => self.last,
        }
    }

    /// Reports the start of a stream to the oracle, and resets this tailer's progress to it.
    fn begin(&mut self, node: Place, beginning: Beginning) {
        self.tell_oracle(node, Step::Begun(beginning));
        self.last = beginning.behind;

        let oracle = &self.tailers.oracle;
        let first = oracle.with_event_log(|log| log.first_of_stream(&beginning));
        let newest = oracle.with_event_log(|log| log.number_after_index(beginning.index));
        let is_mid_entry =
            beginning.behind.is_some_and(|id| oracle.with_event_log(|log| log.has_next_in_same_entry(id)));
        let is_elsewhere = beginning.behind.is_some() && self.node.is_some_and(|before| before != node);
        sometimes!("a stream resumes at another node", is_elsewhere);
        sometimes!("a stream resumes in the middle of an entry", is_mid_entry);
        sometimes!("a stream starts long before the newest event", first + FAR < newest);

        let mut places = self.tailers.places.borrow_mut();
        let place = &mut places[self.number];
        place.told = first;
        place.follows = true;
    }

    /// Reads until it is time to leave, or the stream breaks off or goes idle.
    async fn follow(&mut self, node: Place, mut pieces: Pieces) {
        let mut frames = Frames::default();
        let leaves_at = Instant::now() + self.rng.random_range(Duration::ZERO..=self.stay_max);
        loop {
            let silent_at = Instant::now() + SILENCE_MAX;
            let until = if self.tailers.must_follow_to_end() { silent_at } else { silent_at.min(leaves_at) };
            let Ok(item) = timeout_at(until, pieces.next()).await else {
                sometimes!("a stream has gone silent", until == silent_at);
                return;
            };
            let piece = match item {
                Item::Piece(piece) => piece,
                Item::Broken => return,
                Item::End => return self.report_undocumented("a stream that has come to its end"),
            };
            match frames.take(&piece) {
                Ok(frames) => {
                    for frame in frames {
                        self.receive(node, frame);
                    }
                }
                Err(frame) => return self.report_undocumented(&frame),
            }
            if self.is_slow && !self.tailers.must_follow_to_end() && self.rng.random_bool(0.5) {
                let is_stuck = self.rng.random_bool(STUCK_ODDS);
                let pause = self.rng.random_range(Duration::ZERO..=PAUSE_MAX);
                self.tailers.pause(if is_stuck { STUCK_FOR } else { pause }).await;
            }
        }
    }

    /// Reports a received event to the oracle, and advances this tailer's progress.
    fn receive(&mut self, node: Place, frame: Frame) {
        let Frame::Event { id, name, data } = frame else { return };
        self.tell_oracle(node, Step::Told { id, name: &name, data: &data });
        let oracle = &self.tailers.oracle;
        let (next_number, is_from_snapshot) =
            oracle.with_event_log(|log| (log.behind(id), log.is_installed(node, id)));
        sometimes!("a stream has an event that came with a snapshot", is_from_snapshot);
        self.tailers.places.borrow_mut()[self.number].told = next_number;
        self.last = Some(id);
        self.node = Some(node);
        self.remembered.push(id);
    }

    /// Handles a response that is not a stream. If the next events are deleted, the tailer forgets its resume point.
    /// An overloaded node may refuse, and any other status is a violation.
    fn handle_refusal(&mut self, node: Place, behind: Option<EventId>, response: &Response<Bytes>) {
        match (response.status(), behind) {
            (StatusCode::GONE, Some(behind)) => {
                sometimes!("a stream cannot resume, because its next events are deleted");
                if let Some(index) = self.index_of(response) {
                    self.tell_oracle(node, Step::Gone { behind, index });
                }
                self.last = None;
                self.tailers.places.borrow_mut()[self.number].follows = false;
            }
            (StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS, _) => {}
            (status, _) => {
                self.report_undocumented(&format!("{status} {:?} behind {behind:?}", response.body()));
            }
        }
    }

    fn index_of<T>(&self, response: &Response<T>) -> Option<u64> {
        let index = response.headers().get(INDEX_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        if index.is_none() {
            self.report_undocumented("an answer without its index");
        }
        index
    }

    fn tell_oracle(&self, node: Place, step: Step<'_>) {
        let tailer = self.number as u64;
        self.tailers.oracle.tailed(&Seen { tailer, node, kinds: &self.kinds, step });
    }

    /// Reports a response that the API does not document.
    fn report_undocumented(&self, what: &str) {
        let found = format!("tailer {} of {} was sent {what}", self.number, self.path);
        self.tailers.oracle.violated("streams of events are as they are described", found);
    }
}
