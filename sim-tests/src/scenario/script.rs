//! Splits a scenario into parts, cases and statements, and expands their short forms.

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

/// Returns the cases of each part.
pub(super) fn parse(text: &str) -> Vec<Vec<Case>> {
    let (mut parts, mut cases) = (Vec::new(), Vec::<Case>::new());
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
                panic!("line {line} needs a promise above it")
            };
            match statements.last_mut().filter(|_| text.starts_with(' ')) {
                Some((_, continued)) => continued.push_str(text),
                None => {
                    statements.extend(text.split("; ").flat_map(expand).map(|statement| (line, statement)));
                }
            }
        }
    }
    parts.push(cases);
    parts
}

fn expand(statement: &str) -> Vec<String> {
    let (action, expected) = statement.split_at(statement.find(" -> ").unwrap_or(statement.len()));
    let (word, rest) = first_word(action);
    let Some((_, [before @ .., last])) = SHORT_FORMS.iter().find(|(short, _)| *short == word) else {
        return vec![statement.to_owned()];
    };
    before.iter().map(|long| long.replace('%', rest)).chain([last.replace('%', rest) + expected]).collect()
}

/// The first word of a text, and the rest.
pub(super) fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
    (word, rest.trim())
}
