//! The states of requests, job chains and jobs.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The state of a request, a job chain or a job: a number in JSON, an upper-case name in filters and output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub enum State {
    /// Only job types return it. It counts as a failure.
    Unknown,
    /// Nothing has run yet.
    Pending,
    /// Running, or waiting between tries.
    Running,
    /// All jobs are complete.
    Complete,
    /// Ended with incomplete jobs.
    Fail,
    /// Not used. Filters accept its name.
    Reserved,
    /// A user stopped it, and nothing failed.
    Stopped,
    /// Its node handed it back, and it waits for another node. Jobs do not have this state.
    Suspended,
}

/// An unknown number or name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not a valid state name")]
pub struct UnknownState(pub String);

impl State {
    /// All states, ordered by number.
    pub const ALL: [Self; 8] = [
        Self::Unknown,
        Self::Pending,
        Self::Running,
        Self::Complete,
        Self::Fail,
        Self::Reserved,
        Self::Stopped,
        Self::Suspended,
    ];

    /// The upper-case name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "UNKNOWN",
            Self::Pending => "PENDING",
            Self::Running => "RUNNING",
            Self::Complete => "COMPLETE",
            Self::Fail => "FAIL",
            Self::Reserved => "RESERVED",
            Self::Stopped => "STOPPED",
            Self::Suspended => "SUSPENDED",
        }
    }

    /// Whether a request in this state has ended.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Complete | Self::Fail | Self::Stopped)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(feature = "schemas")]
impl schemars::JsonSchema for State {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "State".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let names: Vec<String> =
            Self::ALL.iter().map(|state| format!("{} {state}", u8::from(*state))).collect();
        schemars::json_schema!({
            "type": "integer",
            "enum": Self::ALL.map(u8::from),
            "description": names.join(", "),
        })
    }
}

impl From<State> for u8 {
    fn from(state: State) -> Self {
        state as Self
    }
}

impl TryFrom<u8> for State {
    type Error = UnknownState;

    fn try_from(number: u8) -> Result<Self, UnknownState> {
        Self::ALL.get(usize::from(number)).copied().ok_or_else(|| UnknownState(number.to_string()))
    }
}

impl FromStr for State {
    type Err = UnknownState;

    /// Reads the upper-case name. Any other spelling is an error, as in Spin Cycle.
    fn from_str(name: &str) -> Result<Self, UnknownState> {
        Self::ALL.into_iter().find(|s| s.name() == name).ok_or_else(|| UnknownState(name.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_names_go_both_ways() {
        for (number, state) in (0_u8..).zip(State::ALL) {
            assert_eq!(State::try_from(number), Ok(state));
            assert_eq!(u8::from(state), number);
            assert_eq!(state.name().parse(), Ok(state));
        }
        assert_eq!(State::try_from(8), Err(UnknownState("8".to_owned())));
        assert_eq!("running".parse::<State>(), Err(UnknownState("running".to_owned())));
    }
}
