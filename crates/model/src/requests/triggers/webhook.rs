//! The calls of a webhook: the part of their bodies that its expressions read, and the record of the last ones.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Trigger, TriggerSpec};
use crate::{
    ids::RequestId,
    requests::{
        json::{self, JsonText},
        steps::{Expression, Scope},
    },
    time::Timestamp,
};

/// The most calls that a webhook remembers.
const DELIVERIES_MAX: usize = 10;

/// A call of a webhook, and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// In log time.
    pub at: Timestamp,
    /// That of the response.
    pub status: u16,
    pub request: Option<RequestId>,
    /// Why it started no request.
    pub reason: Arc<str>,
}

impl Delivery {
    pub(super) fn started(at: Timestamp, request: RequestId) -> Self {
        Self { at, status: 201, request: Some(request), reason: Arc::default() }
    }

    /// Whether its caller did not know the secret.
    pub fn is_unproved(&self) -> bool {
        self.status == 401
    }
}

impl Trigger {
    /// Anybody can call without a proof, so only the newest such call stays.
    pub(super) fn note(&mut self, delivery: Delivery) {
        self.deliveries.retain(|earlier| !(earlier.is_unproved() && delivery.is_unproved()));
        self.deliveries.insert(0, delivery);
        self.deliveries.truncate(DELIVERIES_MAX);
    }
}

impl TriggerSpec {
    /// The scope for a call. It has only the fields that expressions name, because a push may list thousands of files.
    pub fn scope_of_call(&self, body: JsonText) -> Scope {
        let expressions = self.args.expressions().into_iter().chain(&self.condition);
        let paths = expressions.flat_map(Expression::references);
        let names: Option<Vec<&str>> = paths.map(|path| path.get(1).copied()).collect();
        let fields =
            names.filter(|_| body.as_str().starts_with('{')).map(|names| json::picked(&body, &names));
        Scope { others: [("body".into(), fields.unwrap_or(body))].into(), ..Scope::default() }
    }
}
