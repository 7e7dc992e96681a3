//! `upload`: sends a file of the instance to a URL.

use capstan_model::processes::lrp::action::Upload;

use super::{ActionFailure, ActionResult, Scope, byte_size::byte_size};
use crate::work::instance::driver::{Driver, Stream, UploadError};

/// Uploads a file of the instance, unless the action is cancelled first.
pub(super) async fn perform(driver: &dyn Driver, upload: &Upload, scope: Scope) -> ActionResult {
    let scope = scope.with_log_source(&upload.log_source);
    let artifact = &upload.artifact;
    // Only an upload that names its artifact appears in the output.
    let print = |line_name, text: String| {
        if !artifact.is_empty() {
            scope.say(driver, Stream::Stdout, &text, line_name);
        }
    };
    if scope.is_cancelled() {
        return Err(ActionFailure::cancelled());
    }
    print("start", format!("Uploading {artifact}...\n"));
    let uploaded = tokio::select! {
        biased;
        uploaded = driver.upload(upload, &scope) => uploaded,
        () = scope.cancelled() => return Err(ActionFailure::cancelled()),
    };
    match uploaded {
        Ok(bytes) => {
            print("end", format!("Uploaded {artifact} ({})\n", byte_size(bytes)));
            Ok(())
        }
        Err(error @ UploadError::Call(_)) => {
            print("end", format!("Failed to upload {artifact}\n"));
            Err(failure(error))
        }
        Err(error) => Err(failure(error)),
    }
}

/// Turns an upload error into a failure. The text of a failed call is not quotable in the output, because it may
/// contain a URL with secrets.
fn failure(error: UploadError) -> ActionFailure {
    match error {
        UploadError::Establish => ActionFailure::quotable("Failed to establish stream from container"),
        UploadError::NoFile => ActionFailure::quotable("Failed to find first item in tar stream"),
        UploadError::Call(text) => ActionFailure::plain(text),
    }
}
