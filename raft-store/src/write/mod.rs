//! The path of a write: [`outbox`] → [`dispatcher`] → the leader's [`sequencer`] → openraft → the log →
//! [`machine`] → [`publish`], which replies from the local apply.

pub mod changed_requests;
pub(crate) mod commit_delay;
pub(crate) mod dispatcher;
pub(crate) mod gather;
pub(crate) mod machine;
pub(crate) mod outbox;
pub(crate) mod publish;
pub(crate) mod sequencer;
pub(crate) mod stamp;
