//! Reports the guardian of this incarnation, and takes over the tries that the cluster then gives to it
//! ([`capstan_model::requests::placement::adoption`]).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_model::{
    failpoint,
    ids::GuardianId,
    mutant,
    placement::assignment::{Assignment, HostReport},
    requests::placement::adoption::Adoption,
};
use tokio::time::sleep;

use crate::{
    actors::sequence::TryTools,
    net::link::{Link, ReportOutcome},
    work::executor::{Executor, ProcessKey, TryKey},
};

/// The wait before another attempt, after a report found no leader.
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// Takes over the tries of jobs that the guardian (the process supervisor) kept running while this node restarted.
pub(super) struct Adopter {
    guardian: Option<GuardianId>,
    /// The inherited tries that this incarnation has not adopted.
    pub(super) unadopted: BTreeSet<TryKey>,
    has_reported: bool,
    /// Whether the cluster knew the guardian of an earlier incarnation. If not, all inherited work is stale.
    is_successor: bool,
    is_complete: bool,
}

impl Adopter {
    pub(super) fn new(executor: &dyn Executor) -> Self {
        let inheritance = executor.inheritance();
        mutant!("adopted-before-commit", executor.adopt(inheritance.tries.keys().copied().collect()));
        let guardian = inheritance.guardian;
        let unadopted = inheritance.try_keys().collect();
        Self { guardian, unadopted, has_reported: false, is_successor: false, is_complete: false }
    }

    /// Advances the adoption of the tries that survived this node's restart. Reports the guardian once if the cluster
    /// asks for it, and adopts the tries once the cluster has admitted the node and no longer waits for that report.
    /// Returns `false` until then, because the assignment may still lack inherited tries and workspaces.
    pub(super) fn advance(&mut self, tools: &TryTools, assignment: &Assignment) -> bool {
        let is_required = assignment.status.adoption == Some(Adoption::Required);
        let is_useful = assignment.status.adoption == Some(Adoption::Optional) && self.guardian.is_some();
        if (is_required || is_useful) && !self.has_reported {
            self.has_reported = true;
            actix::spawn(report(Arc::clone(&tools.host.link), self.guardian));
        }
        self.is_successor |= is_required;
        if assignment.status.is_admitted && !is_required && !self.is_complete {
            self.is_complete = true;
            self.adopt(tools, assignment);
        }
        mutant!("workspaces-removed-before-adoption", return true);
        self.is_complete
    }

    /// Adopts the inherited tries that the assignment still lists, and tells the guardian which they are. Adopts none
    /// if the cluster did not know the guardian of an earlier incarnation.
    fn adopt(&mut self, tools: &TryTools, assignment: &Assignment) {
        let mut adopted = tools.adopted.borrow_mut();
        if self.is_successor {
            failpoint!("adoption: committed");
            let assigned = assignment.tries.values().map(|assigned_try| TryKey::from(&assigned_try.id));
            for key in assigned {
                let is_inherited = self.unadopted.remove(&key);
                if is_inherited {
                    adopted.insert(key);
                }
            }
            tracing::info!(tries = adopted.len(), workspaces = assignment.workspaces.len(), "adopted");
        } else {
            // All inherited workspaces are stale, so keep none.
            tools.host.executor.keep_workspaces(&|_| false);
        }
        if self.guardian.is_some() {
            tools.host.executor.adopt(adopted.iter().copied().map(ProcessKey::Try).collect());
        }
    }
}

/// Tells the cluster which guardian this incarnation has, and retries until the report is accepted.
async fn report(link: Arc<dyn Link>, guardian: Option<GuardianId>) {
    failpoint!("adoption: not reported");
    while link.report(HostReport::Guardian(guardian)).await != Ok(ReportOutcome::Accepted) {
        sleep(TRY_AGAIN).await;
    }
}
