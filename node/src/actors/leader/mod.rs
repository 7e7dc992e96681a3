//! Starts the leader's actors for one term, and stops them at its end.
//!
//! If one of them proposes a change after that, apply or the log refuses it.

pub mod auctioneer;
pub mod backups;
mod certifier;
pub mod converger;
mod expirer;
mod incidents;
pub mod liveness;
mod placer;
pub(super) mod proposals;
mod reconciler;
mod releaser;
pub mod resolver;
mod scheduler;
pub mod steward;

use actix::{Actor, Addr};
use tokio::task::JoinHandle;

use self::{
    auctioneer::Auctioneer,
    converger::Converger,
    liveness::{Liveness, LivenessMessage},
    reconciler::{Reconciler, ReconcilerMessage},
    resolver::{Resolver, ResolverMessage},
    steward::{Steward, StewardMessage},
};
use super::{Tools, state_changes::StateChanges};

/// The actors of this node as the leader of one term.
struct LeaderActors {
    term: u64,
    liveness: Addr<Liveness>,
    auctioneer: Addr<Reconciler<Auctioneer>>,
    converger: Addr<Reconciler<Converger>>,
    placer: JoinHandle<()>,
    expirer: JoinHandle<()>,
    incidents: JoinHandle<()>,
    certifier: JoinHandle<()>,
    releaser: JoinHandle<()>,
    backups: JoinHandle<()>,
    resolver: Addr<Resolver>,
    scheduler: JoinHandle<()>,
    steward: Addr<Steward>,
}

impl LeaderActors {
    fn start(term: u64, tools: &Tools, changes: &StateChanges) -> Self {
        tracing::info!(term, "leading");
        Self {
            term,
            liveness: Liveness::new(term, tools.clone()).start(),
            auctioneer: Reconciler::new(Auctioneer::new(tools), tools.clone(), changes.clone()).start(),
            converger: Reconciler::new(Converger::new(tools), tools.clone(), changes.clone()).start(),
            placer: actix::spawn(placer::run(tools.clone())),
            expirer: actix::spawn(expirer::run(tools.clone())),
            incidents: actix::spawn(incidents::run(term, tools.clone())),
            certifier: actix::spawn(certifier::run(tools.clone())),
            releaser: actix::spawn(releaser::run(term, tools.clone())),
            backups: actix::spawn(backups::run(term, tools.clone())),
            resolver: Resolver::new(tools.clone(), changes.clone()).start(),
            scheduler: actix::spawn(scheduler::run(tools.clone())),
            steward: Steward::new(term, tools.clone()).start(),
        }
    }

    fn end(self) {
        tracing::info!(term = self.term, "no longer leading");
        self.liveness.do_send(LivenessMessage::TermEnded);
        self.auctioneer.do_send(ReconcilerMessage::TermEnded);
        self.converger.do_send(ReconcilerMessage::TermEnded);
        self.placer.abort();
        self.expirer.abort();
        self.incidents.abort();
        self.certifier.abort();
        self.releaser.abort();
        self.backups.abort();
        self.resolver.do_send(ResolverMessage::TermEnded);
        self.scheduler.abort();
        self.steward.do_send(StewardMessage::TermEnded);
    }
}

/// Starts the leader's actors when this node becomes the leader, and stops them when its term ends. Runs on the node's
/// actor thread.
pub(super) async fn run(tools: Tools, changes: StateChanges) {
    let mut leadership = tools.cluster.leadership();
    let mut actors: Option<LeaderActors> = None;
    loop {
        let term = *leadership.borrow_and_update();
        if actors.as_ref().map(|actors| actors.term) != term {
            if let Some(ended) = actors.take() {
                ended.end();
            }
            actors = term.map(|term| LeaderActors::start(term, &tools, &changes));
        }
        if leadership.changed().await.is_err() {
            break;
        }
    }
    if let Some(ended) = actors {
        ended.end();
    }
}
