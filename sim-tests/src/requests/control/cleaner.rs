//! At the end of a run, resumes paused requests and approves waiting jobs, which would otherwise wait for
//! ever.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};

use crate::world::World;

/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The cleaner waits this long for a response.
const PATIENCE: Duration = Duration::from_secs(3);

/// Resumes every paused request and approves every job that awaits an approval, for as long as the world exists.
pub(crate) async fn clean(world: World) {
    loop {
        let state = world.machines.oracle.committed_state();
        for live in state.requests.iter() {
            let request = format!("/cluster/v1/requests/{}", live.root());
            if live.control.paused.is_some() {
                call(&world, Method::PUT, format!("{request}/resume")).await;
            }
            for awaited in live.awaiting() {
                call(&world, Method::POST, format!("{request}/jobs/{}/approve", awaited.spec.id)).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Calls one node after another until one responds.
async fn call(world: &World, method: Method, path: String) {
    for through in world.serving() {
        let call = Request::builder().method(&method).uri(&path).body(Bytes::new());
        let call = call.expect("its parts are legal");
        let response = world.machines.net.http(through, call, PATIENCE).await;
        if response.is_ok_and(|response| !response.status().is_server_error()) {
            return;
        }
    }
}
