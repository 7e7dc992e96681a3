//! Lets the connections of workers take turns, so that they cannot delay the other tasks of a server.
//!
//! One change of the state can wake thousands of sessions. tokio runs its tasks in the order in which they were woken, so
//! Raft's heartbeats would wait for all of them, and the servers would hold an election. With turns, most sessions wait in
//! a queue of their own.

use std::{pin::pin, task::Poll};

use futures::{pending, poll};
use tokio::{sync::Semaphore, task::yield_now};

/// The most futures that are ready to do their work at a time. Another task waits for this many at most.
const TURNS: usize = 16;

/// A fair queue for futures that are ready to continue.
pub(super) struct Turns(Semaphore);

impl Turns {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(TURNS))
    }

    /// Runs a future to its end. Each time it is woken, it first waits for a turn. It holds none while it is idle.
    pub(super) async fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            let turn = self.0.acquire().await.expect("nothing closes the semaphore");
            // Without this, each turn would end before the next task asks for one, and none would ever queue.
            yield_now().await;
            if let Poll::Ready(output) = poll!(&mut future) {
                return output;
            }
            drop(turn);
            // The future has registered the waker of this task.
            pending!();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use tokio::{sync::watch, task::JoinSet};

    use super::*;

    const SESSIONS: usize = 5_000;

    #[tokio::test]
    async fn a_task_does_not_wait_for_all_sessions_that_were_woken_before_it() {
        let turns = Arc::new(Turns::new());
        let change = watch::Sender::new(false);
        let idle = watch::Sender::new(0);
        let served = Arc::new(AtomicUsize::new(0));
        let mut sessions = JoinSet::new();
        for _ in 0..SESSIONS {
            let turns = Arc::clone(&turns);
            let mut changes = change.subscribe();
            let idle = idle.clone();
            let served = Arc::clone(&served);
            let session = async move {
                idle.send_modify(|count| *count += 1);
                changes.wait_for(|has_changed| *has_changed).await.unwrap();
                served.fetch_add(1, Ordering::Relaxed);
            };
            sessions.spawn(async move { turns.run(session).await });
        }
        // All of them get here only if idle sessions hold no turn.
        idle.subscribe().wait_for(|count| *count == SESSIONS).await.unwrap();

        change.send_replace(true);
        let served_so_far = Arc::clone(&served);
        let heartbeat = tokio::spawn(async move { served_so_far.load(Ordering::Relaxed) });
        let served_before_heartbeat = heartbeat.await.unwrap();
        assert!(served_before_heartbeat <= TURNS, "{served_before_heartbeat} sessions came first");

        sessions.join_all().await;
        assert_eq!(served.load(Ordering::Relaxed), SESSIONS);
    }
}
