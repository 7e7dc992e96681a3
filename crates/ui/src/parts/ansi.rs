//! Escape sequences of terminals (ECMA-48) in output.
//!
//! Colours, bold, italic and underline become a fixed set of CSS classes. All other sequences and control
//! characters are dropped. So are backgrounds: each colour is one of the theme's, readable on the page.

use std::{iter::Peekable, str::Chars};

const ESCAPE: char = '\x1b';
const BELL: char = '\x07';
/// By the number of the colour, whose bits are red, green and blue. White is the colour of the page's text.
const COLOURS: [Option<&str>; 8] = [
    Some("ansi-grey"),
    Some("ansi-red"),
    Some("ansi-green"),
    Some("ansi-yellow"),
    Some("ansi-blue"),
    Some("ansi-magenta"),
    Some("ansi-cyan"),
    None,
];

/// The colour and emphasis that ANSI escape sequences have set for output text.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TextStyle {
    colour: Option<&'static str>,
    bold: bool,
    italic: bool,
    underline: bool,
}

impl TextStyle {
    /// Returns the CSS classes for this style, or an empty string for plain text.
    pub(super) fn classes(self) -> String {
        let flags =
            [(self.bold, "ansi-bold"), (self.italic, "ansi-italic"), (self.underline, "ansi-underline")];
        let flags = flags.into_iter().filter_map(|(is_set, class)| is_set.then_some(class));
        self.colour.into_iter().chain(flags).collect::<Vec<_>>().join(" ")
    }

    /// Applies the parameters of an SGR (select graphic rendition) sequence, such as `1;31` for bold red.
    fn select(&mut self, parameters: &str) {
        let mut parameters = parameters.split(';');
        while let Some(parameter) = parameters.next() {
            // The values of an extended colour follow after colons, or as further parameters.
            let mut values = parameter.split(':');
            match values.next().and_then(number) {
                Some(0) => *self = Self::default(),
                // The first code of each pair turns the attribute on, and the second turns it off.
                Some(code @ (1 | 22)) => self.bold = code == 1,
                Some(code @ (3 | 23)) => self.italic = code == 3,
                // `4:0` also turns the underline off.
                Some(code @ (4 | 24)) => self.underline = code == 4 && values.next() != Some("0"),
                // The bright colours, from 90 on, look like the normal ones.
                Some(code @ (30..=37 | 90..=97)) => self.colour = COLOURS[usize::from(code % 10)],
                Some(39) => self.colour = None,
                // An extended colour of the text, the background or the underline. Only the first is shown, but
                // the values of all three must be consumed.
                Some(code @ (38 | 48 | 58)) => {
                    let colour = if parameter.contains(':') {
                        nearest_basic_colour(&mut values.filter(|value| !value.is_empty()))
                    } else {
                        nearest_basic_colour(&mut parameters)
                    };
                    if code == 38 {
                        self.colour = colour.and_then(|colour| COLOURS[colour]);
                    }
                }
                _ => {}
            }
        }
    }
}

/// Parses a numeric parameter. An empty one means 0.
fn number(parameter: &str) -> Option<u8> {
    if parameter.is_empty() { Some(0) } else { parameter.parse().ok() }
}

/// Consumes an extended colour, `5;N` from xterm's palette or `2;R;G;B`, and returns the index in [`COLOURS`] of the
/// nearest basic colour.
fn nearest_basic_colour<'a>(values: &mut impl Iterator<Item = &'a str>) -> Option<usize> {
    let mut next = || values.next().and_then(number);
    let rgb = match next()? {
        2 => [next()?, next()?, next()?],
        5 => match next()? {
            basic @ 0..=15 => return Some(usize::from(basic % 8)),
            // A 6×6×6 cube of red, green and blue.
            cube @ 16..=231 => [(cube - 16) / 36, (cube - 16) / 6 % 6, (cube - 16) % 6],
            // The rest of the palette is shades of grey.
            _ => return Some(0),
        },
        _ => return None,
    };

    // A channel is on if it has more than half the intensity of the brightest.
    let brightest = rgb.into_iter().max()?;
    let [red, green, blue] = rgb.map(|channel| usize::from(channel > brightest / 2));
    Some(red | (green << 1) | (blue << 2))
}

