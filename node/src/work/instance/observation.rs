//! The events of an instance, for the node.

/// A life cycle event of an instance, reported to its node. [`Observation::Running`] comes at most once, and not for an
/// instance that was healthy when its node restarted. One of the others comes last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observation {
    /// A program of its action was executed and, if it has a monitor, a check has succeeded.
    Running,
    /// Its action has succeeded, and its policy wants no restart. Nothing of it is left.
    Idle,
    /// It ended by itself, or could not start. Nothing of it is left.
    Crashed {
        /// `None` if it has no monitor and its action succeeded.
        reason: Option<String>,
    },
    /// The cell has restarted it in place, after this many crashes in a row. The events of that run follow.
    Restarted { count: u32, reason: Option<String> },
    /// It ended because the node stopped it. Nothing of it is left.
    Stopped,
    /// It did not start, because the node lacks the key of a secret.
    NoKey { reason: String },
    /// The cell starts nothing at present, so nothing has happened.
    Refused {
        /// For the operator.
        reason: String,
    },
}
