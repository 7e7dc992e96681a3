//! Finds the cause in the messages of restic. Its exit codes tell causes apart only from version 0.17 on.

use capstan_api::ports::RepositoryError;

const MESSAGE_CHARS_MAX: usize = 400;

type Cause = fn(String) -> RepositoryError;

/// The first match counts. restic calls each failure to read its configuration a missing repository, so that comes late.
const CAUSES: [(&[&str], Cause); 6] = [
    (&["wrong password or no key found"], |_| RepositoryError::WrongPassword),
    (&["repository is already locked"], RepositoryError::Locked),
    (
        &[
            "access denied",
            "accessdenied",
            "access key",
            "signature",
            "forbidden",
            "unauthorized",
            "permission denied",
            "no credentials",
        ],
        RepositoryError::Denied,
    ),
    (
        &[
            "connection refused",
            "connection reset",
            "no such host",
            "no route",
            "unreachable",
            "timeout",
            "x509",
            "tls:",
            "dial tcp",
            "https client",
        ],
        RepositoryError::Unreachable,
    ),
    (
        &[
            "ciphertext verification failed",
            "invalid data returned",
            "not found in repository",
            "no matching id",
            "does not match",
            "file is too short",
            "not found in snapshot",
        ],
        RepositoryError::Damaged,
    ),
    (&["does not exist", "no such file or directory", "nosuchbucket"], classify_missing),
];

/// A file that the storage lacks is damage. Any other failure to load it, such as status 500, may pass.
fn classify_missing(line: String) -> RepositoryError {
    let is_backup_file = ["<data/", "<snapshot/", "<index/"].iter().any(|file| line.contains(file));
    if is_backup_file { RepositoryError::Damaged(line) } else { RepositoryError::Missing(line) }
}

/// Finds the cause of a failure in restic's standard error. `status` becomes the message if restic has printed none.
pub(super) fn classify(errors: &str, status: &str) -> RepositoryError {
    let lines = Vec::from_iter(errors.lines().map(message_of).filter(|line| !line.is_empty()));
    for (phrases, cause) in CAUSES {
        let has_phrase = |line: &&String| phrases.iter().any(|phrase| line.to_lowercase().contains(phrase));
        if let Some(line) = lines.iter().rfind(has_phrase) {
            return cause(line.clone());
        }
    }
    // The cause is unknown: prefer the fatal line, and else the first one.
    let fatal = errors.lines().find(|line| line.starts_with("Fatal")).map(message_of);
    let message = fatal.or(lines.into_iter().next());
    RepositoryError::Other(message.unwrap_or_else(|| status.to_owned()))
}

/// The printable message in a line of standard error. With `--json`, newer versions write their errors as JSON.
fn message_of(line: &str) -> String {
    let json: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let message = json["message"].as_str().or(json["error"]["message"].as_str()).unwrap_or(line);
    let first = message.lines().next().unwrap_or_default().trim().trim_start_matches("Fatal: ");
    first.chars().filter(|character| !character.is_control()).take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_counts_and_not_the_question_about_the_location() {
        let opening = |cause: &str| {
            format!(
                "Fatal: unable to open config file: {cause}\nIs there a repository at the following location?\ns3:x\n"
            )
        };
        let cases: [(&str, Cause); 4] = [
            ("Stat: The specified key does not exist.", RepositoryError::Missing),
            ("Stat: Access Denied.", RepositoryError::Denied),
            ("Stat: dial tcp 10.0.0.1:9: connect: connection refused", RepositoryError::Unreachable),
            ("client.GetObject: Bucket name contains invalid characters", RepositoryError::Other),
        ];
        for (text, cause) in cases {
            assert_eq!(classify(&opening(text), ""), cause(format!("unable to open config file: {text}")));
        }
    }

    #[test]
    fn only_a_missing_or_wrong_file_is_damage() {
        let cases: [(&str, Cause); 4] = [
            ("The specified key does not exist.", RepositoryError::Damaged),
            ("ciphertext verification failed", RepositoryError::Damaged),
            ("We encountered an internal error, please try again.", RepositoryError::Other),
            ("unexpected EOF", RepositoryError::Other),
        ];
        for (text, cause) in cases {
            let line = format!("Load(<data/5a3f0c21de>, 64, 0) returned error, retrying after 1s: {text}");
            assert_eq!(classify(&line, ""), cause(line.clone()));
        }
    }

    #[test]
    fn errors_in_json_and_a_silent_end_have_a_message() {
        let json =
            r#"{"message_type":"exit_error","code":12,"message":"Fatal: wrong password or no key found"}"#;
        assert_eq!(classify(json, ""), RepositoryError::WrongPassword);
        assert_eq!(classify("", "signal: 9"), RepositoryError::Other("signal: 9".to_owned()));
    }
}