/// Splits text with ANSI escape sequences into runs of one style each, starting in the default style. Drops the
/// sequences, and all control characters except tabs and newlines.
pub(super) fn pieces(text: &str) -> Vec<(TextStyle, String)> {
    let mut pieces = Vec::<(TextStyle, String)>::new();
    let mut style = TextStyle::default();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if c == ESCAPE {
            consume_escape_sequence(&mut chars, &mut style);
        } else if !c.is_control() || matches!(c, '\t' | '\n') {
            match pieces.last_mut() {
                Some((last, piece)) if *last == style => piece.push(c),
                _ => pieces.push((style, c.to_string())),
            }
        }
    }
    pieces
}

/// Consumes the sequence after an escape character. Only an SGR sequence, `[…m`, has an effect: it changes `style`.
fn consume_escape_sequence(chars: &mut Peekable<Chars<'_>>, style: &mut TextStyle) {
    let is_final_byte = |c: &char| ('0'..='~').contains(c);
    if chars.next_if_eq(&'[').is_some() {
        let parameters: String = std::iter::from_fn(|| chars.next_if(|c| (' '..='?').contains(c))).collect();
        let is_private = parameters.starts_with(['<', '=', '>', '?']);
        if chars.next_if(is_final_byte) == Some('m') && !is_private {
            style.select(&parameters);
        }
    } else if chars.next_if(|c| matches!(c, ']' | 'P' | 'X' | '^' | '_')).is_some() {
        // A string, such as the title of a window. `pieces` drops the bell or sequence that ends it.
        while chars.next_if(|c| !matches!(*c, ESCAPE | BELL | '\n')).is_some() {}
    } else {
        // Any other sequence is intermediate bytes and then a final byte.
        while chars.next_if(|c| (' '..='/').contains(c)).is_some() {}
        chars.next_if(is_final_byte);
    }
}

/// The text without escape sequences.
pub fn plain(text: &str) -> String {
    pieces(text).into_iter().map(|(_, piece)| piece).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_become_classes() {
        let cases = [
            ("\x1b[1;31ma\x1b[22mb\x1b[mc", "red bold:a|red:b|:c"),
            ("\x1b[92;4ma\x1b[39mb\x1b[4:0;3mc", "green underline:a|underline:b|italic:c"),
            ("\x1b[30ma\x1b[97mb", "grey:a|:b"),
            ("\x1b[38;5;12ma\x1b[38;5;226mb\x1b[38;5;240mc", "blue:a|yellow:b|grey:c"),
            ("\x1b[38;2;0;200;180;1ma\x1b[38:2::255:0:255mb", "cyan bold:a|magenta bold:b"),
            // The values of a background are not styles.
            ("\x1b[48;2;1;31;4ma\x1b[41mb", ":ab"),
            ("\x1b[38ma\x1b[38;5;999mb\x1b[>4;1mc", ":abc"),
        ];
        for (text, expected) in cases {
            let shown = |(style, piece): (TextStyle, String)| format!("{}:{piece}", style.classes());
            let shown: Vec<String> = pieces(text).into_iter().map(shown).collect();
            assert_eq!(shown.join("|").replace("ansi-", ""), expected, "{text:?}");
        }
    }

    #[test]
    fn nothing_else_gets_through() {
        let cases = [
            ("a\tb\nc", "a\tb\nc"),
            ("\x1b[2K\x1b[?25la\x1b(B\x1b7b", "ab"),
            ("\x1b]0;title\x07a\x1b]8;;http://x\x1b\\b\x1b]8;;\x1b\\", "ab"),
            ("a\x00\x08\r\x7f\u{9b}b", "ab"),
            ("a\x1b[3", "a"),
            ("a\x1b[3…", "a…"),
            ("\x1b\x1b[mä\x1b", "ä"),
        ];
        for (text, expected) in cases {
            assert_eq!(plain(text), expected, "{text:?}");
        }
    }
}
