//! The places of the product where a fault can strike a node.

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

/// A place marked by `failpoint!`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Failpoint(&'static str);

/// All places, by kind. Each name describes a step that has not happened yet, or has just happened.
const NAMES: &[&str] = &[
    "vote: not written",
    "vote: not durable",
    "vote: not answered",
    "append: not written",
    "append: not durable",
    "append: not reported",
    "append: reported",
    "truncation: not durable",
    "purge: not written",
    "purge: done",
    "apply: not written",
    "apply: not published",
    "apply: changed requests not published",
    "apply: not answered",
    "publish: not announced",
    "snapshot: not named",
    "snapshot: name not durable",
    "snapshot: not removed",
    "snapshot: being sent",
    "snapshot: being received",
    "install: not adopted",
    "install: not switched to",
    "install: not live",
    "sequencer: entry stamped",
    "dispatcher: batch not sent",
    "election: won, nothing committed",
    "takeover: committed",
    "admission: committed",
    "try: claimed, not started",
    "try: started",
    "try: ended, not reported",
    "try: reported, not forgotten",
    "retry: committed",
    "actor: a sequence looks",
    "actor: a request looks",
    "actor: the owner looks",
    "actor: liveness looks",
    "instance: given, not started",
    "instance: ended, not reported",
    "auction: over, not proposed",
    "convergence: due, not proposed",
    "restart: away, not left",
];

/// The places that only runs with pipelines reach. Random schedules leave them out.
pub(crate) const OF_PIPELINES: &[&str] = &[
    "child: built, not started",
    "trigger: built, not fired",
    "adoption: not reported",
    "adoption: committed",
];

/// The same for runs with workers.
pub(super) const OF_WORKERS: &[&str] = &["gateway: report committed"];

/// Much depends on the steps after these places, and random kills hardly ever hit them.
const CRITICAL: &[&str] = &[
    "try: claimed, not started",
    "try: ended, not reported",
    "snapshot: being sent",
    "snapshot: being received",
    "purge: done",
    "apply: changed requests not published",
    "takeover: committed",
    "election: won, nothing committed",
    "instance: given, not started",
    "instance: ended, not reported",
    "auction: over, not proposed",
    "convergence: due, not proposed",
];

/// A panic at these places must stop the whole node. Elsewhere the simulator lacks the part that would notice
/// it.
const PANICKING: &[&str] = &[
    "apply: not written",
    "sequencer: entry stamped",
    "actor: a sequence looks",
    "actor: a request looks",
    "actor: the owner looks",
    "actor: liveness looks",
    "try: claimed, not started",
    "try: ended, not reported",
    "retry: committed",
    "takeover: committed",
    "instance: given, not started",
    "auction: over, not proposed",
    "convergence: due, not proposed",
];

impl Failpoint {
    pub(super) fn all() -> impl ExactSizeIterator<Item = Self> {
        NAMES.iter().copied().map(Self)
    }

    /// The places that faults choose most often.
    pub(super) fn critical() -> impl ExactSizeIterator<Item = Self> {
        CRITICAL.iter().copied().map(Self)
    }

    /// The places where a panic must stop the node.
    pub(super) fn panicking() -> impl ExactSizeIterator<Item = Self> {
        PANICKING.iter().copied().map(Self)
    }

    /// The place with this name. Panics if there is none.
    pub(super) fn named(name: &str) -> Self {
        Self::try_from(name.to_owned()).expect("it is in the list of all")
    }

    /// Its name in the product and in the coverage.
    pub(crate) fn name(self) -> &'static str {
        self.0
    }
}

impl TryFrom<String> for Failpoint {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let known = NAMES.iter().chain(OF_PIPELINES).chain(OF_WORKERS).copied().find(|known| *known == name);
        known.map(Self).ok_or_else(|| format!("there is no failpoint {name:?}"))
    }
}

impl<'de> Deserialize<'de> for Failpoint {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::try_from(String::deserialize(from)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_aimed_at_is_in_the_list_of_all() {
        for place in Failpoint::critical().chain(Failpoint::panicking()) {
            assert_eq!(Failpoint::try_from(place.name().to_owned()), Ok(place));
        }
        assert!(Failpoint::try_from("nowhere".to_owned()).is_err());
    }
}
