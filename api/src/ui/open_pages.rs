//! The newest versions of open pages. Readers of the same page with the same rights share one.
//!
//! No background task renders open pages. If the data of a page may have changed, the first reader that checks
//! makes the new version. The others get the same one.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use bytes::Bytes;
use capstan_model::{auth::Caller, machine::state::State, mutant, sometimes};
use capstan_ui::{changes::SentPage, page::Page};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::{
    PAGE_BYTES, PageInput, Ui,
    around::{ClusterCondition, around},
    error,
    pace::RenderThrottle,
    pages::{self, Screen},
};
use crate::{
    context::{Context, busy::measured},
    http::{
        error::InputError,
        memory::{Account, Work},
    },
};

/// The least time between two versions of a page.
pub(super) const VERSION_EVERY: Duration = Duration::from_millis(250);
/// The time after which a page that could not be read is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// The most open pages that differ. The node has the content of each in memory, and renders all of them.
const PAGES_MAX: usize = 500;

/// The address of a page, and the rights of its reader.
type Key = (Address, Arc<str>, Arc<[Arc<str>]>);

/// With more readers than this, each of them polls for new versions less often. Otherwise they would slow
/// down writes.
const READERS_AT_FULL_PACE: usize = 25;

/// The open pages of a node.
pub(crate) struct OpenPages {
    pages: Mutex<BTreeMap<Key, Weak<OpenPage>>>,
    /// Every reader has a clone.
    readers: Arc<()>,
    pace: RenderThrottle,
}

/// The path of a page, without `/ui/` before it, and its query. Both are as sent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) path: String,
    pub(super) query: String,
    /// See [`PageInput::is_asked`].
    pub(super) is_asked: bool,
}

/// A page that at least one browser shows.
pub(super) struct OpenPage {
    screen: Screen,
    address: Address,
    caller: Caller,
    newest: tokio::sync::Mutex<Option<NewestVersion>>,
}

/// The newest version, and the facts that decide whether it is still current.
struct NewestVersion {
    version: Arc<Version>,
    /// The newest state with the same data of this page.
    state: State,
    rendered_at: Instant,
    refreshes_at: Option<Instant>,
    /// The CPU time that the rendering took.
    cost: Duration,
    condition: ClusterCondition,
    /// The line that shows the condition.
    notices: Bytes,
}

/// One rendered version of an open page of the web UI.
pub(super) struct Version {
    page: Page,
    sent: Arc<SentPage>,
    name: String,
    /// The line that turns the version with this name into this one.
    change: Option<(String, Bytes)>,
}

/// The newest content of an open page.
pub(super) struct PageUpdate {
    pub(super) version: Arc<Version>,
    /// The line with the condition of this node.
    pub(super) notices: Bytes,
    /// When another version is due, although the state does not change.
    pub(super) refreshes_at: Option<Instant>,
}

/// The content that a browser shows.
#[derive(Default)]
pub(super) struct BrowserContent {
    /// The name of the version; empty if it is unknown.
    version: String,
    /// `None` if only the browser knows the content.
    sent: Option<Arc<SentPage>>,
    notices: Bytes,
}

impl OpenPages {
    pub(crate) fn new() -> Self {
        Self { pages: Mutex::default(), readers: Arc::default(), pace: RenderThrottle::new() }
    }

    /// Counts a reader until the result is dropped.
    pub(super) fn count_reader(&self) -> Arc<()> {
        Arc::clone(&self.readers)
    }

    /// The time between two polls of a reader.
    pub(super) fn poll_interval(&self) -> Duration {
        let readers = Arc::strong_count(&self.readers) - 1;
        VERSION_EVERY * u32::try_from(1 + readers / READERS_AT_FULL_PACE).unwrap_or(u32::MAX)
    }

    /// Returns the open page at `address`, which readers with the same name and roles share. Creates it if needed.
    ///
    /// # Errors
    /// [`InputError::TooManyPages`].
    pub(super) fn join(
        &self,
        address: Address,
        screen: Screen,
        caller: Caller,
    ) -> Result<Arc<OpenPage>, InputError> {
        let key = (address.clone(), Arc::clone(&caller.name), Arc::clone(&caller.roles));
        let mut pages = self.lock_and_prune();
        if let Some(page) = pages.get(&key).and_then(Weak::upgrade) {
            sometimes!("two readers share an open page");
            return Ok(page);
        }
        if pages.len() >= PAGES_MAX {
            return Err(InputError::TooManyPages { pages_max: PAGES_MAX });
        }
        let page = Arc::new(OpenPage { screen, address, caller, newest: tokio::sync::Mutex::default() });
        pages.insert(key, Arc::downgrade(&page));
        Ok(page)
    }

    /// Locks the open pages, and removes those that have no reader any more.
    fn lock_and_prune(&self) -> MutexGuard<'_, BTreeMap<Key, Weak<OpenPage>>> {
        let mut pages = self.pages.lock().expect("no holder of this lock panics");
        pages.retain(|_, page| page.strong_count() > 0);
        pages
    }

    /// Waits until a page that takes about this long may be rendered.
    async fn wait_for_turn(&self, cost: Duration) {
        let open = self.lock_and_prune().len();
        self.pace.wait_for_turn(cost, open).await;
    }
}

