//! Measures the CPU time that a future takes, on its own thread and for work on others.

use std::{cell::Cell, future::poll_fn, pin::pin, time::Duration};

use capstan_raft_store::runtime;
use tokio::time::Instant;

use crate::http::error::ArchiveError;

tokio::task_local! {
    /// The time that work on other threads has taken for the future that is being measured.
    static BLOCKING_TIME: Cell<Duration>;
}

/// Runs slow work on another thread. If the caller runs within [`measured`], the duration of the work is added to its
/// busy time.
///
/// # Errors
/// As [`runtime::spawn_blocking`].
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ArchiveError> {
    let timed = move || {
        let started = Instant::now();
        (work(), started.elapsed())
    };
    let (result, took) = runtime::spawn_blocking(timed).await?;
    // This fails outside of `measured`, where most callers run.
    let _ = BLOCKING_TIME.try_with(|busy| busy.set(busy.get() + took));
    Ok(result)
}

/// Runs a future, and measures the time that its work takes. Waiting does not count.
pub(crate) async fn measured<F: Future>(future: F) -> (F::Output, Duration) {
    let work = async move {
        let mut future = pin!(future);
        let mut busy = Duration::ZERO;
        let output = poll_fn(|context| {
            let started = Instant::now();
            let polled = future.as_mut().poll(context);
            busy += started.elapsed();
            polled
        })
        .await;
        (output, busy + BLOCKING_TIME.with(Cell::get))
    };
    BLOCKING_TIME.scope(Cell::new(Duration::ZERO), work).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_is_not_measured() {
        let work = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            7
        };
        assert_eq!(measured(work).await, (7, Duration::ZERO));
    }

    #[tokio::test]
    async fn work_on_other_threads_is_measured() {
        const WORK: Duration = Duration::from_millis(5);
        let (sum, busy) = measured(async {
            let one = run_blocking(|| {
                std::thread::sleep(WORK);
                1
            });
            let other = run_blocking(|| {
                std::thread::sleep(WORK);
                2
            });
            one.await.unwrap() + other.await.unwrap()
        })
        .await;
        assert_eq!(sum, 3);
        assert!(busy >= 2 * WORK, "{busy:?}");
    }
}
