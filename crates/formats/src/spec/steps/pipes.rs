//! Finds the pipelines in a script whose failure a shell without `pipefail` would hide. It only guesses at the syntax.

/// Commands that hardly ever fail.
const HARMLESS_WRITERS: [&str; 3] = ["echo", "printf", "yes"];
/// A pipeline that ends with one of these is not reported.
/// They fail without input, or end early, which `pipefail` would turn into a failure.
const EXEMPT_READERS: [&str; 2] = ["grep", "head"];

/// Whether the script lacks `pipefail`, and has a pipeline in which a command before the last may fail unnoticed.
pub(super) fn hides_failure(script: &str) -> bool {
    // The command may be the second word, as after `then` or `sudo`.
    let is_one_of =
        |names: &[&str], command: &str| command.split_whitespace().take(2).any(|word| names.contains(&word));
    let hides = |pipeline: &str| {
        let Some((writers, reader)) = pipeline.rsplit_once('|') else { return false };
        let is_exempt = is_one_of(&EXEMPT_READERS, reader) && !reader.contains(" -v");
        let may_fail = writers.split('|').any(|writer| !is_one_of(&HARMLESS_WRITERS, writer));
        may_fail && !is_exempt
    };
    // After this, each `|` is a pipe, and no pipeline spans lines.
    let code = strip_non_code(script).replace("||", ";").replace("&&", ";").replace("|\n", "|");
    !script.contains("pipefail") && code.split(['\n', ';', '(', '`']).any(hides)
}

/// Returns the script without strings, comments, here-documents and the patterns of `case`.
fn strip_non_code(script: &str) -> String {
    let mut code = String::new();
    let mut quote = None;
    let mut heredoc_delimiter = None;
    for line in script.lines() {
        if let Some(end) = heredoc_delimiter {
            if line.trim() == end {
                heredoc_delimiter = None;
            }
            continue;
        }
        let mut unquoted = String::new();
        let mut chars = line.chars();
        while let Some(c) = chars.next() {
            match (quote, c) {
                (None | Some('"'), '\\') => _ = chars.next(),
                (None, '#') if unquoted.chars().next_back().is_none_or(char::is_whitespace) => break,
                (None, '"' | '\'') => quote = Some(c),
                (None, _) => unquoted.push(c),
                (Some(open), _) if c == open => quote = None,
                (Some(_), _) => {}
            }
        }
        if unquoted.contains("<<")
            && let Some((_, rest)) = line.split_once("<<")
        {
            let marker = rest.split_whitespace().next();
            heredoc_delimiter = marker.map(|marker| marker.trim_matches(['-', '"', '\'']));
        }

        // A `)` without its `(` ends a pattern of `case`, in which `|` is not a pipe.
        for statement in unquoted.split(';') {
            code += match statement.split_once(')') {
                Some((pattern, rest)) if !pattern.contains('(') => rest,
                _ => statement,
            };
            code.push('\n');
        }
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_may_fail_before_a_pipe_counts() {
        for script in [
            "false | tee log",
            "make | grep -v noise",
            "make 2>&1 |\n  tee log",
            "echo a; x=$(dump|gzip)",
            "echo a | sed x | sh",
        ] {
            assert!(hides_failure(script), "{script}");
        }
        for script in [
            "set -o pipefail; false | tee log",
            "a || b",
            "echo 'a | b' \"c | d\" e\\|f # g | h",
            "if echo a | cmp - b; then c; fi",
            "ls | grep -q a",
            "case $a in b|c) d ;; e | f) g ;; esac",
            "cat <<'END'\na | b\nEND",
        ] {
            assert!(!hides_failure(script), "{script}");
        }
    }
}
