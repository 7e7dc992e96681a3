//! What one node asks of another, beside Raft. Each module has both sides of an RPC, and [`dispatch`] finds the handler.

pub mod captures;
pub mod dispatch;
pub mod exec;
pub mod image_tags;
pub mod instance_output;
pub mod instance_usage;
pub mod job_logs;
mod job_output;
mod live_status;
pub(crate) mod log_pruning;
pub mod machine;
pub mod node_status;
pub(crate) mod spans;
pub mod trends;
pub mod tries;
