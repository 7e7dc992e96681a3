//! Notices a panic in an actor. The runtime would hide it, and leave a node that looks alive and runs no
//! jobs.

use std::{sync::Arc, thread};

use tokio::sync::Notify;

/// A drop guard that notifies the node when an actor panics. Every task of the actors holds one. A future must capture
/// it by name, because it captures only those fields of [`super::Tools`] that it uses.
#[derive(Debug, Clone, Default)]
pub struct Alarm(Arc<Notify>);

impl Alarm {
    /// Waits until an actor panics. Returns at once if one has panicked before the call.
    pub(super) async fn wait_for_panic(&self) {
        self.0.notified().await;
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::LocalSet;

    use super::*;

    #[tokio::test]
    async fn a_panic_of_a_holder_rings() {
        let alarm = Alarm::default();
        let quiet = alarm.clone();
        let held = alarm.clone();
        let set = LocalSet::new();
        set.spawn_local(async move { drop(quiet) });
        set.spawn_local(async move {
            let _held = held;
            panic!("on purpose");
        });
        set.run_until(alarm.wait_for_panic()).await;
    }
}
