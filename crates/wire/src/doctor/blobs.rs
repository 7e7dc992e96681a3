//! A blob store that is nearly full, or lacks copies.

use super::{Finding, NextStep, Problem, seen::Observations};
use crate::words::{count, size};

/// The share of a limit from which the doctor warns.
const FULL_PERCENT: u64 = 80;

/// Reports a blob store that is near its limit of bytes or of blobs, blobs with too few copies, and lost artifacts
/// and images.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let Some(store) = seen.best.diagnosis.as_ref().and_then(|facts| facts.blobs.as_ref()) else {
        return Vec::new();
    };
    let is_near_limit = |used: u64, max: u64| used.saturating_mul(100) >= max.saturating_mul(FULL_PERCENT);
    let nearly_full = |evidence: String, next: NextStep| {
        Finding::new(
            Problem::DiskFills,
            "the blob store is nearly full, and then pushes of images and steps with artifacts fail",
            evidence,
            next,
        )
    };
    let near_quota = is_near_limit(store.used_bytes, store.quota_bytes).then(|| {
        let doubled_mb = store.used_bytes.div_ceil(1 << 20) * 2;
        nearly_full(
            format!("it has {} of {}", size(store.used_bytes), size(store.quota_bytes)),
            NextStep::run(format!("capstan settings set blob_quota_mb {doubled_mb}")).after(
                "remove unused images, lower the setting artifact_days, or if each server has the room",
            ),
        )
    });
    let near_count_limit = is_near_limit(store.count, store.count_max).then(|| {
        nearly_full(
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
    let lost_artifact_count = store.lost.saturating_sub(store.lost_of_images);
    let lost_artifacts = (lost_artifact_count > 0).then(|| {
        Finding::new(
            Problem::Alarm,
            format!("the blob store has lost {}", count(lost_artifact_count, "artifact")),
            "all copies were damaged or on removed servers, or the cluster was restored from a backup",
            "copy the directory blobs of a former server into the data directory of a server, or let them expire",
        )
    });
    let lost_images = (!store.lost_images.is_empty()).then(|| {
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
    [near_quota, near_count_limit, underreplicated, lost_artifacts, lost_images]
        .into_iter()
        .flatten()
        .collect()
}
