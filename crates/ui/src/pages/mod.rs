//! The screens. Each module has one, with the data that it shows.

pub mod access;
mod amounts;
mod approval;
pub mod cluster;
pub mod events;
pub mod graph;
pub mod node;
pub mod now;
pub mod problem;
pub mod process;
pub mod processes;
pub mod request;
pub mod requests;
pub mod specs;
pub mod text;
mod updates;
pub mod variables;
