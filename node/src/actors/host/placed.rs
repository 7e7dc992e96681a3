//! Has a [`Sequence`] actor for each request with tries that are placed on this machine.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc};

use actix::{Actor, Addr};
use capstan_model::{
    ids::{JobId, RequestId},
    placement::assignment::Assignment,
    sometimes,
};
use tracing::error_span;

use super::{HostTools, adoption::Adopter};
use crate::{
    actors::{
        mailbox::deliver,
        sequence::{Sequence, SequenceMessage, TryTools, WorkSource},
    },
    work::executor::{Outcome, TryKey},
};

/// Runs the jobs that the leader has placed on this machine, with one actor for each request.
pub(super) struct PlacedJobs {
    tools: Rc<TryTools>,
    /// The last reconciled assignment. The sequences read it instead of the link's newer one, so that
    /// [`Self::route_end`] knows every try that they start.
    known: Rc<RefCell<Arc<Assignment>>>,
    sequences: BTreeMap<RequestId, Addr<Sequence>>,
    adopter: Adopter,
}

impl PlacedJobs {
    pub(crate) fn new(host: HostTools) -> Self {
        let known = Rc::<RefCell<Arc<Assignment>>>::default();
        let tools = Rc::new(TryTools::new(host, WorkSource::Host(Rc::clone(&known))));
        let adopter = Adopter::new(&*tools.host.executor);
        // The inherited tries may have directories of inputs, which have to be removed later.
        tools.staged.borrow_mut().extend(&adopter.unadopted);
        Self { adopter, tools, known, sequences: BTreeMap::new() }
    }

    /// Takes a newer assignment, and tells the sequence of each request which of its tries have changed. Starts and
    /// ends sequences as needed, and removes unused workspaces and inputs. Does nothing until the adoption is complete.
    pub(crate) fn reconcile(&mut self, current: Arc<Assignment>) {
        if !self.adopter.advance(&self.tools, &current) {
            return;
        }
        let before = self.known.replace(Arc::clone(&current));
        let mut changed = BTreeMap::<RequestId, Vec<JobId>>::new();
        for (request, job) in before.changed_tries(&current) {
            changed.entry(request).or_default().push(job);
        }
        for (request, jobs) in changed {
            let lowest_key = (request, JobId([0; 4]));
            let has_tries = current
                .tries
                .get_next(&lowest_key)
                .is_some_and(|((next_request, _), _)| *next_request == request);
            if has_tries {
                sometimes!("a host runs a placed try");
                let span = || error_span!(parent: None, "request", id = %request);
                let start = || span().in_scope(|| Sequence::new(request, Rc::clone(&self.tools))).start();
                deliver(
                    self.sequences.entry(request).or_insert_with(start),
                    SequenceMessage::JobsChanged(jobs),
                );
            } else if let Some(sequence) = self.sequences.remove(&request) {
                deliver(&sequence, SequenceMessage::NothingLeft);
            }
        }
        self.tools.host.executor.keep_workspaces(&|request| current.workspaces.contains(&request));
        self.tools.remove_unused_inputs();
    }

    /// Passes the end of a try to the sequence of its request. Returns whether the try is or was placed here.
    pub(super) fn route_end(&self, key: TryKey, outcome: &Arc<Outcome>) -> bool {
        // The sequence gets the end even if the try is no longer assigned, because it may still be tracking it.
        if let Some(sequence) = self.sequences.get(&key.request) {
            deliver(sequence, SequenceMessage::Ended(key, Arc::clone(outcome)));
        }
        let is_assigned = has_try(&self.known.borrow(), key);
        let survived_restart = self.adopter.unadopted.contains(&key);
        let is_orphan = survived_restart && !is_assigned;
        if is_orphan {
            self.tools.host.executor.forget(key.into());
        }
        is_assigned || is_orphan
    }
}

fn has_try(assignment: &Assignment, key: TryKey) -> bool {
    assignment.tries.get(&(key.request, key.job)).is_some_and(|given| TryKey::from(&given.id) == key)
}
