//! Escapes text of jobs and callers, so that it cannot control the terminal.

use std::fmt::Write as _;

use super::is_invisible;

/// Escapes a string for one line of a terminal, line breaks and tabs too.
pub fn line(text: &str) -> String {
    escaped(text, |c| !is_hostile(c) && !matches!(c, '\n' | '\t'))
}

/// Escapes a string for a terminal, and keeps its line breaks and tabs.
pub fn lines(text: &str) -> String {
    escaped(text, |c| !is_hostile(c))
}

/// As [`lines`], but indents all lines after the first. So none of them passes for a line of Capstan.
pub fn indented(text: &str) -> String {
    lines(text).replace('\n', "\n  ")
}

/// Escapes the characters in a line of output that could harm a terminal, but keeps its colour codes. A line of JSON
/// keeps its meaning, because such characters occur only in its strings, and get JSON's own escapes.
pub fn output(text: &str) -> String {
    let is_colour = |rest: &str| {
        let Some(code) = rest.strip_prefix("\x1b[") else { return false };
        let after_parameters = code.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        after_parameters.starts_with('m')
    };
    let mut safe = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if is_hostile(c) && !is_colour(&text[at..]) {
            let _ = write!(safe, "\\u{:04x}", u32::from(c));
        } else {
            safe.push(c);
        }
    }
    safe
}

fn escaped(text: &str, harmless: impl Fn(char) -> bool) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if harmless(c) {
            safe.push(c);
        } else {
            safe.extend(c.escape_default());
        }
    }
    safe
}

fn is_hostile(c: char) -> bool {
    is_invisible(c) && !matches!(c, '\n' | '\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_that_control_a_terminal_are_escaped() {
        assert_eq!(line("\x1b]0;owned\x07"), "\\u{1b}]0;owned\\u{7}");
        assert_eq!(line("a\u{9b}2Jb\u{202e}c"), "a\\u{9b}2Jb\\u{202e}c");
        assert_eq!(line("two\nlines\tand a tab"), "two\\nlines\\tand a tab");
        assert_eq!(lines("two\nlines\tand a tab\r"), "two\nlines\tand a tab\\r");
        assert_eq!(indented("a\nnext: forged"), "a\n  next: forged");
        assert_eq!(line("Grüße, 世界"), "Grüße, 世界");
    }

    #[test]
    fn escaped_json_means_the_same() {
        let text = serde_json::to_string("a\u{9b}\u{202e}\u{7f}b").unwrap();
        let safe = output(&text);
        assert_eq!(safe, "\"a\\u009b\\u202e\\u007fb\"");
        assert_eq!(serde_json::from_str::<String>(&safe).unwrap(), "a\u{9b}\u{202e}\u{7f}b");
    }

    #[test]
    fn output_keeps_only_its_colours() {
        assert_eq!(output("\x1b[1;31ma\x1b[0m\n\x1b[2J\r"), "\x1b[1;31ma\x1b[0m\n\\u001b[2J\\u000d");
    }
}
