//! The client of a Capstan cluster: the public wire types, and a typed HTTP client.
//!
//! * [`cluster`]: the JSON under `/cluster/v1`.
//! * [`spin_cycle`]: the JSON under `/api/v1`, byte for byte that of Spin Cycle 2.1.1.
//! * [`receptor`]: the JSON under `/v1`, byte for byte that of Diego's Receptor.
//! * [`doctor`]: finds the problems of a cluster in the status of its nodes.
//! * [`input`]: reads texts that people type, such as `2h` or `state:FAIL`.
//! * [`words`]: moments, durations, sizes and values for people.
//! * [`Client`]: calls the nodes of a cluster until one answers. The error of a failed call says whether the
//!   call may have taken effect ([`CallError`]).
//!
//! The server, the command line, the benchmarks and the simulator share these types. Those of LRPs, tasks and
//! actions are in `capstan-types`, the only crate of the project that this one depends on.

#![warn(missing_docs)]

pub mod cluster;
pub mod doctor;
mod http;
pub mod input;
pub mod receptor;
pub mod spin_cycle;
pub mod words;

#[cfg(feature = "fuzzing")]
pub use http::fuzzing;
pub use http::{
    AddressError, AuditQuery, BackupStream, Ca, CallError, Client, ClientOptions, Connection, Consistency,
    EndpointQuery, EventQuery, EventStream, ExportStream, InvalidToken, JobOutputQuery, JobOutputStream,
    LogQuery, LogStream, Notice, Precondition, ReadOptions, Ready, RequestPage, Stream, Tried, Variable,
    VariableQuery, Written, is_on_this_machine,
};

/// The header with the log index of the state that an answer shows. In a call, the index that the node must
/// have applied before it answers.
pub const INDEX_HEADER: &str = "X-Capstan-Index";

/// The header with the value of `after` for the next page of a list; absent on the last page.
pub const NEXT_HEADER: &str = "X-Capstan-Next";

/// The header that makes a write safe to repeat: a call with the same key and body gets the first answer
/// again.
pub const IDEMPOTENCY_HEADER: &str = "Idempotency-Key";
