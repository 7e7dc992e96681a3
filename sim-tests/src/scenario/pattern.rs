//! Patterns for the bodies of responses, and for lists of processes.

use std::collections::BTreeMap;

use serde_json::Value;

pub(super) type Variables = BTreeMap<String, String>;

/// Replaces each `$name` by its value. The name ends before the first character that is not a lowercase letter.
pub(super) fn substitute(text: &str, variables: &Variables) -> anyhow::Result<String> {
    let mut pieces = text.split('$');
    let mut replaced = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let name_len = piece.find(|c: char| !c.is_ascii_lowercase()).unwrap_or(piece.len());
        let (name, rest) = piece.split_at(name_len);
        match variables.get(name) {
            Some(value) => replaced.push_str(value),
            None if name.is_empty() => replaced.push('$'),
            None => anyhow::bail!("${name} has no value"),
        }
        replaced.push_str(rest);
    }
    Ok(replaced)
}

/// Whether a value has all that the pattern names; an object may have more fields. `=name` matches any value but
/// null, and stores it in `variables`. `+word -other` matches a value whose text contains `word` and not `other`.
pub(super) fn matches(pattern: &Value, found: &Value, variables: &mut Variables) -> bool {
    match (pattern, found) {
        (Value::Object(fields), Value::Object(_)) => {
            fields.iter().all(|(key, field)| matches(field, &found[key], variables))
        }
        (Value::Array(patterns), Value::Array(elements)) => {
            patterns.len() == elements.len()
                && patterns
                    .iter()
                    .zip(elements)
                    .all(|(pattern, element)| matches(pattern, element, variables))
        }
        (Value::String(name), _) if name.starts_with('=') => {
            variables.insert(name[1..].to_owned(), plain(found));
            !found.is_null()
        }
        (Value::String(words), _) if words.starts_with(['+', '-']) => {
            !found.is_null() && has_words(words, |word| plain(found).contains(word))
        }
        _ => plain(pattern) == plain(found),
    }
}

/// Whether each pattern matches a process of its own, and no process is left. Commas separate the patterns, and
/// `>` the groups of them that must be in order.
pub(super) fn matches_processes(patterns: &str, processes: &[String]) -> bool {
    let mut unmatched = processes;
    let groups = patterns.split(" > ").filter(|group| *group != "nothing");
    for group in groups.map(|group| group.split(", ").collect::<Vec<_>>()) {
        let Some(mut candidates) = unmatched.split_off(..group.len()).map(Vec::from_iter) else {
            return false;
        };
        for pattern in group {
            let is_match = |process: &&String| {
                has_words(pattern, |word| process.split(' ').any(|process_word| process_word == word))
            };
            let Some(position) = candidates.iter().position(is_match) else { return false };
            candidates.remove(position);
        }
    }
    unmatched.is_empty()
}

/// Whether `has` is false for each `-word`, and true for each `+word` and each plain word.
fn has_words(words: &str, has: impl Fn(&str) -> bool) -> bool {
    words.split_whitespace().all(|word| match word.strip_prefix('-') {
        Some(absent) => !has(absent),
        None => has(word.trim_start_matches('+')),
    })
}

/// A string as it is, and any other value as JSON.
pub(super) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_body_may_have_further_fields_but_no_further_elements() {
        let body = json!({ "id": 7, "jobs": ["build", "test"] });
        let mut variables = Variables::new();
        assert!(matches(&json!({ "id": "=id", "jobs": "+test -ship" }), &body, &mut variables));
        assert_eq!(substitute("$id/${{ x }}", &variables).expect("it has a value"), "7/${{ x }}");
        for wrong in [
            json!({ "id": 8 }),
            json!({ "jobs": ["build"] }),
            json!({ "user": "=user" }),
            json!({ "jbos": "-ship" }),
            json!("-test"),
        ] {
            assert!(!matches(&wrong, &body, &mut variables), "{wrong}");
        }
    }

    #[test]
    fn each_process_needs_a_pattern_of_its_own() {
        let processes = ["a @s1", "b @s1", "c @w1"].map(str::to_owned);
        assert!(matches_processes("b, a > c -@s1", &processes));
        for wrong in ["nothing", "a, b", "a, a, c", "b > a > c", "a, b, c @s1", "a, b, c, c"] {
            assert!(!matches_processes(wrong, &processes), "{wrong}");
        }
    }
}
