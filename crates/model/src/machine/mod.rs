//! The state machine itself: its input, its output, their bytes, and the one function between them.
//!
//! 1. A proposer generates the ids it needs and seals a [`command::Command`] under its [id](crate::ids::CommandId). The
//!    bytes made there are the bytes in the log ([`command::EncodedCommand`]). The leader gathers a batch into a
//!    [`command::Entry`] and stamps it with [`log_time`].
//! 2. [`apply::apply`] takes the committed entry. A command that was executed before gets its old reply, from
//!    [`session`] or [`idempotency`]. Otherwise the command's handler reads State and decides: a
//!    [`rejection::Rejection`], or a [`reply`] and [`event`]s.
//! 3. `State::evolve` applies the events. It is the only code that changes State. It passes the old and the
//!    new form of each changed value to the [`rows::RowSink`], which encodes the row and updates the
//!    checksum. The rows of live requests follow once, at the end of the entry.
//! 4. The caller writes the [`rows::RowChange`]s and publishes a clone of State. That costs a few reference
//!    counts, since the maps are persistent. [`state::State::load`] of all rows ever written gives an equal
//!    State.

pub mod apply;
pub mod budget;
pub mod command;
pub mod encoding;
pub mod event;
pub mod idempotency;
pub mod invariant;
pub mod log_time;
pub(crate) mod maps;
pub mod rejection;
pub mod reply;
pub mod rows;
pub mod schema;
pub mod session;
pub mod sha256;
pub mod state;
pub mod versions;
