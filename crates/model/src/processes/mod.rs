//! The work of cells: long-running processes, tasks, and their volumes.

pub mod compose;
pub mod lrp;
pub mod task;
pub mod volumes;
