//! Lets large transfers outlast slow links and broken connections.

use std::{pin::pin, time::Duration};

use capstan_model::sometimes;
use tokio::time::{Instant, sleep, timeout_at};

use crate::peer::{PeerError, PeerReply};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Waits for `work`, and returns `None` if it has made no progress for `limit`. `progress` returns the time of its
/// last progress.
pub async fn timeout<T>(
    limit: Duration,
    progress: impl Fn() -> Option<Instant>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    let mut until = Instant::now() + limit;
    loop {
        if let Ok(result) = timeout_at(until, &mut work).await {
            return Some(result);
        }
        let extended = progress()? + limit;
        if extended <= until {
            return None;
        }
        until = extended;
    }
}

/// Repeats a call until it gets a response, for at most `patience`. The call must be idempotent.
pub(crate) async fn retry_until_response<F>(
    patience: Duration,
    call: impl Fn() -> F,
) -> Result<PeerReply, PeerError>
where
    F: Future<Output = Result<PeerReply, PeerError>>,
{
    let give_up_at = Instant::now() + patience;
    loop {
        let response = call().await;
        if response.is_ok() || Instant::now() >= give_up_at {
            return response;
        }
        sometimes!("a chunk of a snapshot is repeated");
        sleep(RETRY_PAUSE).await;
    }
}
