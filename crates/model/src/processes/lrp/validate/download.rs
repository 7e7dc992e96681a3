//! Checks the checksums and headers of downloads. Diego has neither, so all faults have the wording of
//! manifests.

use std::collections::BTreeMap;

use super::faults::{Faults, MessageStyle, quote};
use crate::processes::lrp::action::{Action, ActionKind, CHECKSUM_DIGITS, Download};

/// The most headers of one download.
pub const HEADERS_MAX: usize = 32;

impl Faults {
    /// Checks all downloads in an action. `secrets` is the field of the manifest.
    pub(crate) fn downloads(
        &mut self,
        place: &str,
        action: Option<&Action>,
        secrets: &BTreeMap<String, String>,
    ) {
        let Some(kind) = action.and_then(Action::kind) else { return };
        let place = format!("{place}.{}", kind.name());
        let inner = match kind {
            ActionKind::Download(download) => return self.download(&place, download, secrets),
            ActionKind::Upload(_) | ActionKind::Run(_) => return,
            ActionKind::Timeout(timeout) => &timeout.action,
            ActionKind::EmitProgress(progress) => &progress.action,
            ActionKind::Try(r#try) => &r#try.action,
            ActionKind::Parallel(list) | ActionKind::Serial(list) | ActionKind::Codependent(list) => {
                for (index, action) in list.actions.iter().enumerate() {
                    self.downloads(&format!("{place}.actions[{index}]"), action.as_ref(), secrets);
                }
                return;
            }
        };
        self.downloads(&format!("{place}.action"), inner.as_deref(), secrets);
    }

    /// Checks the checksum and the headers of one download. Each variable in a header must be a key of `secrets`.
    fn download(&mut self, place: &str, download: &Download, secrets: &BTreeMap<String, String>) {
        let Download { checksum, headers, .. } = download;
        let mut faults = Self::new(MessageStyle::Manifest);
        let is_hex = |hash: &str| hash.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        let is_checksum = checksum.split_once(':').is_some_and(|(algorithm, hash)| {
            CHECKSUM_DIGITS.contains(&(algorithm, hash.len())) && is_hex(hash)
        });
        let form = "sha256: and 64 digits of 0-9 a-f, or sha1: and 40, or md5: and 32";
        faults.must(checksum.is_empty() || is_checksum, &format!("{place}.checksum"), form, quote(checksum));
        faults.number(&format!("the size of {place}.headers"), headers.len(), 0..=HEADERS_MAX);
        for (name, value) in headers.iter().take(HEADERS_MAX) {
            let is_name =
                !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
            faults.must(
                is_name,
                &format!("a key of {place}.headers"),
                "a name such as Authorization",
                quote(name),
            );
            // The value is not shown, because it may be a credential.
            if value.contains(char::is_control) {
                faults
                    .messages
                    .push(format!("{place}.headers: {} contains a control character", quote(name)));
            }
        }
        if let Err(unknown) = download.headers_with(|name| secrets.get(name).map(|_| String::new())) {
            faults.reject(
                &format!("each variable in {place}.headers"),
                "a key of secrets",
                quote(&unknown.0),
            );
        }
        self.messages.append(&mut faults.messages);
    }
}
