//! Calls that leave no command in the log: reads, and plans of manifests. A node must deny exactly those that the
//! model in `history/callers.rs` denies.

use http::{Method, StatusCode};
use rand::{RngExt as _, rngs::SmallRng};
use serde_json::json;

use super::{AuthClient, IssuedToken};
use crate::{
    calls::{Answer, Call},
    history::callers::ObjectName,
    probes,
};

const NAME: &str = "a node denies exactly the reads and manifests that the roles of a token do not allow";

impl AuthClient {
    /// Makes a random call with a token, and checks that the node allows it exactly if the model does.
    pub(super) async fn check_permission(&mut self, token: &IssuedToken) {
        let calls = &self.shared.calls;
        let node = calls.any_node(&mut self.rng);
        let (call, allowed_roles, objects) = random_call(&mut self.rng);
        let Some(applied) = self.shared.net.view_of(node).map(|view| view.index()) else { return };
        let Answer::Response(response) = calls.read_through(node, &call, &token.bearer()).await else {
            return;
        };
        let expected = calls.oracle().with_registers(|registers| {
            registers.callers().allows_since(applied, token.id, allowed_roles, &objects)
        });
        let status = response.status();
        let is_allowed = ![StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status);
        // The model has no verdict if the token's rights may have changed since the node's state.
        let Some(should_be_allowed) = expected else { return };
        probes::judged(NAME);
        if is_allowed != should_be_allowed {
            let roles =
                calls.oracle().committed_state().auth.token(token.id).map(|token| token.roles.clone());
            calls
                .oracle()
                .violated(NAME, format!("node {node} responds to {call:?} of {roles:?} with {response:?}"));
        }
    }
}

/// A call, the roles that allow it, and the objects that it names. Without a list of roles, any role does.
fn random_call(rng: &mut SmallRng) -> (Call, &'static [&'static str], Vec<ObjectName<'static>>) {
    const READERS: &[&str] = &["admin", "operator", "reader"];
    const PROJECT_NAMES: [&str; 3] = ["auth", "auth-1", "other"];
    // `own` is the project of the object in the path. A manifest also refers to an object of `other`.
    let own = PROJECT_NAMES[rng.random_range(0..3)];
    let other = PROJECT_NAMES[rng.random_range(0..3)];
    let read = |path: &str| Call::new(Method::GET, format!("/cluster/v1/{path}"));
    // The first arms return a read. The others choose a field for the manifest of a plan.
    let (key, value, object) = match rng.random_range(0..7) {
        0 => return (read(&format!("variables/{own}-a")), READERS, vec![ObjectName::Prefixed(own)]),
        1 => return (read("settings"), READERS, vec![]),
        2 | 3 => return (read(&format!("triggers/{own}-a/nightly")), &[], vec![ObjectName::Prefixed(own)]),
        4 => ("secrets", json!({ "KEY": format!("{other}/key") }), ObjectName::Exact(other)),
        5 => (
            "volumes",
            json!([{ "name": format!("{other}-data"), "path": "/data" }]),
            ObjectName::Prefixed(other),
        ),
        _ => ("routes", json!({ "hosts": [format!("{other}.example.com")] }), ObjectName::Exact(other)),
    };
    let manifest = json!({
        "process_guid": format!("{own}-web"), "domain": "default", "rootfs": "docker:///present",
        "container": {}, "instances": 1, "ports": [80], key: value,
    });
    let plan = Call::new(Method::PUT, format!("/cluster/v1/lrps/{own}-web?plan=true"))
        .with_body(manifest.to_string());
    (plan, &["admin", "operator"], vec![ObjectName::Prefixed(own), object])
}
