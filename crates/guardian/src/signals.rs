//! The signals between a node, its guardian and the keepers.

use nix::{
    sys::signal::{SigSet, Signal, kill},
    unistd::Pid,
};

/// The signals that a guardian blocks. A terminal or an operator sends them to the whole process group, or to
/// all programs with this name, but only the node reacts: it closes the socket to its guardian. SIGUSR1
/// restarts a node. A service reads some of them.
pub(crate) fn blocked() -> SigSet {
    let of_node = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGUSR1];
    of_node.into_iter().collect()
}

/// The signal for the end of a child.
pub(crate) fn child_ended() -> SigSet {
    SigSet::from(Signal::SIGCHLD)
}

/// The signals that a guardian reads if it is a service. All but that of [`child_ended`] end it.
pub(crate) fn of_service() -> SigSet {
    child_ended() | Signal::SIGTERM | Signal::SIGINT
}

/// The signals that a keeper waits for. Its guardian blocks them, and the keeper inherits that. So no signal
/// is lost before the keeper reads them.
pub(crate) fn of_keeper() -> SigSet {
    KeeperOrder::ALL.map(KeeperOrder::signal).into_iter().collect::<SigSet>() | child_ended()
}

/// A signal from the guardian (the process supervisor) to a keeper (a shim), which may run an earlier binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeeperOrder {
    /// Send SIGTERM to the program's process group.
    Stop,
    /// Send SIGKILL to the program's process group.
    Kill,
    /// Kill everything below the keeper.
    EndAll,
}

impl KeeperOrder {
    const ALL: [Self; 3] = [Self::Stop, Self::Kill, Self::EndAll];

    /// The signal for an order. Operators and jobs do not send these: `pkill -f capstan` or `kill $PPID` must
    /// not stop a program. A guardian replaces its own program but not those of its keepers, so the signals
    /// never change.
    pub(crate) fn signal(self) -> Signal {
        match self {
            Self::Stop => Signal::SIGVTALRM,
            Self::Kill => Signal::SIGPROF,
            Self::EndAll => Signal::SIGPWR,
        }
    }

    /// Sends the order to a keeper that was not reaped yet.
    pub(crate) fn send(self, keeper: Pid) {
        // A keeper that has ended has nothing below it.
        let _ = kill(keeper, self.signal());
        if self == Self::EndAll {
            // The program may have sent SIGSTOP to its keeper.
            let _ = kill(keeper, Signal::SIGCONT);
        }
    }
}
