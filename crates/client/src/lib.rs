//! A typed HTTP client of a Capstan cluster.
//!
//! [`Client`] tries the nodes of a cluster until one responds. The error of a failed API call says whether
//! the call may have taken effect ([`CallError`]). The wire types come from `capstan-types`, the only crate
//! of the project that this one depends on.

#![warn(missing_docs)]

mod http;
pub mod last_lines;

pub use capstan_types::{
    Container, Extended, Extras, File, IDEMPOTENCY_HEADER, INDEX_HEADER, Image, Mount, NEXT_HEADER, Network,
    OneOff, PathOptions, Selector, TIME_ZONE_PATHS, Ulimit, VolumeComparison, attention, cluster, doctor,
    input, legacy, receptor, short, spin_cycle, words,
};
#[cfg(feature = "fuzzing")]
pub use http::fuzzing;
pub use http::{
    AddressError, ArtifactStream, AuditQuery, BackupStream, Ca, CallError, Client, ClientOptions, Connection,
    Consistency, EndpointQuery, EventQuery, EventStream, ExportStream, InvalidToken, JobOutputQuery,
    JobOutputStream, LogQuery, LogStream, LrpOutputQuery, LrpOutputStream, MachineQuery, Notice, Poller,
    Precondition, PushError, ReadOptions, Ready, RequestPage, StopOutcome, StopSubject, StopWait, Stream,
    Transport, TransportBody, TransportError, Tried, Variable, VariableQuery, Written, is_on_this_machine,
    presented_certificate,
};
