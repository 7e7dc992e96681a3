//! openraft's settings, with the reason for each that differs from its default.

use std::{sync::Arc, time::Duration};

use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::timing::Timing;

/// Builds and validates openraft's configuration.
pub(crate) fn make(timing: &Timing) -> Result<Arc<Config>, ConfigError> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let config = Config {
        cluster_name: "capstan".into(),
        heartbeat_interval: millis(timing.raft_heartbeat),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        // A node that was partitioned must not depose a healthy leader when it returns.
        enable_pre_vote: Some(true),
        // Heals elections that deadlock under a bridge partition.
        quorum_loss_probe_interval: Some((millis(timing.election_max) * 5 / 2).max(1)),
        // By default a restarted leader stands for election without a pre-vote, which can depose its successor.
        enable_leader_restore: Some(false),
        // If the disk of a follower was rolled back, send it the lost entries again, as the next leader would. By
        // default, openraft repeats one refused append for ever. The follower's vote is unsafe until it has the
        // entries.
        allow_log_reversion: Some(true),
        // openraft counts entries, but an entry is a batch of any size. So `snapshot_trigger` counts bytes instead.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: timing.log_kept,
        purge_batch_size: 64,
        max_payload_entries: 64,
        install_snapshot_timeout: millis(timing.snapshot_step),
        backoff: Some("50ms".into()),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}
