use capstan_model::{
    auth::{Denial, DeniedBecause, NotAuthenticated, Operation},
    ids::{CommandId, Incarnation, NodeId, VariableName},
    machine::rejection::Rejection,
    processes::lrp::guid::Guid,
    requests::build::graph::{self, BuildError},
};
use capstan_raft_store::handle::{ProposeError, ReadError};
use http::header::{LOCATION, RETRY_AFTER};

use super::*;
use crate::http::{
    browsers,
    error::{CreateError, closed::ClosedReason},
};

fn error_response(error: &ApiError, api_family: ApiFamily) -> Response {
    super::error_response(error, api_family, &MachineNames::default())
}

fn name() -> VariableName {
    "a".parse().unwrap()
}

fn unknown_outcome() -> ProposeError {
    let incarnation = Incarnation { node: NodeId(1), boot: 2, nonce: 3 };
    ProposeError::OutcomeUnknown { id: CommandId { incarnation, seq: 4 }, waited: Duration::from_secs(4) }
}

#[test]
fn each_outcome_has_its_status() {
    let waited = Duration::from_secs(4);
    let not_created = |error| BuildError::NotCreated {
        path: graph::NodePath::default(),
        job_type: "host/stop".into(),
        name: "stop".into(),
        error,
    };
    let refused = graph::CreateError::Failed("no such host".to_owned());
    let passing = graph::CreateError::Unavailable("the lease of this node is over".to_owned());
    let guid: Guid = "web".parse().unwrap();
    let changed = Rejection::LrpVersionChanged { guid: guid.clone(), current: 8, by: "ann".to_owned() };
    let cases: [(ApiError, u16, bool); 21] = [
        (InputError::UnknownRoute.into(), 404, false),
        (InputError::BodyTooLarge { bytes_max: 1 }.into(), 413, false),
        (InputError::TooManyCalls { calls_max: 1 }.into(), 429, true),
        (InputError::from(ClosedReason::Stopping).into(), 503, true),
        (InputError::from(not_created(refused)).into(), 400, false),
        (InputError::from(not_created(passing)).into(), 503, true),
        (Rejection::RevisionMismatch { name: name(), current: None }.into(), 412, false),
        (Rejection::TooMany { what: "variables".to_owned(), count_max: 1 }.into(), 409, false),
        (Rejection::KeysTooFast.into(), 429, true),
        (Rejection::IdempotencyKeyReused.into(), 422, false),
        (changed.into(), 412, false),
        (Rejection::NoSuchLrpVersion { guid: guid.clone(), version: 3 }.into(), 404, false),
        (Rejection::NoEarlierLrpVersion { guid: guid.clone() }.into(), 409, false),
        (Rejection::NothingToPromote { guid }.into(), 409, false),
        (ProposeError::NoLeader { waited }.into(), 503, true),
        (ProposeError::QueueFull.into(), 429, true),
        (ProposeError::DiskNearlyFull.into(), 507, true),
        (unknown_outcome().into(), 504, false),
        (ReadError::NoLeader { waited }.into(), 503, true),
        (ReadError::NotReached { index: 2, applied: 1 }.into(), 503, true),
        (Rejection::Bug { message: "secret".to_owned() }.into(), 500, false),
    ];
    for (error, status, retry_after) in cases {
        let shown = error.to_string();
        for api_family in [ApiFamily::Cluster, ApiFamily::SpinCycle, ApiFamily::Receptor] {
            let response = error_response(&error, api_family);
            assert_eq!(response.status().as_u16(), status, "{shown}");
            assert_eq!(response.headers().contains_key(RETRY_AFTER), retry_after, "{shown}");
        }
    }
}

#[test]
fn a_closed_node_gives_the_reason_and_retry_after() {
    let cases = [
        (ClosedReason::Starting, "1", "just started"),
        (ClosedReason::Stopping, "35", "is stopping"),
        (ClosedReason::Drained("s2".to_owned()), "60", "capstan node undrain s2"),
        (ClosedReason::Held, "60", "capstan cluster release"),
    ];
    for (closed, retry_after, expected) in cases {
        let response = error_response(&ApiError::from(InputError::from(closed)), ApiFamily::SpinCycle);
        assert_eq!(response.headers()[RETRY_AFTER], retry_after);
        let body = String::from_utf8(response.into_body().into_whole().into()).unwrap();
        assert!(body.contains(expected), "{body}");
    }
}

#[test]
fn a_browser_is_refused_with_403_everywhere() {
    let refusal = browsers::BrowserRefusal::UnknownHost { host: "a.example".to_owned() };
    for api_family in [ApiFamily::Cluster, ApiFamily::SpinCycle, ApiFamily::Receptor] {
        // A browser would respond to a 401 with a password prompt.
        assert_eq!(
            error_response(&ApiError::from(InputError::from(refusal.clone())), api_family).status(),
            403
        );
    }
}

#[test]
fn a_creation_of_unknown_outcome_has_a_location() {
    let location = "/api/v1/requests/x".to_owned();
    let error: ApiError = CreateError { source: unknown_outcome(), location }.into();
    assert_eq!(error_response(&error, ApiFamily::SpinCycle).headers()[LOCATION], "/api/v1/requests/x");
    let plain: ApiError = unknown_outcome().into();
    assert!(!error_response(&plain, ApiFamily::Cluster).headers().contains_key(LOCATION));
}

#[test]
fn details_of_a_bug_stay_in_our_log() {
    let error: ApiError = Rejection::Bug { message: "secret".to_owned() }.into();
    let body = error_response(&error, ApiFamily::Cluster).into_body().into_whole();
    assert!(!String::from_utf8_lossy(&body).contains("secret"));
}

#[test]
fn each_surface_has_its_own_shapes() {
    let error: ApiError = Rejection::IdempotencyKeyReused.into();
    let message = "the idempotency key was used before with another body";
    let cluster = format!("{{\"code\":\"idempotency_key_reused\",\"message\":\"{message}\"}}\n");
    assert_eq!(error_response(&error, ApiFamily::Cluster).into_body().into_whole(), cluster);
    let handler = format!("{{\"message\":\"{message}\",\"requestId\":\"\",\"httpStatus\":422}}\n");
    assert_eq!(error_response(&error, ApiFamily::SpinCycle).into_body().into_whole(), handler);
    let error: ApiError = InputError::UnknownRoute.into();
    let framework = "{\"message\":\"Not Found\"}\n";
    assert_eq!(error_response(&error, ApiFamily::SpinCycle).into_body().into_whole(), framework);
}

#[test]
fn a_401_shows_whether_only_a_role_is_missing() {
    for api_family in [ApiFamily::SpinCycle, ApiFamily::Receptor] {
        let denied =
            Denial { caller: "ann".into(), operation: Operation::Start, because: DeniedBecause::Strict };
        for (error, expected) in
            [(InputError::Denied(denied), Some("denied")), (NotAuthenticated::NoSuchToken.into(), None)]
        {
            let response = error_response(&error.into(), api_family);
            let code = response.headers().get(headers::CODE).map(|code| code.to_str().unwrap());
            assert_eq!((response.status().as_u16(), code), (401, expected));
        }
    }
}
