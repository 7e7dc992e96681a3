//! Streams of events, and the clients that follow them through any node.
//!
//! [`EventLog`] derives from the committed log the events that a stream must have. [`Tailers`] open streams,
//! read, leave, lose the connection, and resume at other nodes. The invariants of events compare both. At the
//! end, `backwards.rs` also compares the lists of past events.

mod backwards;
mod frames;
mod log;
mod retention;
mod seen;
mod tailer;

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use self::tailer::Tailer;
pub use self::{
    log::EventLog,
    seen::{Beginning, Place as TailPlace, Seen, Step},
};
pub(crate) use self::{log::Told, retention::keep_few};
use crate::{
    net::{Net, Place},
    oracle::Oracle,
};

/// If a run has tailers, it has at least this many.
const TAILERS_MIN: u64 = 4;
/// After healing, each tailer must receive all events of the past within this time. It notices a silent
/// stream within [`tailer::SILENCE_MAX`], and needs at most half of that to open another one and read.
const TOLD_WITHIN: Duration = Duration::from_millis(1_500 * tailer::SILENCE_MAX.as_secs());
/// The pause between two polls of the tailers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The load of the tailers, and the retention of events.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TailLoad {
    /// The number of tailers.
    pub tailers: u64,
    /// The longest pause between two streams of a tailer.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// The longest time on one stream.
    #[serde(with = "humantime_serde")]
    pub stay_max: Duration,
    /// The probability that a tailer is slow. It pauses between pieces, which holds its stream up.
    pub slow_odds: f64,
    /// The run deletes all events but this many of the newest; `None` leaves that to the settings.
    pub kept: Option<u64>,
}

impl TailLoad {
    /// Generates the load from a seed. Three runs in ten have no tailers.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        if rng.random_bool(0.3) {
            return Self::default();
        }
        Self {
            tailers: rng.random_range(TAILERS_MIN..=8),
            think_max: Duration::from_millis(50 << rng.random_range(0..7)),
            stay_max: Duration::from_millis(500 << rng.random_range(0..7)),
            slow_odds: if rng.random_bool(0.5) { 0.0 } else { rng.random_range(0.1..0.6) },
            kept: rng.random_bool(0.6).then(|| 10 << rng.random_range(0..8)),
        }
    }
}

/// The state that all tailers of a run share.
#[derive(Clone)]
pub(crate) struct Tailers {
    net: Arc<Net>,
    oracle: Arc<Oracle>,
    /// The nodes at which tailers open streams; `None` for all of them.
    nodes: Rc<RefCell<Option<Vec<Place>>>>,
    /// Whether all tailers follow to the end.
    stay: Rc<watch::Sender<bool>>,
    /// The progress of each.
    places: Rc<RefCell<Vec<TailPlace>>>,
}

impl Tailers {
    pub(crate) fn new(net: Arc<Net>, oracle: Arc<Oracle>) -> Self {
        Self { net, oracle, nodes: Rc::default(), stay: Rc::default(), places: Rc::default() }
    }

    /// The node for the next stream.
    fn choose_node(&self, rng: &mut SmallRng) -> Place {
        let chosen = self.nodes.borrow().as_ref().map(|nodes| *nodes.choose(rng).expect("some node serves"));
        chosen.unwrap_or_else(|| self.net.any(rng))
    }

    /// The tailers of a run. Their choices follow from the seed.
    pub(crate) fn all(&self, load: &TailLoad, seed: u64) -> Vec<Tailer> {
        let mut rng = SmallRng::seed_from_u64(seed);
        (0..load.tailers).map(|number| Tailer::new(self, number, load, rng.random())).collect()
    }

    /// Whether all tailers follow to the end.
    fn must_follow_to_end(&self) -> bool {
        *self.stay.borrow()
    }

    /// Sleeps for `duration`, but returns as soon as the tailers have to follow their streams to the end.
    async fn pause(&self, duration: Duration) {
        let mut must_follow_to_end = self.stay.subscribe();
        let _ = timeout(duration, must_follow_to_end.wait_for(|is_set| *is_set)).await;
    }

    /// Makes all tailers follow streams of these nodes to the end. Waits until each has received all events
    /// so far, or is overdue. Then reads past events at the same nodes.
    pub(crate) async fn settle(&self, serving: Vec<Place>) {
        *self.nodes.borrow_mut() = Some(serving.clone());
        self.stay.send_replace(true);

        let event_count = self.oracle.with_event_log(EventLog::len);
        let deadline = Instant::now() + TOLD_WITHIN;
        let is_any_behind = || {
            let places = self.places.borrow();
            self.oracle.with_event_log(|log| {
                places.iter().any(|place| log.first_unreceived(place, event_count).is_some())
            })
        };
        while is_any_behind() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.oracle.tailers_settled(&self.places.borrow(), event_count);

        let has_tailers = !self.places.borrow().is_empty();
        if has_tailers {
            for node in serving {
                self.read_past_events(node).await;
            }
        }
    }
}
