//! Runs an instance of a long-running process, or a task, on a cell. Does not use the replicated state.
//!
//! * [`run`]: an instance, from its first process to its last; [`task`]: the same for a task.
//! * [`readiness`]: the moment from which an instance counts as running; [`monitor`]: its health; [`stop`]:
//!   its end; [`observation`]: its events for the node.
//! * [`actions`]: the tree of actions, with a file for each kind.
//! * [`driver`]: the machine, as the steps use it; [`processes`]: this machine, with processes of the guardian.
//! * [`environment`], [`ports`], [`network`]: the variables, ports and network of the processes.
//! * [`secrets`]: their secrets.
//!
//! The guardian may keep an instance while its node restarts. The next incarnation then runs it again from
//! the beginning, and the driver continues the processes instead of starting new ones.

pub mod driver;
pub mod environment;
mod error;
pub mod go_duration;
pub mod monitor;
pub mod network;
pub mod observation;
pub mod pauses;
pub mod ports;
pub mod readiness;
pub mod run;
pub mod secrets;
pub mod stop;
pub mod task;

pub mod actions;
#[cfg(test)]
pub(crate) mod fake;
pub mod processes;
