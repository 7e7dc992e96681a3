//! `download`: fetches an archive and unpacks it into the instance.

use capstan_model::processes::lrp::action::Download;

use super::{ActionFailure, ActionResult, Scope, byte_size::byte_size};
use crate::work::instance::driver::{Driver, Stream};

/// Fetches an archive and unpacks it into the instance, unless the action is cancelled first. Writes the progress to
/// the output.
pub(super) async fn perform(driver: &dyn Driver, download: &Download, scope: Scope) -> ActionResult {
    let scope = scope.with_log_source(&download.log_source);
    // Only a download that names its artifact appears in the output.
    let say = |line_name, text: String| {
        if !download.artifact.is_empty() {
            scope.say(driver, Stream::Stdout, &text, line_name);
        }
    };
    let artifact = &download.artifact;
    if scope.is_cancelled() {
        return Err(ActionFailure::cancelled());
    }

    say("start", format!("Downloading {artifact}...\n"));
    let fetch_scope = scope.inside(0);
    let unpack_scope = scope.inside(1);
    let fetched = tokio::select! {
        biased;
        fetched = driver.fetch(download, &fetch_scope) => {
            // The reason is dropped, because it may contain secrets from the URL.
            fetched.map_err(|_| ActionFailure::quotable("Downloading failed"))
        }
        () = scope.cancelled() => Err(ActionFailure::cancelled()),
    };
    let fetched = fetched.inspect_err(|_| say("end", format!("Failed to download {artifact}\n")))?;
    say("end", format!("Downloaded {artifact} ({})\n", byte_size(fetched.bytes)));

    tokio::select! {
        biased;
        unpacked = driver.unpack(fetched, download, &unpack_scope) => {
            unpacked.map_err(|reason| {
                // Unlike the reason of a failed fetch, this one cannot contain the URL.
                scope.say(driver, Stream::Stderr, &format!("Failed to unpack the download: {reason}\n"), "unpack");
                ActionFailure::quotable("Copying into the container failed")
            })
        }
        () = scope.cancelled() => Err(ActionFailure::cancelled()),
    }
}
