//! Browsers that open pages of the web UI at any node, and follow their changes.
//!
//! A page shows a state that existed, and its changes fit it. After healing, all browsers keep their pages
//! open. In the end each must show the same as a new browser, and the pages of a drained node must end.

mod browser;
mod shown;

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::{browser::Browser, shown::Shown};
use crate::{
    net::{Net, Place},
    oracle::Oracle,
};

/// A browser waits this long for the head of a response.
const PATIENCE: Duration = Duration::from_secs(6);
/// The time in which the pages of a healed cluster become current. A browser may have to notice a silent
/// stream first.
const CURRENT_WITHIN: Duration = Duration::from_secs(60);
/// The time in which a working stream brings a change.
const CHANGED_WITHIN: Duration = Duration::from_secs(5);
/// The time in which the pages of a drained node end.
const ENDED_WITHIN: Duration = Duration::from_secs(15);
/// The pause between two polls of the browsers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The load of the browsers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PagesLoad {
    pub browsers: u64,
    /// The longest pause between two pages of a browser.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// The longest time on one page.
    #[serde(with = "humantime_serde")]
    pub stay_max: Duration,
    /// The probability that a browser is slow, so that it misses versions.
    pub slow_odds: f64,
}

impl PagesLoad {
    /// Generates the load of a run. Six runs in ten have no browsers.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        if rng.random_bool(0.6) {
            return Self::default();
        }
        Self {
            browsers: rng.random_range(2..=5),
            think_max: Duration::from_millis(100 << rng.random_range(0..6)),
            stay_max: Duration::from_millis(500 << rng.random_range(0..7)),
            slow_odds: 0.4,
        }
    }
}

/// The state that all browsers of a run share.
#[derive(Clone)]
pub(crate) struct Browsers {
    net: Arc<Net>,
    oracle: Arc<Oracle>,
    /// The nodes at which browsers open pages; `None` for all of them.
    nodes: Rc<RefCell<Option<Vec<Place>>>>,
    /// Whether all browsers keep their pages open.
    stay: Rc<watch::Sender<bool>>,
    /// The page that each browser follows now.
    open: Rc<RefCell<Vec<Option<Open>>>>,
}

/// A page that a browser follows.
#[derive(Debug, Clone)]
struct Open {
    node: Place,
    path: String,
    shown: Shown,
    /// When the last piece of its stream arrived.
    heard_at: Instant,
}

impl Browsers {
    pub(crate) fn new(net: Arc<Net>, oracle: Arc<Oracle>) -> Self {
        Self { net, oracle, nodes: Rc::default(), stay: Rc::default(), open: Rc::default() }
    }

    /// The browsers of a run. Their choices follow from the seed.
    pub(crate) fn all(&self, load: &PagesLoad, seed: u64) -> Vec<Browser> {
        let mut rng = SmallRng::seed_from_u64(seed);
        (0..load.browsers).map(|_| Browser::new(self, load, rng.random())).collect()
    }

    /// From now on all browsers open pages of these nodes, and keep them open.
    pub(crate) fn stay(&self, serving: Vec<Place>) {
        *self.nodes.borrow_mut() = Some(serving);
        self.stay.send_replace(true);
    }

    /// Waits until every browser shows the same as a new one, and checks that draining a node ends its pages.
    /// Nothing may change meanwhile.
    pub(crate) async fn settle(&self) {
        // For each browser, the time since which its page is out of date.
        let mut late_since = vec![None; self.open.borrow().len()];
        let deadline = Instant::now() + CURRENT_WITHIN;
        loop {
            let pages = self.open.borrow().clone();
            for (open, since) in pages.iter().zip(&mut late_since) {
                let is_current = match open {
                    Some(open) => self.is_current(open).await,
                    None => false,
                };
                let changes_due_at = *since.get_or_insert(Instant::now()) + CHANGED_WITHIN;
                if is_current {
                    *since = None;
                } else if open.as_ref().is_some_and(|open| open.heard_at > changes_due_at) {
                    // Its stream still works after the changes were due, but has not brought them.
                    return self.oracle.violated("an open page gets all changes", format!("{open:?}"));
                }
            }

            if late_since.iter().all(Option::is_none) {
                return self.drain_one().await;
            }
            if Instant::now() > deadline {
                return self.oracle.violated("browsers of a healed cluster have pages", format!("{pages:?}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether an open page has the version of a freshly loaded one. Reports a violation if the versions are equal
    /// but the contents are not.
    async fn is_current(&self, open: &Open) -> bool {
        let document = self.document(open.node, &open.path).await;
        let Some(newest) = document.and_then(|(_, html)| Shown::of(&html)) else { return false };
        let is_current = newest.version == open.shown.version;
        if is_current && !newest.equals_ignoring_times(&open.shown) {
            let found = format!("{open:?} is not {newest:?}");
            self.oracle.violated("the changes of a page lead to its newest version", found);
        }
        is_current
    }

    /// Drains a node with open pages, checks that these end, and undrains it. Does nothing if that would move any
    /// work, or if there is only one node.
    async fn drain_one(&self) {
        let state = self.oracle.committed_state();
        let has_work = state.lrps.all_desired().next().is_some() || !state.tasks.is_empty();
        let node = self.open.borrow().iter().flatten().map(|open| open.node).next();
        let Some(node) = node else { return };
        if has_work || state.nodes.len() <= 1 {
            return;
        }

        self.change_drain(node, "drain").await;
        let has_open_pages = || self.open.borrow().iter().flatten().any(|open| open.node == node);
        let deadline = Instant::now() + ENDED_WITHIN;
        while has_open_pages() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        if has_open_pages() {
            self.oracle.violated("the open pages of a drained node end", format!("node {node}"));
        }
        self.change_drain(node, "undrain").await;
    }

    /// Drains or undrains a node. Repeating it does no harm.
    async fn change_drain(&self, node: Place, verb: &str) {
        let path = format!("/cluster/v1/nodes/{node}/{verb}");
        let deadline = Instant::now() + ENDED_WITHIN;
        loop {
            let request = Request::post(&path).body(Bytes::new()).expect("its parts are legal");
            let response = self.net.http(node, request, PATIENCE).await;
            if response.is_ok_and(|response| response.status() == StatusCode::ACCEPTED) {
                return;
            }
            if Instant::now() > deadline {
                return self.oracle.violated("a healed cluster serves writes", format!("not {path}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Loads a document. Returns the log index of its state, and its text. `None` if the node cannot respond
    /// now.
    async fn document(&self, node: Place, path: &str) -> Option<(u64, String)> {
        let request = Request::get(path).header("Accept", "text/html").body(Bytes::new());
        let request = request.expect("its parts are legal");
        let response = self.net.http(node, request, PATIENCE).await.ok()?;
        let index = crate::calls::index_of(&response)?;
        let text = String::from_utf8_lossy(response.body()).into_owned();
        match response.status() {
            // A request may be deleted before its page is read.
            StatusCode::OK | StatusCode::NOT_FOUND => Some((index, text)),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => None,
            status => {
                self.oracle.violated("every page can be read", format!("{path}: {status} {text}"));
                None
            }
        }
    }

    fn choose_node(&self, rng: &mut SmallRng) -> Place {
        let chosen = self.nodes.borrow().as_ref().map(|nodes| *nodes.choose(rng).expect("some node serves"));
        chosen.unwrap_or_else(|| self.net.any(rng))
    }

    fn keep_pages_open(&self) -> bool {
        *self.stay.borrow()
    }
}
