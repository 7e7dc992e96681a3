//! Two projects that push at the same time, beside the clients that push and revert the other files.

use std::time::Duration;

use capstan_model::sometimes;
use http::{HeaderName, Method, StatusCode, header};
use rand::{SeedableRng, rngs::SmallRng};
use serde_json::json;

use super::{PATH, SpecClients};
use crate::calls::{Answer, Bearer, Call};

const ROUNDS: u64 = 3;

impl SpecClients {
    /// In each of a few rounds, lets two projects push at the same time, both on the condition of the same version.
    pub(crate) async fn push_for_projects(self, pause: Duration) {
        for round in (0..ROUNDS).take_while(|_| !self.is_closed.get()) {
            tokio::time::sleep(pause).await;
            // Wait until the cluster has specs: its first push must be one with the files of the other workloads.
            let Some(current) = self.calls.oracle().committed_state().specs.current_id() else { continue };
            if self.is_closed.get() {
                continue;
            }
            let etag = format!("\"{current}\"");
            let both =
                [self.push_for("wiki", &etag, 2 * round), self.push_for("wiki-test", &etag, 2 * round + 1)];
            let stored = futures::future::join_all(both).await;
            sometimes!("two projects push from the same version", stored == [true, true]);
        }
    }

    /// Creates the project if it is missing, and pushes one spec for it on the condition of `etag`. `mark` makes the
    /// name of the file unique. Returns whether the push is known to be stored.
    async fn push_for(&self, project: &str, etag: &str, mark: u64) -> bool {
        let rng = &mut SmallRng::seed_from_u64(self.specs_seed ^ mark);
        if self.calls.oracle().committed_state().auth.policy().projects.get(project).is_none() {
            let create = Call::new(Method::POST, "/cluster/v1/projects")
                .with_body(json!({ "name": project }).to_string());
            self.calls.write(rng, &create, &Bearer::Everybody).await;
        }

        // The schedule fires only on 29 February.
        let text = "{schedule: '0 0 29 2 *', steps: {a: {sleep: 1s}}}";
        let push = Call::new(Method::PUT, PATH)
            .with_body(json!({ "files": [{ "path": format!("leap{mark}.yaml"), "text": text }] }).to_string())
            .with(header::IF_MATCH, etag)
            .with(HeaderName::from_static("x-capstan-project"), project);
        let answer = self.calls.write(rng, &push, &Bearer::Everybody).await;
        matches!(answer, Answer::Response(response) if response.status() == StatusCode::OK)
    }
}
