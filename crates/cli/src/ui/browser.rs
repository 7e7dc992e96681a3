//! Opens the user's browser.

use std::{env, process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

/// The program that opens an address in the browser of the user's choice.
const OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
/// A machine that can open windows has one of these variables.
const DISPLAYS: [&str; 2] = ["DISPLAY", "WAYLAND_DISPLAY"];
/// An opener that still runs after this time has become the browser.
const OPENED_WITHIN: Duration = Duration::from_secs(3);

/// Why no browser shows the address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BrowserError {
    #[error("this machine has no display")]
    NoDisplay,
    #[error("{OPENER}: {0}")]
    NotStarted(std::io::Error),
    #[error("{OPENER} has failed")]
    Failed,
}

/// Opens `address` in the user's browser. An opener that still runs after [`OPENED_WITHIN`] counts as a success.
pub(crate) async fn open(address: &str) -> Result<(), BrowserError> {
    if !cfg!(target_os = "macos") && DISPLAYS.iter().all(|name| env::var_os(name).is_none()) {
        return Err(BrowserError::NoDisplay);
    }
    let mut opener = Command::new(OPENER);
    opener.arg(address).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // So ctrl-C, which ends this command, does not end the browser.
    opener.process_group(0);
    match timeout(OPENED_WITHIN, opener.status()).await {
        Ok(Ok(status)) if !status.success() => Err(BrowserError::Failed),
        Ok(Err(error)) => Err(BrowserError::NotStarted(error)),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}
