//! Splits a scenario into parts, cases and statements, and expands their short forms.

use anyhow::{bail, ensure};

/// Each short form with its statements. `%` stands for the rest of its line.
const SHORT_FORMS: &[(&str, &[&str])] = &[
    ("start", &["POST /api/v1/requests {type: $n, args: {%}}"]),
    ("ends", &["in 30 GET requests/$id -> {state: %}"]),
    ("stop", &["PUT /api/v1/requests/$id/stop"]),
    ("retry", &["POST requests/$id/retry {%}"]),
    ("decide", &["in 3 GET requests/$id -> {awaiting: [{job_id: =job}]}", "POST requests/$id/jobs/$job/%"]),
    ("scale", &["PUT /v1/desired_lrps/$n {instances: %}"]),
    ("updated", &["in 30 GET lrps/$n/versions -> {update: {stage: complete}}"]),
    (
        "as",
        &[
            "with",
            "POST auth/tokens {name: $n, roles: [%]} -> {token: =token, id: =tid}",
            "with Authorization: Bearer $token",
        ],
    ),
];

/// A promise, and the statements that check it.
pub(super) struct Case {
    pub(super) line: usize,
    pub(super) promise: String,
    /// Each with its line.
    pub(super) statements: Vec<(usize, String)>,
}

impl Case {
    /// The value of `$n`.
    pub(super) fn name(&self) -> String {
        format!("p{:03}", self.line)
    }
}

/// Parses a scenario, and returns the cases of each part. `---` separates parts, `# PROMISE` begins a case, `; `
/// separates statements, and an indented line continues the last statement.
pub(super) fn parse(text: &str) -> anyhow::Result<Vec<Vec<Case>>> {
    let mut parts = Vec::new();
    let mut cases = Vec::<Case>::new();
    for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.is_empty()) {
        if text == "---" {
            parts.push(std::mem::take(&mut cases));
        } else if let Some(promise) = text.strip_prefix("# ") {
            cases.push(Case {
                line,
                promise: promise.trim_end_matches('.').to_owned(),
                statements: Vec::new(),
            });
        } else {
            let Some(Case { statements, .. }) = cases.last_mut() else {
                bail!("line {line} needs a promise above it")
            };
            let is_continuation = text.starts_with(' ');
            match statements.last_mut() {
                Some((_, continued)) if is_continuation => continued.push_str(text),
                _ => {
                    statements.extend(text.split("; ").flat_map(expand).map(|statement| (line, statement)));
                }
            }
        }
    }

    parts.push(cases);
    ensure!(parts.iter().all(|cases| !cases.is_empty()), "each part needs a case");
    match parts.iter().flatten().find(|case| case.statements.is_empty()) {
        Some(case) => bail!("the case in line {} has no statement", case.line),
        None => Ok(parts),
    }
}

/// Replaces a short form by its statements, of which the last gets the expectation. Keeps any other statement.
fn expand(statement: &str) -> Vec<String> {
    let (action, expected) = statement.split_at(statement.find(" -> ").unwrap_or(statement.len()));
    let (word, rest) = first_word(action);
    let short_form = SHORT_FORMS.iter().find(|(short, long)| {
        let takes_argument = long.concat().contains('%');
        *short == word && (rest.is_empty() || takes_argument)
    });
    let Some((_, [earlier_statements @ .., last_statement])) = short_form else {
        return vec![statement.to_owned()];
    };
    let mut statements: Vec<String> = earlier_statements.iter().map(|long| long.replace('%', rest)).collect();
    statements.push(last_statement.replace('%', rest) + expected);
    statements
}

/// The first word of a string, and the rest.
pub(super) fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
    (word, rest.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_or_a_case_that_checks_nothing_is_an_error() {
        for text in ["", "wait 1", "# A promise.", "# A promise.\nwait 1\n---"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_short_form_drops_no_argument() {
        assert_eq!(expand("stop -> 401"), ["PUT /api/v1/requests/$id/stop -> 401"]);
        assert_eq!(expand("stop other"), ["stop other"]);
    }
}
