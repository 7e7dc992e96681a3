//! Lets the transfer of a snapshot continue after a broken connection.

use std::time::Duration;

use capstan_model::sometimes;
use tokio::time::{Instant, sleep};

use crate::peer::{PeerError, PeerReply};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Repeats a call until it gets a response, for at most `patience`. The call must be idempotent.
pub(crate) async fn until_answered<F>(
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
