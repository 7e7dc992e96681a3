//! Audit records of denied calls. Their rate is limited, so that nobody can flush the audit log or load Raft.

use capstan_model::{
    auth::{AuthCommand, RecordDenial},
    machine::{command::Command, rejection::Rejection, state::State},
};
use capstan_raft_store::handle::ProposeOptions;
use tokio::time::Instant;

use super::credentials::{self, Credentials};
use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        headers,
        request::{ApiFamily, RequestHead},
    },
};

/// Builds an audit record if `error` denies a write to a valid token that has scoped roles, or is narrowed to a
/// project. Returns `None` for all other errors.
pub(crate) fn record_for_denied_write(
    state: &State,
    head: &RequestHead<'_>,
    error: &ApiError,
) -> Option<RecordDenial> {
    let (ApiError::Input(InputError::Denied(denied) | InputError::DeniedByAcl { denied, .. })
    | ApiError::Refused(Rejection::Denied(denied))) = error
    else {
        return None;
    };

    let accepts_cookie = ApiFamily::of(head.path) == ApiFamily::Receptor;
    let sent = credentials::read(head.headers, accepts_cookie);
    let Ok(Credentials::Token { id, hash }) = sent else { return None };
    let caller = state.auth.token(id).filter(|token| token.hash.is(&hash))?.caller();
    let is_scoped =
        state.auth.policy().has_scoped_role(&caller) || headers::project(head.headers).ok()?.is_some();
    if !is_scoped || head.method.is_safe() {
        return None;
    }
    Some(RecordDenial {
        caller: caller.name,
        token: Some(id),
        operation: denied.operation,
        what: format!("was denied {} {}: {}", head.method, head.path, denied.because),
    })
}

/// Writes a denial to the audit log, within the rate limit. The denial stands even if that fails.
pub(crate) async fn record(api: &Context, denial: RecordDenial) {
    // Callers without a token have a bucket of their own, so that they cannot use up the limit for the others.
    let bucket = if denial.token.is_some() { "write" } else { "sign-in" };
    if api.rates.denials.try_acquire(bucket, Instant::now()) {
        let command = Command::Auth(AuthCommand::RecordDenial(Box::new(denial.shortened())));
        let options = ProposeOptions { author: None, ..ProposeOptions::client() };
        let _ = api.parts.cluster.propose(command, options).await;
    }
}
