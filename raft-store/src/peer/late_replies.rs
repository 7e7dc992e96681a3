//! Keeps Raft's heartbeats flowing over links whose round trip is longer than their interval.
//!
//! openraft has one heartbeat in flight to each follower, so its newest acknowledgement may be two round trips old. On a
//! slow link that is longer than its lease, and it stops leading. So a heartbeat waits for one interval at most, and a
//! reply that comes later is given to a later heartbeat.
//!
//! openraft then overestimates its lease by up to one round trip. That only makes it accept writes and refuse votes for
//! longer, which is safe. [`crate::membership::acknowledgements`] has the true times.

use std::time::Duration;

use capstan_model::sometimes;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use crate::{peer::raft_wire::AppendReply, runtime, type_config::LogId};

/// The replies of one follower to heartbeats that no longer wait for them.
pub(super) struct LateReplies {
    interval: Duration,
    sender: mpsc::Sender<LateReply>,
    receiver: mpsc::Receiver<LateReply>,
}

struct LateReply {
    /// The entry that its heartbeat has named.
    previous: Option<LogId>,
    reply: AppendReply,
}

impl LateReplies {
    pub(super) fn new(interval: Duration) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        Self { interval, sender, receiver }
    }

    /// Sends a heartbeat that names the entry `previous`. Returns its reply, or a late one if that comes first. `None`
    /// if there is neither within the interval.
    pub(super) async fn send<E: Send + 'static>(
        &mut self,
        previous: Option<LogId>,
        heartbeat: impl Future<Output = Result<AppendReply, E>> + Send + 'static,
    ) -> Option<Result<AppendReply, E>> {
        let late_at = Instant::now() + self.interval;
        let mut heartbeat = Box::pin(heartbeat);
        let late_reply = tokio::select! {
            biased;
            reply = &mut heartbeat => return Some(reply),
            late_reply = timeout(self.interval, self.receiver.recv()) => late_reply.ok().flatten(),
        };

        // The heartbeat continues in the background, so that a later one can use its reply.
        let sender = self.sender.clone();
        runtime::spawn(async move {
            let Ok(reply) = heartbeat.await else { return };
            // After a quick reply the next heartbeat can wait for its own one.
            if Instant::now() >= late_at {
                // If the queue is full, the next heartbeat has a reply already.
                _ = sender.try_send(LateReply { previous, reply });
            }
        });

        let late_reply = late_reply?;
        sometimes!("a heartbeat gets the late reply to an earlier one");
        // A conflict holds only for the entry that its own heartbeat has named.
        let is_conflict = matches!(late_reply.reply, AppendReply::Conflict);
        let is_about_other_entry = is_conflict && late_reply.previous != previous;
        if is_about_other_entry { None } else { Some(Ok(late_reply.reply)) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, sleep_until};

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);

    /// Sends one heartbeat in each interval, with a round trip in milliseconds and the index that it names. Returns for
    /// each after how many milliseconds it had a reply.
    async fn replies(heartbeats: &[(u64, u64)], reply: fn() -> AppendReply) -> Vec<Option<u128>> {
        let mut late = LateReplies::new(INTERVAL);
        let mut replies = Vec::new();
        for &(round_trip, index) in heartbeats {
            let sent = Instant::now();
            let heartbeat = async move {
                sleep(Duration::from_millis(round_trip)).await;
                Ok::<_, ()>(reply())
            };
            let replied = late.send(Some(LogId::new(1.into(), index)), heartbeat).await;
            replies.push(replied.map(|_| sent.elapsed().as_millis()));
            sleep_until(sent + INTERVAL).await;
        }
        replies
    }

    #[tokio::test(start_paused = true)]
    async fn on_a_slow_link_each_heartbeat_gets_an_earlier_reply() {
        let replied = replies(&[(250, 1); 5], || AppendReply::Success).await;
        assert_eq!(replied, [None, None, Some(50), Some(50), Some(50)]);
    }

    #[tokio::test(start_paused = true)]
    async fn after_one_late_reply_heartbeats_get_their_own_again() {
        let replied = replies(&[(110, 1), (20, 1), (20, 1)], || AppendReply::Success).await;
        assert_eq!(replied, [None, Some(10), Some(20)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_conflict_counts_only_for_the_same_entry() {
        let replied = replies(&[(150, 1), (150, 1), (150, 2)], || AppendReply::Conflict).await;
        assert_eq!(replied, [None, Some(50), None]);
    }
}
