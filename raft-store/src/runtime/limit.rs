//! The time limits that openraft puts on its calls to peers.
//!
//! openraft ends a call for a vote after `election_min`. But the answer arrives only once the vote is
//! durable, and a slow disk needs longer for that. Then no vote would ever count. So such a call may declare,
//! while it waits, that it has its own time limit.
//! `docs/design/adr/0022-elections-on-slow-disks.md` has the safety argument.

use std::{
    cell::Cell,
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::time::Sleep;

thread_local! {
    /// Whether the future that is being polled waits for a call with its own time limit.
    static ENDS_BY_ITSELF: Cell<bool> = const { Cell::new(false) };
}

/// A future that is dropped at a deadline, unless it [ends by itself](ends_by_itself).
#[derive(Debug)]
pub struct Limited<F> {
    future: Pin<Box<F>>,
    deadline: Pin<Box<Sleep>>,
}

/// The deadline has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Late;

impl fmt::Display for Late {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the deadline has passed")
    }
}

impl<F> Limited<F> {
    pub(super) fn new(deadline: Sleep, future: F) -> Self {
        Self { future: Box::pin(future), deadline: Box::pin(deadline) }
    }
}

impl<F: Future> Future for Limited<F> {
    type Output = Result<F::Output, Late>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let outer = ENDS_BY_ITSELF.replace(false);
        let polled = self.future.as_mut().poll(context);
        let ends_by_itself = ENDS_BY_ITSELF.replace(outer);
        match polled {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending if ends_by_itself => Poll::Pending,
            Poll::Pending => self.deadline.as_mut().poll(context).map(|()| Err(Late)),
        }
    }
}

/// Lets a future outlast the deadline of the [`Limited`] around it. The future must have its own time limit.
pub(crate) async fn ends_by_itself<F: Future>(future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|context| {
        let polled = future.as_mut().poll(context);
        if polled.is_pending() {
            ENDS_BY_ITSELF.set(true);
        }
        polled
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    const LIMIT: Duration = Duration::from_millis(200);

    fn limited<F: Future>(future: F) -> Limited<F> {
        Limited::new(sleep(LIMIT), future)
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_ends_at_its_deadline_or_by_itself() {
        assert_eq!(limited(sleep(LIMIT * 5)).await, Err(Late));
        assert_eq!(limited(ends_by_itself(sleep(LIMIT * 5))).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn the_deadline_applies_again_after_a_call_that_ends_by_itself() {
        let both = async {
            ends_by_itself(sleep(LIMIT * 5)).await;
            sleep(LIMIT).await;
        };
        assert_eq!(limited(both).await, Err(Late));
        let within = limited(async { limited(ends_by_itself(sleep(LIMIT * 5))).await });
        assert_eq!(within.await, Err(Late), "the inner call does not speak for the outer one");
    }
}
