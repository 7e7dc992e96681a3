//! The widths of strings. The server does not know the reader's fonts, so these are those of a wide one, DejaVu
//! Sans.

use std::borrow::Cow;

/// The size of names, in pixels. They are bold.
pub(super) const NAME: i64 = 13;
/// The size of other texts, in pixels.
pub(super) const SMALL: i64 = 11;

/// The width of a string in pixels.
pub(super) fn width(text: &str, size: i64) -> i64 {
    text.chars().map(char_width_percent).sum::<i64>() * size / 100
}

/// Shortens a string to `width_max` pixels, including an ellipsis. A string that fits stays as it is.
pub(super) fn cut(text: &str, size: i64, width_max: i64) -> Cow<'_, str> {
    if width(text, size) <= width_max {
        return Cow::Borrowed(text);
    }
    // The unit is that of `char_width_percent`: hundredths of the font size.
    let mut room_left = width_max * 100 / size - char_width_percent('…');
    let mut end = text.len();
    for (index, char) in text.char_indices() {
        room_left -= char_width_percent(char);
        if room_left < 0 {
            end = index;
            break;
        }
    }
    Cow::Owned(format!("{}…", text[..end].trim_end()))
}

/// Estimates the width of a character, as a percentage of the font size.
fn char_width_percent(char: char) -> i64 {
    match char {
        'f' | 'i' | 'j' | 'l' | 'r' | 't' | 'I' | ' ' | '-' | '.' | ',' | ':' | ';' | '\'' | '/' | '('
        | ')' | '·' => 45,
        'm' | 'w' | 'M' | 'W' | '%' | '@' | '…' => 105,
        'A'..='Z' => 80,
        ' '..='~' => 70,
        // Among others, those of East Asia and emoji.
        '\u{1100}'.. => 125,
        _ => 80,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(width("", NAME), 0);
        assert_eq!(cut("check-quorum", NAME, 120), "check-quorum");
        for text in ["wait-until-every-host-is-healthy", "überprüfe alle Ähren", "检查所有的服务器是否健康"]
        {
            let cut = cut(text, NAME, 100);
            assert!(cut.ends_with('…') && text.starts_with(cut.trim_end_matches('…')), "{cut}");
            assert!(width(&cut, NAME) <= 100, "{cut}");
        }
        assert_eq!(cut("text", NAME, 0), "…");
    }
}
