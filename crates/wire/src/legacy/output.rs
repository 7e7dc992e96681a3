//! Lines in the output of instances that have no [`OutputEvent`].

use crate::receptor::OutputEvent;

/// Recognizes the event that a line of output reports from its text alone. That is needed for lines from before cluster
/// version 5, and for lines that a job has copied.
pub fn event(text: &str) -> Option<OutputEvent> {
    if let Some(rest) = text.strip_prefix(crate::words::EXIT_LINE) {
        return Some(OutputEvent::Exited { status: rest.split(' ').next()?.parse().ok()? });
    }
    match text {
        "Creating container" => Some(OutputEvent::Creating),
        "Successfully created container" => Some(OutputEvent::Created),
        _ => Some(OutputEvent::CheckFailed { reason: text.strip_prefix("Health check fails: ")?.to_owned() }),
    }
}

/// The launcher's warning about a host path. The launcher shares the standard error of its container.
pub fn host_path_warning(text: &str) -> Option<&str> {
    text.find(crate::words::HOST_PATH_WARNING).map(|start| &text[start..])
}

/// If `text` is the launcher's warning that nothing is mounted at a `VOLUME` of the image, returns the path of that
/// `VOLUME`.
pub fn unmounted_volume(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("warning: the image keeps data in ")?;
    let (path, _) = rest.split_once(", ")?;
    Some(path)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use crate::receptor::OutputLine;

    #[test]
    fn only_lines_without_a_version_are_parsed() {
        let cases = [
            ("Creating container", json!({ "type": "creating" })),
            ("Successfully created container", json!({ "type": "created" })),
            ("Exit status 137 (out of memory)", json!({ "type": "exited", "status": 137 })),
            ("Health check fails: refused", json!({ "type": "check_failed", "reason": "refused" })),
            ("Exit status unknown", json!(null)),
        ];
        for (text, event) in cases {
            let old =
                json!({ "at": "2026-11-20T14:00:00Z", "stream": "stdout", "source": "APP", "text": text });
            let old: OutputLine = from_value(old).unwrap();
            assert_eq!(json!(old.event_or_inferred()), event);
            assert_eq!(OutputLine { version: Some(1), ..old }.event_or_inferred(), None);
        }
    }
}
