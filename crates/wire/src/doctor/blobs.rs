//! A blob store that is nearly full, or lacks copies.

use super::{Finding, NextStep, Problem, seen::Observations};
use crate::words::{count, size};

/// The share of a limit from which the doctor warns.
const FULL_PERCENT: u64 = 80;

pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let Some(store) = seen.best.diagnosis.as_ref().and_then(|facts| facts.blobs.as_ref()) else {
        return Vec::new();
    };
    let is_near = |used: u64, max: u64| used.saturating_mul(100) >= max.saturating_mul(FULL_PERCENT);
    let full = |evidence: String, next: NextStep| {
        Finding::new(
            Problem::DiskFills,
            "the blob store is nearly full, and then pushes of images and steps with artifacts fail",
            evidence,
            next,
        )
    };
    let bytes = is_near(store.used_bytes, store.quota_bytes).then(|| {
        let doubled_mb = store.used_bytes.div_ceil(1 << 20) * 2;
        full(
            format!("it has {} of {}", size(store.used_bytes), size(store.quota_bytes)),
            NextStep::run(format!("capstan settings set blob_quota_mb {doubled_mb}")).after(
                "remove unused images, lower the setting artifact_days, or if each server has the room",
            ),
        )
    });
    let number = is_near(store.count, store.count_max).then(|| {
        full(
            format!("it has {} of {} blobs", store.count, store.count_max),
            "remove unused images, or lower the setting artifact_days".into(),
        )
    });
    let underreplicated = (store.underreplicated > 0).then(|| {
        Finding::new(
            Problem::Alarm,
            format!("no majority of the voters has {}", count(store.underreplicated, "blob")),
            "servers copy them by themselves, and a server that has one cannot leave before that",
            "if the number does not fall, check that all servers run and have free disk space",
        )
    });
    let artifacts = store.lost.saturating_sub(store.lost_of_images);
    let lost = (artifacts > 0).then(|| {
        Finding::new(
            Problem::Alarm,
            format!("the blob store has lost {}", count(artifacts, "artifact")),
            "all copies were damaged or on removed servers, or the cluster was restored from a backup",
            "copy the directory blobs of a former server into the data directory of a server, or let them expire",
        )
    });
    let images = (!store.lost_images.is_empty()).then(|| {
        Finding::new(
            Problem::Alarm,
            format!("the blob store has lost {}", count(store.lost_images.len() as u64, "image")),
            format!("no node can pull {}", store.lost_images.join(", ")),
            NextStep::run("capstan image ls").after(
                "push each again with compose up, image push or its pipeline, copy the directory blobs of a former \
                 server into the data directory of a server, or give them up with image rm; to see their users",
            ),
        )
    });
    [bytes, number, underreplicated, lost, images].into_iter().flatten().collect()
}
