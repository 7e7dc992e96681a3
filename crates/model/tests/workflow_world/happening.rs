//! Random events that requests and nodes go through.

use capstan_model::requests::command::TryEnd;
use proptest::{prelude::*, sample::Index};

/// A random step. `pick` chooses among the requests, tries or waits of that moment.
#[derive(Debug, Clone)]
pub(crate) enum Happening {
    Report {
        pick: Index,
        end: TryEnd,
    },
    Wake {
        pick: Index,
    },
    Stop {
        pick: Index,
    },
    Rejoin {
        node: u64,
        able: bool,
    },
    /// A node is declared lost.
    Lose {
        node: u64,
    },
    /// A node is drained or undrained.
    Drain {
        node: u64,
        draining: bool,
    },
    /// A node shuts down.
    Leave {
        node: u64,
    },
    Pause {
        pick: Index,
    },
    Resume {
        pick: Index,
    },
    /// A caller decides on an approval.
    Decide {
        pick: Index,
        approved: bool,
    },
    /// The leader proposes a timeout.
    Expire {
        pick: Index,
    },
    /// An earlier report or wake comes again.
    Replay {
        pick: Index,
    },
    TimePasses {
        secs: u64,
    },
}

fn any_end() -> impl Strategy<Value = TryEnd> {
    prop_oneof![
        8 => Just(TryEnd::Complete),
        3 => Just(TryEnd::Failed),
        1 => Just(TryEnd::Unknown),
        1 => Just(TryEnd::Stopped),
        1 => Just(TryEnd::KilledStopping),
        1 => Just(TryEnd::StoppedItself),
        1 => Just(TryEnd::CutOff),
    ]
}

pub(crate) fn any_happening() -> impl Strategy<Value = Happening> {
    prop_oneof![
        12 => (any::<Index>(), any_end()).prop_map(|(pick, end)| Happening::Report { pick, end }),
        4 => any::<Index>().prop_map(|pick| Happening::Wake { pick }),
        1 => any::<Index>().prop_map(|pick| Happening::Stop { pick }),
        2 => (2..4_u64, prop::bool::weighted(0.8)).prop_map(|(node, able)| Happening::Rejoin { node, able }),
        1 => (2..4_u64).prop_map(|node| Happening::Lose { node }),
        2 => (2..4_u64, any::<bool>()).prop_map(|(node, draining)| Happening::Drain { node, draining }),
        1 => (2..4_u64).prop_map(|node| Happening::Leave { node }),
        1 => any::<Index>().prop_map(|pick| Happening::Pause { pick }),
        1 => any::<Index>().prop_map(|pick| Happening::Resume { pick }),
        2 => (any::<Index>(), prop::bool::weighted(0.8))
            .prop_map(|(pick, approved)| Happening::Decide { pick, approved }),
        3 => any::<Index>().prop_map(|pick| Happening::Expire { pick }),
        4 => any::<Index>().prop_map(|pick| Happening::Replay { pick }),
        3 => (1..8_u64).prop_map(|secs| Happening::TimePasses { secs }),
    ]
}

/// The same, but no job claims without reason that it was stopped: the log cannot show that this is false.
pub(crate) fn any_true_happening() -> impl Strategy<Value = Happening> {
    any_happening().prop_map(|happening| match happening {
        Happening::Report { pick, end: TryEnd::Stopped | TryEnd::KilledStopping } => {
            Happening::Report { pick, end: TryEnd::Failed }
        }
        other => other,
    })
}
