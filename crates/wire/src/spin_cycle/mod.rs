//! The wire types under `/api/v1`, with the shapes of Spin Cycle 2.1.1: the order and case of fields, and
//! whether they are omitted or null.
//!
//! `crates/client/tests/spin_cycle/` has recorded responses of a real server. Capstan differs from them only in
//! values.

mod chain;
mod error;
mod filter;
mod job_log;
mod request;
mod request_list;
mod running;
mod state;
mod time;

pub use chain::{Job, JobChain};
pub use error::{FrameworkError, HandlerError};
pub use filter::RequestFilter;
pub use job_log::{JobLogEntry, TryCause};
pub use request::{ArgKind, CreateRequest, Request, RequestArg};
pub use request_list::RequestListEntry;
pub use running::{JobStatus, RunningStatus};
pub use state::{State, UnknownState};
pub use time::UtcTime;
