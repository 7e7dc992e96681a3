//! The screens. Each module has one, with the data that it shows.

pub mod access;
mod amounts;
mod approval;
pub mod cluster;
pub mod compose;
pub mod crash;
pub mod events;
pub mod graph;
pub mod manifest;
pub mod named;
pub mod node;
pub mod now;
pub mod problem;
pub mod process;
pub mod processes;
pub mod request;
pub mod requests;
pub mod secrets;
pub mod specs;
pub mod tasks;
pub mod text;
pub mod triggers;
mod updates;
mod usage;
pub mod variables;
pub mod volumes;
