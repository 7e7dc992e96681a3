//! Audit records of denied calls. Their rate is limited, so that nobody can flush the audit log or load Raft.

use std::{sync::Mutex, time::Duration};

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
        request::{Head, Surface},
    },
};

/// The records of a server in a burst. Then it adds one in each [`INTERVAL`].
const DENIALS_MAX: u32 = 30;
const INTERVAL: Duration = Duration::from_secs(60);

/// A token bucket, as the time at which it is full again (the generic cell rate algorithm).
#[derive(Default)]
pub(crate) struct DenialRate(Mutex<Option<Instant>>);

impl DenialRate {
    fn admits(&self, now: Instant) -> bool {
        let mut full_at = self.0.lock().expect("no holder panics");
        let next = full_at.map_or(now, |at| at.max(now)) + INTERVAL;
        let is_admitted = next <= now + INTERVAL * DENIALS_MAX;
        if is_admitted {
            *full_at = Some(next);
        }
        is_admitted
    }
}

/// The record, if the error denies a write to a token with scoped or narrowed roles.
pub(crate) fn of_write(state: &State, head: &Head<'_>, error: &ApiError) -> Option<RecordDenial> {
    let (ApiError::Input(InputError::Denied(denied) | InputError::DeniedByAcl { denied, .. })
    | ApiError::Refused(Rejection::Denied(denied))) = error
    else {
        return None;
    };
    let sent = credentials::read(head.headers, Surface::of(head.path) == Surface::Receptor);
    let Ok(Credentials::Token { id, hash }) = sent else { return None };
    let caller = state.auth.token(id).filter(|token| token.hash.is(&hash))?.caller();
    let is_scoped =
        state.auth.policy().has_scoped_role(&caller) || headers::project(head.headers).ok()?.is_some();
    (is_scoped && !head.method.is_safe()).then(|| RecordDenial {
        caller: caller.name,
        token: Some(id),
        operation: denied.operation,
        what: format!("was denied {} {}: {}", head.method, head.path, denied.because),
    })
}

/// The denial stands even if its record fails.
pub(crate) async fn record(api: &Context, denial: RecordDenial) {
    let rate = if denial.token.is_some() { &api.denied_writes } else { &api.denied_sign_ins };
    if rate.admits(Instant::now()) {
        let command = Command::Auth(AuthCommand::RecordDenial(Box::new(denial.shortened())));
        let options = ProposeOptions { author: None, ..ProposeOptions::client() };
        let _ = api.parts.cluster.propose(command, options).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_one_denial_is_recorded_in_each_interval() {
        let (rate, start) = (DenialRate::default(), Instant::now());
        let admitted =
            |after: u32| (0..100).map(|_| u32::from(rate.admits(start + INTERVAL * after))).sum::<u32>();
        assert_eq!([0, 0, 2, 1_000].map(admitted), [DENIALS_MAX, 0, 2, DENIALS_MAX]);
    }
}
