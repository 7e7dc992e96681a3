//! Notices that a large frame is crossing a slow link, so that the calls behind it do not time out.
//!
//! Only the reader of a frame can see that: the writer has long since given the bytes to its kernel. So a node that reads
//! a call slowly tells the caller, with a reply to no call. Nodes of all releases ignore such a reply.

use std::time::Duration;

use capstan_raft_store::peer::PeerReply;
use tokio::time::Instant;

use super::message::{Message, PeerMessage};

/// The id of a notice. It is lower than that of any call.
pub(super) const NOTICE_ID: u64 = 0;
/// The least time between two notices, and before the first one. It is shorter than the deadline of any call.
const NOTICE_INTERVAL: Duration = Duration::from_millis(250);

/// Tells a caller that its bytes are arriving.
pub(super) fn notice() -> PeerMessage {
    PeerMessage::V1(Message::Reply { id: NOTICE_ID, reply: PeerReply::Snapshot(None) })
}

/// Watches the incomplete frame of a connection.
#[derive(Default)]
pub(super) struct PartialFrame {
    /// The time and the size of the frame when it began, or when its growth was last reported.
    reported: Option<(Instant, usize)>,
}

impl PartialFrame {
    pub(super) fn complete(&mut self) {
        self.reported = None;
    }

    /// Returns whether to report progress: the incomplete frame, of which `bytes` have arrived, has grown since the
    /// last report, and that is at least [`NOTICE_INTERVAL`] ago. If so, it counts as reported.
    pub(super) fn has_grown(&mut self, bytes: usize) -> bool {
        if bytes == 0 {
            return false;
        }
        let now = Instant::now();
        let (reported_at, reported_bytes) = *self.reported.get_or_insert((now, bytes));
        let has_grown = bytes > reported_bytes && now >= reported_at + NOTICE_INTERVAL;
        if has_grown {
            self.reported = Some((now, bytes));
        }
        has_grown
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_frame_that_grows_for_a_while_is_reported() {
        let mut frame = PartialFrame::default();
        assert!(!frame.has_grown(10));
        assert!(!frame.has_grown(20), "it may be complete in a moment");
        advance(NOTICE_INTERVAL).await;
        assert!(frame.has_grown(30));
        advance(NOTICE_INTERVAL).await;
        assert!(!frame.has_grown(30), "it hangs");
        frame.complete();
        assert!(!frame.has_grown(40), "this is the next frame");
    }
}
