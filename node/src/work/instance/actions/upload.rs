//! `upload`: sends a file of the instance to a URL.

use capstan_model::processes::lrp::action::Upload;

use super::{ActionFailure, ActionResult, Scope, byte_size::byte_size};
use crate::work::instance::driver::{Driver, Stream, UploadError};

pub(super) async fn perform(driver: &dyn Driver, upload: &Upload, scope: Scope) -> ActionResult {
    let scope = scope.sourced(&upload.log_source);
    let say = |name, text: String| {
        if !upload.artifact.is_empty() {
            scope.say(driver, Stream::Stdout, &text, name);
        }
    };
    let artifact = &upload.artifact;
    if scope.is_cancelled() {
        return Err(ActionFailure::cancelled());
    }
    say("start", format!("Uploading {artifact}...\n"));
    let sent = tokio::select! {
        biased;
        sent = driver.upload(upload, &scope) => sent,
        () = scope.cancelled() => return Err(ActionFailure::cancelled()),
    };
    let bytes = sent.map_err(|error| {
        if matches!(error, UploadError::Call(_)) {
            say("end", format!("Failed to upload {artifact}\n"));
        }
        failure(error)
    })?;
    say("end", format!("Uploaded {artifact} ({})\n", byte_size(bytes)));
    Ok(())
}

/// The text of a failed call may contain a URL with secrets, so it must not go to the output.
fn failure(error: UploadError) -> ActionFailure {
    match error {
        UploadError::Establish => ActionFailure::quotable("Failed to establish stream from container"),
        UploadError::NoFile => ActionFailure::quotable("Failed to find first item in tar stream"),
        UploadError::Call(text) => ActionFailure::plain(text),
    }
}
