//! The last lines of the instance that made an update fail.
//!
//! Reading them searches the events and calls a cell, and open pages are rendered again every second. So the
//! node remembers them.

use std::time::Duration;

use capstan_model::{
    processes::lrp::{actual::ActualKey, desired::DesiredRecord},
    time::Timestamp,
};
use capstan_types::cluster::LrpUpdate;
use capstan_ui::pages::crash::{self, SEARCHED_LINES};
use tokio::time::timeout;

use super::{PageInput, recent::Recent};
use crate::{http::times::timestamp, ops::instance_output};

/// The longest wait for the lines. Their cell may be unreachable.
const READ_WITHIN: Duration = Duration::from_secs(1);
/// For this long after the failure, the instance may still write.
const SETTLED_AFTER: Duration = Duration::from_secs(60);
/// The time until lines are read again that were missing or may have changed.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Caches the last output of failed updates, by the epoch of the LRP and the time of the failure.
#[derive(Default)]
pub(super) struct FailedVersions(Recent<(u128, Timestamp), LastLines>);

struct LastLines {
    text: String,
    /// `None` if they do not change any more.
    stale_at: Option<Timestamp>,
}

/// Returns the last lines of the instance that made an update fail. Empty without a failure, and if the lines cannot be
/// read. Caches them for [`AGAIN_AFTER`], or without expiry once they are final.
pub(super) async fn last_lines(input: &PageInput, desired: &DesiredRecord, update: &LrpUpdate) -> String {
    let Some(failed) = &update.failed else { return String::new() };
    let Some(index) = failed.index(desired.guid.as_str()) else { return String::new() };
    let now = timestamp(input.now);
    let failed_at = timestamp(failed.at);
    let cache = &input.ui.failed_versions.0;
    let cache_key = (desired.tag.epoch, failed_at);
    if let Some(cached) = cache.get(cache_key).filter(|cached| cached.stale_at.is_none_or(|at| now < at)) {
        return cached.text.clone();
    }

    let key = ActualKey::new(&desired.guid, index);
    let version = Some(failed.version);
    let read = instance_output::last_lines(&input.api, &input.view, &key, version, SEARCHED_LINES);
    let lines = timeout(READ_WITHIN, read).await.ok().and_then(Result::ok);
    let is_final = lines.is_some() && now.since(failed_at) > SETTLED_AFTER;
    let text = crash::last_lines(lines.iter().flatten());
    let stale_at = if is_final { None } else { Some(now.after(AGAIN_AFTER)) };
    cache.add(cache_key, LastLines { text: text.clone(), stale_at });
    text
}
