//! Calls about the locks of stacks, and the releases that the cluster executes. They need cluster version 7.

use capstan_types::{
    Extended,
    cluster::{
        ComposeRollback, LrpManifest, ManifestReceipt, ReleaseCancellation, ReleaseProgress,
        ReleaseSubmission, StackLock,
    },
};
use http::Method;

use super::{
    CallError, Client,
    call::{HttpRequest, Repeat},
    compose::{linearizable, stack_path},
    segment,
};

/// The `request` of an API call that does not name the request of a job.
const NO_REQUEST: Option<&str> = None;

/// A `ticket` is the caller's random name for its lock. `request` is the request whose job makes the call.
impl Client {
    /// Takes or renews the lock of a stack for 15 seconds. `ticket` is the caller's random name for its lock, and
    /// `request` is the request whose job makes the call. The status is 409 while another command holds the lock.
    pub async fn lock_stack(
        &self,
        stack: &str,
        ticket: &str,
        lock: &StackLock,
        request: Option<&str>,
    ) -> Result<(), CallError> {
        let call = idempotent_request(Method::PUT, lock_path(stack, ticket)?, request).with_json(lock);
        self.call(&call).await.map(drop)
    }

    /// Frees the lock, unless it has passed to a release.
    pub async fn unlock_stack(&self, stack: &str, ticket: &str) -> Result<(), CallError> {
        self.call(&idempotent_request(Method::DELETE, lock_path(stack, ticket)?, NO_REQUEST)).await.map(drop)
    }

    /// Stores a manifest for the next release, and returns its id.
    pub async fn upload_manifest(
        &self,
        stack: &str,
        ticket: &str,
        manifest: &Extended<LrpManifest>,
    ) -> Result<String, CallError> {
        let call = idempotent_request(Method::POST, lock_path(stack, ticket)? + "/manifests", NO_REQUEST)
            .with_json(manifest);
        Ok(self.call(&call).await?.json::<ManifestReceipt>()?.id)
    }

    /// Reads a manifest that a release names.
    pub async fn stack_manifest(&self, stack: &str, id: &str) -> Result<Extended<LrpManifest>, CallError> {
        self.read_json(
            format!("{}/manifests/{}", stack_path(stack)?, segment(id)?),
            Vec::new(),
            linearizable(),
        )
        .await
    }

    /// Submits a release, which takes over the stack's lock that `ticket` names. The cluster then executes the release
    /// to its end.
    pub async fn submit_release(
        &self,
        stack: &str,
        ticket: &str,
        submission: &ReleaseSubmission,
        request: Option<&str>,
    ) -> Result<ReleaseProgress, CallError> {
        let call = idempotent_request(Method::POST, lock_path(stack, ticket)? + "/release", request)
            .with_json(submission);
        self.call(&call).await?.json()
    }

    /// Begins a rollback that the cluster plans itself. It supersedes a running release.
    pub async fn begin_rollback(
        &self,
        stack: &str,
        rollback: &ComposeRollback,
    ) -> Result<ReleaseProgress, CallError> {
        let call = HttpRequest::new(Method::POST, stack_path(stack)? + "/rollbacks", Repeat::Harmful);
        self.call(&call.with_json(rollback)).await?.json()
    }

    /// Reads the state of a release, and its log from a line on.
    pub async fn release_progress(
        &self,
        stack: &str,
        number: u32,
        from_line: u64,
    ) -> Result<ReleaseProgress, CallError> {
        self.read_json(
            release_path(stack, number)?,
            vec![("from_line", from_line.to_string())],
            linearizable(),
        )
        .await
    }

    /// Cancels a release: it starts no further step, and an atomic release is rolled back. A release that has ended
    /// stays as it is.
    pub async fn cancel_release(
        &self,
        stack: &str,
        number: u32,
        cancellation: &ReleaseCancellation,
    ) -> Result<(), CallError> {
        let call = idempotent_request(Method::POST, release_path(stack, number)? + "/cancel", NO_REQUEST)
            .with_json(cancellation);
        self.call(&call).await.map(drop)
    }

    /// Tells the cluster that the caller has stopped waiting for a release. The release continues, but the next `up`
    /// may supersede it.
    pub async fn abandon_release(&self, stack: &str, number: u32) -> Result<(), CallError> {
        self.call(&idempotent_request(Method::POST, release_path(stack, number)? + "/abandon", NO_REQUEST))
            .await
            .map(drop)
    }
}

/// Builds a write request. The ticket or the release number in its path makes it safe to repeat.
fn idempotent_request(method: Method, path: String, request: Option<&str>) -> HttpRequest {
    let mut call = HttpRequest::new(method, path, Repeat::Harmless);
    call.query.extend(request.map(|id| ("request", id.to_owned())));
    call
}

fn lock_path(stack: &str, ticket: &str) -> Result<String, CallError> {
    Ok(format!("{}/locks/{}", stack_path(stack)?, segment(ticket)?))
}

fn release_path(stack: &str, number: u32) -> Result<String, CallError> {
    Ok(format!("{}/releases/{number}", stack_path(stack)?))
}
