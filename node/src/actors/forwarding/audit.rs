//! The leader sends the audit log. Its position is in the replicated state, so the next leader continues there.

use std::time::Duration;

use capstan_guardian::forwarding::ForwardingDirectory;
use capstan_model::{
    auth::audit::{self, AuditRow},
    forwarding::ResourceAttributes,
    machine::command::Command,
};
use capstan_raft_store::handle::{ClusterHandle, ProposeOptions};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::{
    ForwardingLink, blocking,
    exporter::Exporter,
    records::{LogRecord, ResourceLogs},
};

/// Each batch costs an entry of the Raft log.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_RECORDS: usize = 1_000;

/// Sends new audit records whenever this node leads. Returns at once on a worker, and never on a server.
pub(super) async fn forward(exporter: &Exporter, link: &dyn ForwardingLink, control: &ForwardingDirectory) {
    let Some(cluster) = link.cluster() else { return };
    loop {
        let trail = cluster.view().state().auth.trail();
        let is_leader = cluster.leadership().borrow().is_some();
        let unsent_records = trail.next().saturating_sub(trail.first_unforwarded());
        let has_sent = is_leader
            && unsent_records > 0
            && send_batch(exporter, cluster, &link.node_name(), control).await;
        let may_have_more = has_sent && unsent_records >= BATCH_RECORDS as u64;
        if !may_have_more {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Sends the next audit records, and commits the position after them. Returns whether the position has moved.
async fn send_batch(
    exporter: &Exporter,
    cluster: &ClusterHandle,
    node: &str,
    control: &ForwardingDirectory,
) -> bool {
    let view = cluster.view();
    let first_unsent = view.state().auth.trail().first_unforwarded();
    let read = blocking(move || {
        audit::records_from(&view, first_unsent, BATCH_RECORDS).map_err(std::io::Error::other)
    });
    let Ok(rows) = read.await.inspect_err(|error| warn!(%error, "cannot read the audit log")) else {
        return false;
    };
    let Some((first, last)) = rows.first().zip(rows.last()) else { return false };
    // Records that were deleted before they could be sent count as dropped.
    let deleted_unsent = first.number - first_unsent;
    let next = last.number + 1;

    let records = rows.into_iter().map(record).collect();
    let logs = ResourceLogs::new(ResourceAttributes::new("audit", "capstan"), node, records);
    if !exporter.send(vec![logs]).await {
        return false;
    }
    if let Err(error) = cluster.propose(Command::AuditForwarded { next }, ProposeOptions::progress()).await {
        debug!(%error, "cannot store the position in the audit log");
        return false;
    }
    let control = control.clone();
    let counted = blocking(move || {
        control.note_dropped(deleted_unsent);
        Ok(())
    });
    counted.await.is_ok()
}

fn record(row: AuditRow) -> LogRecord {
    let mut record = LogRecord::new(row.at, row.with_names.unwrap_or(row.what).to_string())
        .with("user.name", &*row.caller)
        .with("capstan.audit.number", row.number.to_string())
        .with("capstan.audit.operation", row.operation.name());
    if let Some(token) = row.token {
        record = record.with("capstan.audit.token", token.to_string());
    }
    if let Some(request) = row.request {
        record = record.with("cicd.pipeline.run.id", request.to_string());
    }
    record
}
