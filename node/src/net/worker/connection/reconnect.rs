//! Connects to one server after the other, with random pauses that keep thousands of workers apart.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::sometimes;
use tokio::time::{Instant, sleep, timeout};

use super::{CallHandler, Connection, DisconnectReason, session::Session};
use crate::net::gateway::{
    protocol::{Closure, TO_WORKER_BYTES_MAX},
    wire::Wire,
};

/// The CPU time of a handshake. In a long outage all workers together dial no faster than one CPU can serve.
const HANDSHAKE: Duration = Duration::from_millis(2);
/// One in this many failed attempts is logged as a warning.
const WARN_EVERY: u32 = 30;

impl Connection {
    /// Keeps the worker connected until the cluster refuses this incarnation. Dropping the future closes the
    /// connection.
    ///
    /// Call it only once no job of an earlier incarnation runs: the first heartbeat gives those to other
    /// nodes.
    pub async fn run(mut self, handler: CallHandler) -> DisconnectReason {
        // Each worker begins with a random server.
        let mut rotation = self.parts.entropy.u64() as u32 as usize;
        let mut failures = 0;
        let mut duplicate_since = None;
        loop {
            let addresses = self.addresses();
            rotation += 1;
            let Some(address) = addresses.get(rotation % addresses.len().max(1)) else {
                return DisconnectReason::Refused {
                    reason: "this worker knows no server\nnext: join with a token".into(),
                };
            };
            let closure = match self.dial(address, failures).await {
                Ok(wire) => Session::new(&mut self, wire, &handler).run().await,
                Err(reason) => Closure::Retry(reason),
            };
            let was_connected = self.shared.is_connected.send_replace(false);
            if was_connected {
                failures = 0;
                duplicate_since = None;
            }

            let reason = closure.to_string();
            match closure {
                Closure::Lost => return DisconnectReason::Lost,
                Closure::Revoked => return DisconnectReason::Revoked,
                Closure::Refused(reason) => return DisconnectReason::Refused { reason },
                Closure::Duplicate => {
                    // If the former incarnation is dead, the leader notices that within this time. Otherwise another
                    // copy of this worker is running.
                    let wait_max = self.timing.connection_idle_max() * 3;
                    let waited = duplicate_since.get_or_insert_with(Instant::now).elapsed();
                    if waited > wait_max {
                        sometimes!("the copy of a worker gives up");
                        return DisconnectReason::Refused { reason };
                    }
                    tracing::info!("waiting until the former incarnation of this worker is disconnected");
                }
                Closure::Retry(_) if failures % WARN_EVERY == 0 => {
                    tracing::warn!(address, reason, "no connection to a server: trying the next");
                }
                Closure::Retry(_) => tracing::debug!(address, reason, "no connection to a server"),
            }

            // Waiting for the former incarnation does not lengthen the pauses.
            let failed_rounds = if duplicate_since.is_some() { 0 } else { failures / addresses.len() as u32 };
            sleep(self.backoff(failed_rounds)).await;
            failures += 1;
        }
    }

    fn addresses(&self) -> Vec<String> {
        let servers = self.shared.servers.borrow();
        let all = servers.iter().map(|server| server.address.to_string()).chain(self.parts.seeds.clone());
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns a random pause before the next attempt, after all addresses have failed `failed_rounds` times. Its bound
    /// grows fourfold with each of the first two rounds, but not beyond the time that one CPU needs for the handshakes
    /// of all workers, taken as 1 to 15 heartbeat periods.
    fn backoff(&self, failed_rounds: u32) -> Duration {
        let heartbeat = self.timing.heartbeat;
        let longest = (HANDSHAKE * self.workers).min(heartbeat * 15).max(heartbeat);
        let bound = (heartbeat * 4_u32.pow(failed_rounds.min(2))).min(longest);
        let random_fraction = f64::from(self.parts.entropy.u64() as u32) / f64::from(u32::MAX);
        bound.mul_f64(random_fraction)
    }

    /// Connects to a server, and checks its key. The timeout grows with the number of earlier `failures`. Otherwise a
    /// server that thousands of workers dial at once would waste its handshakes on workers that have given up.
    async fn dial(&mut self, address: &str, failures: u32) -> Result<Wire, String> {
        let time_max = self.timing.response_max() * failures.clamp(1, 3);
        let dialled = timeout(time_max, self.parts.dialer.dial(address)).await;
        let (stream, key) =
            dialled.map_err(|_| "the server does not respond")?.map_err(|error| error.to_string())?;
        if !self.shared.servers.borrow().iter().any(|server| server.key == Some(key)) {
            return Err(format!("its key {key} is not that of a known server"));
        }
        Ok(Wire::new(stream, TO_WORKER_BYTES_MAX))
    }
}
