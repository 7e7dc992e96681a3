//! Lets the program of a one-line script replace its shell.
//!
//! Debian's `sh -c PROGRAM` stays the parent of the program and forwards no signal. As process 1 of a container it
//! ignores SIGTERM, so every stop would end with SIGKILL.

/// Reserved words and built-in commands that `exec` cannot run, because no program has their name.
const SHELL_WORDS: [&str; 22] = [
    "!", ".", ":", "alias", "builtin", "cd", "command", "eval", "exec", "exit", "export", "read", "readonly",
    "return", "set", "source", "time", "trap", "ulimit", "umask", "unset", "wait",
];

/// Puts `exec` before a script that is one simple command. Returns any other script as it is.
pub(super) fn with_exec(script: String) -> String {
    let command = script.trim();
    let program = command.split_whitespace().next().unwrap_or_default();
    let is_program = !program.contains(['=', '<', '>']) && !SHELL_WORDS.contains(&program);
    if is_program && is_simple(command) { format!("exec {}", script.trim_start()) } else { script }
}

/// Returns whether the script is one simple command: it has no list, pipeline, comment, command substitution or
/// unclosed quote (POSIX, "Shell Command Language", 2.9.1).
fn is_simple(command: &str) -> bool {
    let mut open_quote = None;
    let mut previous = ' ';
    let mut characters = command.chars();
    while let Some(character) = characters.next() {
        match (open_quote, character) {
            (Some(open), _) if open == character => open_quote = None,
            // Nothing is special within single quotes.
            (Some('\''), _) => {}
            (_, '\\') => _ = characters.next(),
            // Command substitutions also work within double quotes.
            (_, '`') => return false,
            (_, '(') if previous == '$' => return false,
            (None, '\'' | '"') => open_quote = Some(character),
            // As in `2>&1`.
            (None, '&') if matches!(previous, '<' | '>') => {}
            (None, ';' | '&' | '|' | '(' | '#' | '\n') => return false,
            _ => {}
        }
        previous = character;
    }
    open_quote.is_none()
}
