//! The place where a sequence reads its tries: State for the owner of a request, the assignment for a host.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use capstan_model::{
    ids::{JobId, RequestId},
    placement::assignment::{AssignedJob, Assignment},
    requests::{command::TryId, output::STREAM_BYTES_MAX},
};
use capstan_raft_store::handle::View;
use tokio::sync::Mutex;

use super::ChildStarts;
use crate::{
    actors::{Tools, host::HostTools},
    work::{executor::TryKey, jobs::JobType},
};

/// The dependencies of the actors that run the tries of jobs (sequences). All sequences with the same source share
/// them.
pub(in crate::actors) struct TryTools {
    pub(in crate::actors) host: HostTools,
    pub(in crate::actors) source: WorkSource,
    /// Held while the expensive expressions of a step are evaluated.
    pub(super) evaluating: Mutex<()>,
    /// The tries that an earlier incarnation has started.
    pub(in crate::actors) adopted: RefCell<BTreeSet<TryKey>>,
    /// The tries that may have a directory of inputs.
    pub(in crate::actors) staged: RefCell<BTreeSet<TryKey>>,
}

/// Where an actor reads which tries to run: the replicated state on a request's owner, the assignment on a host.
pub(in crate::actors) enum WorkSource {
    /// The tries that are not placed, and the waits before all retries.
    Owner(Box<Tools>, ChildStarts),
    /// The placed tries.
    Host(Rc<RefCell<Arc<Assignment>>>),
}

/// A point-in-time view of the replicated state or the host's assignment, from which an actor reads its tries.
pub(super) enum Snapshot {
    Owner(View),
    Host(Arc<Assignment>),
}

/// The work that the cluster wants for some jobs.
#[derive(Default)]
pub(super) struct WantedWork {
    /// Each with whether it has to stop.
    pub(super) tries: BTreeMap<TryKey, bool>,
    /// The failed tries whose retries wait, each with the time that is left.
    pub(super) retries: BTreeMap<TryKey, Duration>,
}

impl TryTools {
    pub(in crate::actors) fn new(host: HostTools, source: WorkSource) -> Self {
        Self {
            host,
            source,
            evaluating: Mutex::new(()),
            adopted: RefCell::default(),
            staged: RefCell::default(),
        }
    }

    /// Removes the input directories of the tries that are no longer assigned to this node.
    pub(in crate::actors) fn remove_unused_inputs(&self) {
        for key in self.staged.borrow_mut().extract_if(.., |key| self.snapshot().job(self.id(*key)).is_none())
        {
            self.host.executor.remove_inputs(key);
        }
    }

    /// The tools of the owner, which alone has retries and children. `None` on a host.
    pub(super) fn owner(&self) -> Option<&Tools> {
        match &self.source {
            WorkSource::Owner(tools, _) => Some(tools),
            WorkSource::Host(_) => None,
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        match &self.source {
            WorkSource::Owner(tools, _) => Snapshot::Owner(tools.cluster.view()),
            WorkSource::Host(assignment) => Snapshot::Host(Arc::clone(&assignment.borrow())),
        }
    }

    /// Whether the newest state or assignment on this node asks a try to stop. The try's actor may not have been told
    /// yet.
    pub(super) fn is_stop_requested(&self, key: TryKey) -> bool {
        let newest = match &self.source {
            WorkSource::Owner(..) => self.snapshot(),
            WorkSource::Host(_) => Snapshot::Host(self.host.link.assignment()),
        };
        self.wanted(&newest, key.request, &[key.job]).tries.get(&key) == Some(&true)
    }

    pub(super) fn id(&self, TryKey { request, job, try_no, epoch }: TryKey) -> TryId {
        TryId { request, job, try_no, epoch, incarnation: self.host.link.incarnation() }
    }

    /// Collects the tries of these jobs that must run on this node, and on an owner also the retries that wait.
    pub(super) fn wanted(&self, snapshot: &Snapshot, request: RequestId, jobs: &[JobId]) -> WantedWork {
        let mut wanted = WantedWork::default();
        let me = self.host.link.incarnation();
        for job in jobs {
            match snapshot {
                Snapshot::Owner(view) => {
                    let state = view.state();
                    let running = state.running_try(me, request, *job).filter(|running| !running.is_placed);
                    wanted
                        .tries
                        .extend(running.map(|running| (TryKey::from(&running.id), running.stop_requested)));
                    let waiting = state.requests.retry_wait(me, request, *job);
                    let retry =
                        waiting.map(|wait| (TryKey::from(&wait.id), wait.until.since(state.log_time())));
                    wanted.retries.extend(retry);
                }
                Snapshot::Host(assignment) => {
                    let assigned = assignment.tries.get(&(request, *job));
                    wanted.tries.extend(
                        assigned.map(|assigned| (TryKey::from(&assigned.id), assigned.stop_requested)),
                    );
                }
            }
        }
        wanted
    }
}

impl Snapshot {
    /// The job of a try, and the bytes of each of its streams that may be kept. `None` if the try is not wanted.
    pub(super) fn job(&self, id: TryId) -> Option<(Arc<AssignedJob>, usize)> {
        match self {
            Self::Owner(view) => {
                let state = view.state();
                let running = state
                    .running_try(id.incarnation, id.request, id.job)
                    .filter(|running| running.id == id)?;
                Some((Arc::new(AssignedJob::of(state, &running)), running.stream_bytes_max))
            }
            // A server refuses the report if the request has less room.
            Self::Host(assignment) => {
                let assigned =
                    assignment.tries.get(&(id.request, id.job)).filter(|assigned| assigned.id == id)?;
                Some((Arc::clone(&assigned.job), STREAM_BYTES_MAX))
            }
        }
    }

    /// Whether a job of this type can start now. Only types that stay with the owner ever have to wait.
    pub(super) fn is_ready(&self, job_type: &dyn JobType) -> bool {
        match self {
            Self::Owner(view) => job_type.is_ready(view.state()),
            Self::Host(_) => true,
        }
    }
}
