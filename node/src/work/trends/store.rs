//! The files of the trends. Each site and each service has a ring with a slot for each minute of two days.
//!
//! A slot has five numbers of four bytes, little endian: its minute and four values. The minute tells a current slot
//! from an old or an empty one. Nothing is synced, and a damaged file only leaves a gap. All methods block.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_api::ports::{
    Minute, ServiceMinute, ServiceTrouble, SiteMinute, TREND_MINUTES, TrendQuery, Trends,
};
use xxhash_rust::xxh3::xxh3_128;

const SLOT_BYTES: usize = 20;
/// The most troubles of a service. The newest ones stay.
const TROUBLES_MAX: usize = 50;
const REASON_BYTES_MAX: usize = 400;

type Values = [u32; 4];

/// The directory `trends` of a server.
#[derive(Debug, Clone)]
pub struct TrendStore(PathBuf);

impl TrendStore {
    pub fn of(data: &Path) -> Self {
        Self(data.join("trends"))
    }

    pub(crate) fn put_site(&self, site: &str, minute: Minute, measured: SiteMinute) -> io::Result<()> {
        let SiteMinute { requests, errors, median_ms, p95_ms } = measured;
        self.put(&self.path("site", site), minute, [requests, errors, median_ms, p95_ms])
    }

    pub(crate) fn put_service(&self, guid: &str, minute: Minute, measured: ServiceMinute) -> io::Result<()> {
        self.put(&self.path("service", guid), minute, [measured.cpu_millicores, measured.memory_mib, 0, 0])
    }

    /// Appends a trouble to the file of a service, or merges it into the last one. Keeps the newest
    /// [`TROUBLES_MAX`], and replaces the file atomically if anything has changed.
    pub(crate) fn put_trouble(&self, guid: &str, mut trouble: ServiceTrouble) -> io::Result<()> {
        trouble.reason.truncate(trouble.reason.floor_char_boundary(REASON_BYTES_MAX));
        let before = self.troubles(guid, trouble.last);
        let mut troubles = before.clone();
        let is_absorbed = troubles.last_mut().is_some_and(|last| last.absorb(&trouble));
        if !is_absorbed {
            troubles.push(trouble);
        }
        if troubles == before {
            return Ok(());
        }

        troubles.drain(..troubles.len().saturating_sub(TROUBLES_MAX));
        fs::create_dir_all(&self.0)?;
        let path = self.path("troubles", guid);
        let partial = path.with_extension("partial");
        fs::write(&partial, serde_json::to_vec(&troubles)?)?;
        fs::rename(partial, path)
    }

    /// Reads the trends of the sites and services in `query`, for the two days up to `now`.
    pub(crate) fn read(&self, query: &TrendQuery, now: Minute) -> Trends {
        let mut trends = Trends::default();
        for site in &query.sites {
            let minutes =
                read_ring(&self.path("site", site), now, |[requests, errors, median_ms, p95_ms]| {
                    SiteMinute { requests, errors, median_ms, p95_ms }
                });
            trends.sites.insert(site.clone(), minutes);
        }
        for guid in &query.services {
            let usage =
                |[cpu_millicores, memory_mib, ..]: Values| ServiceMinute { cpu_millicores, memory_mib };
            trends.services.insert(guid.clone(), read_ring(&self.path("service", guid), now, usage));
            trends.troubles.insert(guid.clone(), self.troubles(guid, now));
        }
        trends
    }

    /// Removes the files of sites and services that have been gone for two days.
    pub(crate) fn remove_old(&self) -> io::Result<()> {
        let age_max = Duration::from_secs(60) * TREND_MINUTES;
        for entry in fs::read_dir(&self.0).into_iter().flatten() {
            let entry = entry?;
            if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > age_max) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Writes the `values` of one minute to the ring file at `path`. The slot also stores its minute, so that readers
    /// can tell it from a slot of an earlier pass through the ring.
    fn put(&self, path: &Path, minute: Minute, values: Values) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let slot: Vec<u8> = [minute].into_iter().chain(values).flat_map(u32::to_le_bytes).collect();
        let file = OpenOptions::new().create(true).write(true).truncate(false).open(path)?;
        file.write_all_at(&slot, u64::from(minute % TREND_MINUTES) * SLOT_BYTES as u64)
    }

    fn troubles(&self, guid: &str, now: Minute) -> Vec<ServiceTrouble> {
        let stored = fs::read(self.path("troubles", guid)).unwrap_or_default();
        let mut all: Vec<ServiceTrouble> = serde_json::from_slice(&stored).unwrap_or_default();
        all.retain(|trouble| is_current(trouble.last, now));
        all
    }

    /// The file of a site or a service. Its name is hashed, because it may be too long for a file, or have slashes.
    fn path(&self, kind: &str, name: &str) -> PathBuf {
        self.0.join(format!("{kind}-{:032x}", xxh3_128(name.as_bytes())))
    }
}

fn is_current(minute: Minute, now: Minute) -> bool {
    now.checked_sub(minute).is_some_and(|age| age < TREND_MINUTES)
}

/// Reads the slots of a ring file that lie within the two days up to `now`.
fn read_ring<T>(path: &Path, now: Minute, decode: impl Fn(Values) -> T) -> BTreeMap<Minute, T> {
    let bytes = fs::read(path).unwrap_or_default();
    let numbers: Vec<u32> = bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
    let slots = numbers.as_chunks::<5>().0.iter().filter(|[minute, ..]| is_current(*minute, now));
    slots.map(|[minute, values @ ..]| (*minute, decode(*values))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Minute = 30_000_000;

    #[test]
    fn a_server_finds_the_last_two_days_after_its_restart() {
        let data = tempfile::tempdir().unwrap();
        let store = TrendStore::of(data.path());
        for age in [TREND_MINUTES + 5, TREND_MINUTES, TREND_MINUTES - 1, 1, 0] {
            store
                .put_site("shop.example/a", NOW - age, SiteMinute { requests: age, ..SiteMinute::default() })
                .unwrap();
        }
        for (minute, is_outage) in [(NOW - 9, false), (NOW - 8, true), (NOW - 7, false), (NOW, false)] {
            let reason = format!("{}", NOW - minute);
            store
                .put_trouble("web", ServiceTrouble { first: minute, last: minute, is_outage, reason })
                .unwrap();
        }

        let query = TrendQuery { sites: vec!["shop.example/a".to_owned()], services: vec!["web".to_owned()] };
        let trends = TrendStore::of(data.path()).read(&query, NOW);
        let ages = Vec::from_iter(trends.sites["shop.example/a"].values().map(|minute| minute.requests));
        assert_eq!(ages, [TREND_MINUTES - 1, 1, 0]);
        let troubles = trends.troubles["web"]
            .iter()
            .map(|it| (NOW - it.first, NOW - it.last, it.is_outage, &*it.reason));
        assert_eq!(Vec::from_iter(troubles), [(9, 7, true, "8"), (0, 0, false, "0")]);
    }
}
