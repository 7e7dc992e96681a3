//! The ids of traces and spans, as hexadecimal digits.
//!
//! They follow from those of the request, the job and the try. So all nodes derive the same ones, and a span
//! that is sent twice is the same span.

use capstan_guardian::TryKey;
use capstan_model::{
    ids::{JobId, RequestId, TryNo},
    requests::trace::TraceParent,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The variable in which a job finds the span of its try, as W3C Trace Context defines it.
pub(crate) const TRACEPARENT: &str = "TRACEPARENT";

/// The trace of the caller, if it has one.
pub(super) fn of_trace(request: RequestId, parent: Option<TraceParent>) -> String {
    format!("{:032x}", parent.map_or_else(|| xxh3_128(&request.0), |parent| parent.trace))
}

/// The span of the request itself.
pub(super) fn of_request(request: RequestId) -> String {
    format!("{:016x}", xxh3_64(&request.0))
}

pub(super) fn of_try(request: RequestId, job: JobId, try_no: TryNo) -> String {
    let key = [&request.0[..], &job.0, &try_no.0.to_be_bytes()].concat();
    format!("{:016x}", xxh3_64(&key))
}

/// The value of [`TRACEPARENT`] for a try. Its last part says that the trace is recorded.
pub(crate) fn parent_of(key: &TryKey, parent: Option<TraceParent>) -> String {
    format!("00-{}-{}-01", of_trace(key.request, parent), of_try(key.request, key.job, key.try_no))
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::Epoch;

    use super::*;

    #[test]
    fn a_job_gets_the_ids_of_its_try() {
        let request = RequestId([7; 12]);
        let job = JobId(*b"ab12");
        let key = |try_no, epoch| TryKey { request, job, try_no: TryNo(try_no), epoch: Epoch(epoch) };
        let parent = parent_of(&key(1, 1), None);
        let parts: Vec<&str> = parent.split('-').collect();
        assert_eq!(parts, ["00", &*of_trace(request, None), &*of_try(request, job, TryNo(1)), "01"]);
        assert_eq!((parts[1].len(), parts[2].len()), (32, 16));
        assert_ne!(parent, parent_of(&key(2, 1), None), "each try has its own span");
        assert_eq!(parent, parent_of(&key(1, 2), None), "the owner does not matter");
        assert_ne!(parts[2], of_request(request));
    }
}
