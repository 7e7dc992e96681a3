//! Runs the tasks of one incarnation of a node, as its process would.

use std::{
    cell::{Cell, RefCell},
    future::{Future, poll_fn},
    pin::Pin,
    rc::Rc,
    task::{Poll, Waker},
    time::Duration,
};

use capstan_raft_store::runtime;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{task::LocalSet, time::Sleep};

use crate::net::Place;

/// The tasks of one incarnation.
pub(super) struct Host {
    node: Place,
    tasks: RefCell<Option<LocalSet>>,
    is_paused: Cell<bool>,
    /// The longest delay of its reactions.
    late_max: Cell<Duration>,
    rng: RefCell<SmallRng>,
    waker: RefCell<Option<Waker>>,
}

impl Host {
    /// Creates the host that runs the `tasks` of a node. `seed` decides the random delays while a fault makes the node
    /// slow.
    pub(super) fn new(node: Place, tasks: LocalSet, seed: u64) -> Self {
        Self {
            node,
            tasks: RefCell::new(Some(tasks)),
            is_paused: Cell::new(false),
            late_max: Cell::default(),
            rng: RefCell::new(SmallRng::seed_from_u64(seed)),
            waker: RefCell::default(),
        }
    }

    /// Runs the tasks until [`Self::drop_tasks`]. Polls them only while `is_current` is true.
    pub(super) async fn run(self: Rc<Self>, is_current: impl Fn() -> bool) {
        let mut delay_timer = None;
        poll_fn(|context| {
            self.waker.replace(Some(context.waker().clone()));
            let mut tasks = self.tasks.borrow_mut();
            let Some(tasks) = tasks.as_mut() else { return Poll::Ready(()) };

            // A slow node waits for a random delay before each poll of its tasks.
            if let Some(delay) = self.lateness(&mut delay_timer)
                && delay.as_mut().poll(context).is_pending()
            {
                return Poll::Pending;
            }
            delay_timer = None;

            if !self.is_paused.get() && is_current() {
                let _entered = runtime::enter(self.node);
                // Without tasks, the set waits for new ones.
                let _: Poll<()> = Pin::new(tasks).poll(context);
            }
            Poll::Pending
        })
        .await;
    }

    /// Returns the running timer that delays the next reaction of the node. Starts one with a random delay if the node
    /// is slow and none runs.
    fn lateness<'a>(&self, timer: &'a mut Option<Pin<Box<Sleep>>>) -> Option<&'a mut Pin<Box<Sleep>>> {
        let late_max = self.late_max.get();
        if timer.is_none() && !late_max.is_zero() {
            let delay = self.rng.borrow_mut().random_range(Duration::ZERO..=late_max);
            *timer = Some(Box::pin(tokio::time::sleep(delay)));
        }
        timer.as_mut()
    }

    /// Sets the longest delay of its reactions; zero ends it.
    pub(super) fn set_slowness(&self, late_max: Duration) {
        self.late_max.set(late_max);
        self.wake();
    }

    /// Whether it is neither paused nor slow.
    pub(super) fn is_responsive(&self) -> bool {
        !self.is_paused.get() && self.late_max.get().is_zero()
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        self.is_paused.set(is_paused);
        self.wake();
    }

    /// Drops all tasks. Their destructors still run as part of the node.
    pub(super) fn drop_tasks(&self) {
        let tasks = self.tasks.borrow_mut().take();
        let _entered = runtime::enter(self.node);
        drop(tasks);
        self.wake();
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }
}
