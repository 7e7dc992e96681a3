//! One browser, which shows one page after the other.

use std::time::Duration;

use bytes::Bytes;
use capstan_model::sometimes;
use http::{Request, StatusCode};
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Browsers, Open, PATIENCE, PagesLoad, shown::Shown};
use crate::net::{Item, Opened, Pieces};

/// A browser gives up a stream after this idle time, as the script of the pages does.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The longest pause of a slow browser.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Pages that show only the state, so that two browsers can compare them.
const STATE_ONLY_PAGES: [&str; 2] = [VARIABLES, "/ui/specs"];
const VARIABLES: &str = "/ui/variables";
/// The other pages that need no id.
const OTHERS: [&str; 6] =
    ["/ui/", "/ui/requests", "/ui/processes", "/ui/cluster", "/ui/events", "/ui/access"];
const VIEWS: [&str; 5] = ["timeline", "graph", "output", "events", "spec"];

pub(crate) struct Browser {
    shared: Browsers,
    number: usize,
    rng: SmallRng,
    think_max: Duration,
    stay_max: Duration,
    is_slow: bool,
}

impl Browser {
    /// Creates a browser without an open page, and adds a slot for it to the shared list of open pages.
    pub(super) fn new(shared: &Browsers, load: &PagesLoad, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let is_slow = rng.random_bool(load.slow_odds);
        let number = shared.open.borrow().len();
        shared.open.borrow_mut().push(None);
        let PagesLoad { think_max, stay_max, .. } = *load;
        Self { shared: shared.clone(), number, rng, think_max, stay_max, is_slow }
    }

    /// Opens pages for as long as the run lasts.
    pub(crate) async fn run(mut self) {
        loop {
            sleep(self.rng.random_range(Duration::ZERO..=self.think_max)).await;
            let node = self.shared.choose_node(&mut self.rng);
            let path = self.choose_path();
            if let Some((index, document)) = self.shared.document(node, &path).await {
                self.check_page(&path, index, &document);
                let shown = Shown::of(&document).unwrap_or_default();
                self.follow(Open { node, path, shown, heard_at: Instant::now() }).await;
            }
        }
    }

    /// Chooses the next page at random: one that shows only the state, a view of the newest request, or any other.
    /// Once the pages stay open it is always of the first kind, because only those can be compared.
    fn choose_path(&mut self) -> String {
        let state_only_page = *STATE_ONLY_PAGES.choose(&mut self.rng).expect("there are some");
        if self.shared.keep_pages_open() || self.rng.random_bool(0.5) {
            return state_only_page.to_owned();
        }
        let state = self.shared.oracle.committed_state();
        match state.requests.newest_first().next() {
            Some(request) if self.rng.random_bool(0.5) => {
                let view = VIEWS.choose(&mut self.rng).expect("there are some");
                format!("/ui/requests/{}?view={view}", request.created.id)
            }
            _ => (*OTHERS.choose(&mut self.rng).expect("there are some")).to_owned(),
        }
    }

    /// Checks that the page of variables names every variable of the state at `index`. Other pages are not checked.
    fn check_page(&self, path: &str, index: u64, document: &str) {
        if path != VARIABLES {
            return;
        }
        let Some(state) = self.shared.oracle.state_at(index) else { return };
        let names = state.variables.iter().map(|(name, _)| name.to_string());
        let missing: Vec<String> = names.filter(|name| !document.contains(name.as_str())).collect();
        if !missing.is_empty() {
            let found = format!("the page of index {index} lacks {missing:?}: {document}");
            self.shared.oracle.violated("a page shows the state at its index", found);
        }
    }

    /// Follows a page until it is time to leave, or the stream ends.
    async fn follow(&mut self, mut open: Open) {
        let encoded_path = open.path.replace('/', "%2F").replace('?', "%3F").replace('=', "%3D");
        let address = format!("/ui/live?page={encoded_path}&version={}", open.shown.version);
        let request = Request::get(address).body(Bytes::new()).expect("its parts are legal");
        match self.shared.net.open(open.node, request, PATIENCE).await {
            Ok(Opened::GoesOn(head, pieces)) if head.status() == StatusCode::OK => {
                self.set_open_page(Some(&open));
                self.read(&mut open, pieces).await;
                self.set_open_page(None);
            }
            Ok(Opened::GoesOn(head, _)) => {
                self.report_unexpected(&open, &format!("a stream with {}", head.status()));
            }
            Ok(Opened::Whole(response)) => match response.status() {
                StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {}
                status => self.report_unexpected(&open, &format!("{status} {:?}", response.body())),
            },
            // Faults may keep the response from arriving.
            Err(_) => {}
        }
    }

    /// Applies the lines of a stream to the open page, until the browser leaves or the stream fails.
    async fn read(&mut self, open: &mut Open, mut pieces: Pieces) {
        let leaves_at = Instant::now() + self.rng.random_range(Duration::ZERO..=self.stay_max);
        let mut unparsed = String::new();
        loop {
            // Only a page that shows nothing but the state can be compared at the end, so leave any other.
            let shows_only_state = STATE_ONLY_PAGES.contains(&&*open.path);
            if self.shared.keep_pages_open() && !shows_only_state {
                return;
            }

            let silent_at = Instant::now() + SILENCE_MAX;
            let deadline = if self.shared.keep_pages_open() { silent_at } else { silent_at.min(leaves_at) };
            let Ok(item) = timeout_at(deadline, pieces.next()).await else { return };
            match item {
                Item::Piece(piece) => unparsed.push_str(&String::from_utf8_lossy(&piece)),
                Item::Broken => return,
                Item::End => return self.report_unexpected(open, "a stream that has come to its end"),
            }

            while let Some((line, after_line)) = unparsed.split_once('\n') {
                if !line.is_empty() {
                    sometimes!("an open page changes", line.starts_with("[["));
                    if let Err(found) = open.shown.follow(line) {
                        self.shared.oracle.violated("the changes of a page fit it", found);
                        return;
                    }
                }
                unparsed = after_line.to_owned();
            }

            open.heard_at = Instant::now();
            self.set_open_page(Some(open));
            if self.is_slow && !self.shared.keep_pages_open() {
                sleep(self.rng.random_range(Duration::ZERO..=PAUSE_MAX)).await;
            }
        }
    }

    /// Notes the page that this browser follows.
    fn set_open_page(&self, open: Option<&Open>) {
        self.shared.open.borrow_mut()[self.number] = open.cloned();
    }

    /// Reports a response that the script of the pages does not expect.
    fn report_unexpected(&self, open: &Open, what: &str) {
        let found = format!("browser {} got {what} for {} of node {}", self.number, open.path, open.node);
        self.shared.oracle.violated("open pages are followed as the script expects", found);
    }
}