impl OpenPage {
    /// Returns a version of the page with all data that this node has at the time of the call. If the cached version
    /// is out of date, waits for the throttle, renders a new one and caches it.
    pub(super) async fn poll(&self, ui: &Arc<Ui>) -> PageUpdate {
        let called_at = Instant::now();
        let mut newest = self.newest.lock().await;
        if let Some(known) = &mut *newest {
            // Another reader may have made a version during the wait.
            if known.rendered_at > called_at || known.is_current(&self.screen, &ui.api) {
                return self.update_from(known, ui);
            }
            sleep_until(known.rendered_at + VERSION_EVERY).await;
            ui.open_pages.wait_for_turn(known.cost).await;
        }

        // Only the first version needs a memory permit. The throttle spreads later versions over time.
        let account = Account::Caller(Arc::clone(&self.caller.name));
        let _permit = match *newest {
            None => Some(ui.api.memory.wait(account, Work::Page, PAGE_BYTES).await),
            Some(_) => None,
        };
        let rendered_at = Instant::now();
        let input = self.page_input(ui);
        let (page_result, cost) = measured(pages::read(&input, &self.screen)).await;
        let state = input.view.state().clone();
        let refresh_after = match &page_result {
            Ok(_) => self.screen.refreshes_after(&state),
            Err(_) => Some(RETRY_AFTER),
        };
        let page = page_result.unwrap_or_else(|error| error::page(&error, &state.names()));

        let version = Version::after((*newest).as_ref().map(|newest| &newest.version), page);
        let condition = ui.watch.condition(&ui.api);
        let known = newest.insert(NewestVersion {
            notices: notices(&input, condition, &version),
            version,
            state,
            rendered_at,
            refreshes_at: refresh_after.map(|delay| rendered_at + delay),
            cost,
            condition,
        });
        self.update_from(known, ui)
    }

    /// Builds the update for a browser from the newest version of the page. If the condition of this node has changed,
    /// it first renders the notices again.
    fn update_from(&self, newest: &mut NewestVersion, ui: &Arc<Ui>) -> PageUpdate {
        let condition = ui.watch.condition(&ui.api);
        if condition != newest.condition {
            newest.condition = condition;
            newest.notices = notices(&self.page_input(ui), condition, &newest.version);
        }
        let NewestVersion { version, notices, refreshes_at, .. } = newest;
        PageUpdate { version: Arc::clone(version), notices: notices.clone(), refreshes_at: *refreshes_at }
    }

    fn page_input(&self, ui: &Arc<Ui>) -> PageInput {
        let Address { query, is_asked, .. } = &self.address;
        let view = ui.api.parts.cluster.view();
        let caller = self.caller.clone();
        PageInput::new(Arc::clone(ui), view, caller, query.clone(), *is_asked)
    }
}

impl NewestVersion {
    /// Whether the page would look the same if it were rendered now. If so, it keeps the current state for the next
    /// comparison, so that the old state can be freed.
    fn is_current(&mut self, screen: &Screen, api: &Context) -> bool {
        if self.refreshes_at.is_some_and(|at| at <= Instant::now()) {
            return false;
        }
        let view = api.parts.cluster.view();
        if view.index() == self.state.index() {
            return true;
        }
        let mut may_differ = screen.may_differ(&self.state, view.state());
        mutant!("open-page-misses-changes", may_differ = false);
        if may_differ {
            return false;
        }
        self.state = view.state().clone();
        true
    }
}

impl Version {
    /// Creates the version that shows `page`, with the diff from `before`. Returns `before` itself if nothing differs.
    fn after(before: Option<&Arc<Self>>, page: Page) -> Arc<Self> {
        let sent = Arc::new(SentPage::of(&page));
        let change = match before {
            Some(before) => match before.sent.steps_to(&page) {
                Some(steps) => Some((before.name.clone(), line(&steps))),
                None => return Arc::clone(before),
            },
            None => None,
        };
        let name = sent.version();
        Arc::new(Self { page, sent, name, change })
    }
}

impl BrowserContent {
    /// The version that a browser names.
    pub(super) fn named(version: &str) -> Self {
        Self { version: version.to_owned(), ..Self::default() }
    }

    /// The lines that a browser needs to show the same as `update`. Records that the browser has them.
    pub(super) fn catch_up(&mut self, update: &PageUpdate) -> Vec<u8> {
        let mut lines = self.change_to(&update.version).map(Vec::from).unwrap_or_default();
        if self.notices != update.notices {
            lines.extend_from_slice(&update.notices);
            self.notices = update.notices.clone();
        }
        lines
    }

    /// Returns the line that updates the browser to `newest`, and records that version. `None` if nothing differs.
    fn change_to(&mut self, newest: &Version) -> Option<Bytes> {
        if self.version == newest.name {
            return None;
        }
        let change = match (&newest.change, &self.sent) {
            (Some((before, change)), _) if *before == self.version || mutant!("any-version-is-changed") => {
                Some(change.clone())
            }
            // The browser was too slow to get the versions in between.
            (_, Some(sent)) => sent.steps_to(&newest.page).map(|steps| line(&steps)),
            (_, None) => Some(line(&SentPage::whole(&newest.page))),
        };
        self.version = newest.name.clone();
        self.sent = Some(Arc::clone(&newest.sent));
        change
    }
}

fn notices(input: &PageInput, condition: ClusterCondition, version: &Version) -> Bytes {
    line(&around(input, condition, version.name.clone()).state())
}

fn line(steps: &Value) -> Bytes {
    format!("{steps}\n").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_keeps_a_limited_number_of_pages_current() {
        let pages = OpenPages::new();
        let join = |number: usize| {
            let address = Address { path: String::new(), query: number.to_string(), is_asked: false };
            pages.join(address, Screen::Now, Caller::default())
        };
        let mut open: Vec<_> = (0..PAGES_MAX).map(|number| join(number).unwrap()).collect();
        assert!(matches!(join(PAGES_MAX), Err(InputError::TooManyPages { .. })));
        assert!(join(0).is_ok_and(|page| Arc::ptr_eq(&page, &open[0])), "readers of one page share it");
        drop(open.pop());
        assert!(join(PAGES_MAX).is_ok(), "a page without a reader makes room");
    }
}
