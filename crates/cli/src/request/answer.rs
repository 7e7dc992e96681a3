//! Reads one answer from a terminal: a typed line, or a whole pasted text.

use std::io::{self, Read, Write};

/// A terminal puts these marks around pasted text.
const PASTE_START: &[u8] = b"\x1b[200~";
const PASTE_END: &[u8] = b"\x1b[201~";

/// The largest read from a terminal. A smaller buffer would split a pasted text.
const CHUNK_BYTES: usize = 8 * 1024;

const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const CTRL_W: u8 = 0x17;
const DELETE: u8 = 0x7f;

const SEVERAL_LINES: &str = "it has several lines, and this terminal does not mark pasted text";
const CONTROL: &str = "it has a control character, such as an arrow key";

/// The result of reading from the terminal at a prompt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PromptInput {
    Text(String),
    /// The input ended before a line did.
    End,
    /// Ctrl-C.
    Interrupted,
    /// Input that cannot be used, with the reason.
    Refused(&'static str),
}

/// Reads one answer from a terminal. The typed text is echoed to `echo`, if there is one.
pub(crate) fn read(input: &mut dyn Read, mut echo: Option<&mut dyn Write>) -> io::Result<PromptInput> {
    let mut line = Line::default();
    let mut chunk = [0; CHUNK_BYTES];
    loop {
        let count = input.read(&mut chunk)?;
        if count == 0 {
            return Ok(if line.text.is_empty() { PromptInput::End } else { line.finish() });
        }
        line.pending.extend_from_slice(&chunk[..count]);
        let answer = line.parse_pending();
        if let Some(echo) = &mut echo {
            echo.write_all(&std::mem::take(&mut line.echo))?;
            echo.flush()?;
        }
        if let Some(answer) = answer {
            return Ok(answer);
        }
    }
}

/// A line while it is entered.
#[derive(Debug, Default)]
struct Line {
    text: Vec<u8>,
    /// Bytes that were received and not parsed yet.
    pending: Vec<u8>,
    /// Text to write to the terminal.
    echo: Vec<u8>,
    is_pasting: bool,
}

impl Line {
    /// Applies the received bytes to the line: text, paste marks and editing keys. Returns `None` while the answer is
    /// not complete.
    fn parse_pending(&mut self) -> Option<PromptInput> {
        let pending = std::mem::take(&mut self.pending);
        let mut rest = &pending[..];
        while let Some((&byte, after)) = rest.split_first() {
            let mark = if self.is_pasting { PASTE_END } else { PASTE_START };
            if let Some(after) = rest.strip_prefix(mark) {
                self.is_pasting = !self.is_pasting;
                rest = after;
                continue;
            }
            if mark.starts_with(rest) {
                // The end of the mark has not arrived yet.
                self.pending = rest.to_vec();
                return None;
            }
            match byte {
                // A tab, printable ASCII, or a byte of a multibyte UTF-8 character.
                b'\t' | b' '..=0x7e | 0x80.. => self.push(byte),
                b'\r' | b'\n' if self.is_pasting => self.push(byte),
                b'\r' | b'\n' if after.is_empty() => return Some(self.finish()),
                b'\r' | b'\n' => return Some(PromptInput::Refused(SEVERAL_LINES)),
                _ if self.is_pasting => return Some(PromptInput::Refused(CONTROL)),
                BACKSPACE | DELETE => self.erase(1),
                CTRL_U => self.erase(usize::MAX),
                CTRL_W => self.erase(self.last_word_chars()),
                CTRL_C => return Some(PromptInput::Interrupted),
                CTRL_D if self.text.is_empty() => return Some(PromptInput::End),
                _ => return Some(PromptInput::Refused(CONTROL)),
            }
            rest = after;
        }
        None
    }

    fn push(&mut self, byte: u8) {
        self.text.push(byte);
        self.echo.push(if byte == b'\r' { b'\n' } else { byte });
    }

    /// Deletes the last characters.
    fn erase(&mut self, count: usize) {
        // In UTF-8, only continuation bytes begin with the bits 10.
        let starts_character = |byte: &u8| byte & 0b1100_0000 != 0b1000_0000;
        for _ in 0..count {
            let Some(start) = self.text.iter().rposition(starts_character) else { return };
            self.text.truncate(start);
            // Move back, overwrite the character with a space, and move back again.
            self.echo.extend_from_slice(b"\x08 \x08");
        }
    }

    /// The number of characters in the last word and the whitespace after it.
    fn last_word_chars(&self) -> usize {
        let text = String::from_utf8_lossy(&self.text);
        let before = text.trim_end().trim_end_matches(|c: char| !c.is_whitespace());
        text[before.len()..].chars().count()
    }

    /// Takes the entered text, converts its line endings to Unix ones, and strips trailing line endings as a shell's
    /// `$(…)` does.
    fn finish(&mut self) -> PromptInput {
        match String::from_utf8(std::mem::take(&mut self.text)) {
            Ok(text) => {
                let text = text.replace("\r\n", "\n").replace('\r', "\n");
                PromptInput::Text(text.trim_end_matches('\n').to_owned())
            }
            Err(_) => PromptInput::Refused("the text is not UTF-8"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The answer to keys that arrive in these pieces, and the text that the terminal shows.
    fn entered(pieces: &[&str]) -> (PromptInput, String) {
        let none: Box<dyn Read> = Box::new(io::empty());
        let mut keys = pieces.iter().fold(none, |before, piece| Box::new(before.chain(piece.as_bytes())));
        let mut shown = Vec::new();
        let response = read(&mut keys, Some(&mut shown)).unwrap();
        (response, String::from_utf8(shown).unwrap())
    }

    fn text(text: &str) -> PromptInput {
        PromptInput::Text(text.to_owned())
    }

    #[test]
    fn long_and_pasted_texts_arrive_whole() {
        let long = "x".repeat(20_000);
        assert_eq!(entered(&[&long, "\r"]), (text(&long), long));
        let (response, shown) = entered(&["\x1b[200~{\r\n \"a\":\t1\r}\n\x1b[2", "01~", "\r"]);
        assert_eq!(response, text("{\n \"a\":\t1\n}"));
        assert!(!shown.contains('\x1b'), "{shown:?}");
    }

    #[test]
    fn typed_text_can_be_erased() {
        assert_eq!(entered(&["dbß", "\x7f", "7", "\n"]), (text("db7"), "dbß\x08 \x087".to_owned()));
        assert_eq!(entered(&["db\x157\n"]).0, text("7"));
        assert_eq!(entered(&["one two \x173\n"]).0, text("one 3"));
        assert_eq!(entered(&["one\x17\x17\n"]).0, text(""));
        assert_eq!(entered(&["\x7f\n"]).0, text(""));
    }

    #[test]
    fn a_text_that_would_arrive_cut_or_changed_is_refused() {
        assert_eq!(entered(&["{\n \"a\": 1\n}\n"]).0, PromptInput::Refused(SEVERAL_LINES));
        assert_eq!(entered(&["1.2\x1b[D3\n"]).0, PromptInput::Refused(CONTROL));
        assert_eq!(entered(&["\x1b[200~a\x1b[D\x1b[201~\n"]).0, PromptInput::Refused(CONTROL));
    }

    #[test]
    fn the_end_of_the_input_and_an_interruption_are_not_answers() {
        assert_eq!(entered(&[]).0, PromptInput::End);
        assert_eq!(entered(&["\x04"]).0, PromptInput::End);
        assert_eq!(entered(&["db", "\x03"]).0, PromptInput::Interrupted);
        assert_eq!(entered(&["db7"]).0, text("db7"));
    }
}
