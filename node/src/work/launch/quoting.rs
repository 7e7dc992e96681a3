//! The forms that shells, URLs and JSON give a secret. Programs differ in the characters that they escape.

use std::collections::BTreeSet;

/// A longer value gets only the commonest forms, because each costs memory.
const VARIED_BYTES_MAX: usize = 1024;

/// Returns a secret, and the escaped forms in which JSON, URLs and shells may print it, without the quotes around
/// them.
pub(super) fn forms(value: &[u8]) -> BTreeSet<Vec<u8>> {
    // Nothing escapes these, and most tokens have no others.
    if value.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(byte)) {
        return [value.to_vec()].into();
    }
    let text = &*String::from_utf8_lossy(value);
    let json = serde_json::Value::from(text).to_string();
    let json = &json[1..json.len() - 1]; // Without its quotes.
    let mut forms = vec![text.to_owned(), json.to_owned(), percent_encode(value, "-._~", false)];
    if value.len() <= VARIED_BYTES_MAX {
        // JSON as PHP, Python and Go write it.
        let ascii = escape(json, |c| (!c.is_ascii()).then(|| unicode_escape(c)));
        forms.extend([
            ascii.replace('/', r"\/"),
            ascii,
            escape(json, |c| "<>&".contains(c).then(|| unicode_escape(c))),
        ]);
        // The characters that URL encoders leave as they are: RFC 3986, Python, JavaScript and HTML forms.
        for kept in ["-._~", "-._~/", "-._~!*'()", "-._*"] {
            let encoded = [false, true].map(|is_lower| percent_encode(value, kept, is_lower));
            forms.extend(encoded.into_iter().flat_map(|form| [form.replace("%20", "+"), form]));
        }
        // A shell trace (`set -x`) shows each of the forms above in single quotes, and escapes the quotes inside.
        let traced =
            forms.iter().flat_map(|form| [r"'\''", r#"'"'"'"#].map(|quote| form.replace('\'', quote)));
        forms.extend(Vec::from_iter(traced));
        // Double quotes, and `printf %q`.
        for special in ["\"$\\`", " !\"$&'()*,;<>?[\\]^`{|}"] {
            forms.push(escape(text, |c| special.contains(c).then(|| format!("\\{c}"))));
        }
        forms.extend([false, true].map(|is_ascii| escape(text, |c| ansi_c_escape(c, is_ascii))));
    }
    forms.into_iter().map(String::into_bytes).chain([value.to_vec()]).collect()
}

fn escape(text: &str, replacement: impl Fn(char) -> Option<String>) -> String {
    text.chars().map(|c| replacement(c).unwrap_or_else(|| c.into())).collect()
}

fn percent_encode(value: &[u8], kept: &str, is_lower: bool) -> String {
    let encode = |byte: &u8| match char::from(*byte) {
        c if c.is_ascii_alphanumeric() || kept.contains(c) => c.into(),
        _ if is_lower => format!("%{byte:02x}"),
        _ => format!("%{byte:02X}"),
    };
    value.iter().map(encode).collect()
}

fn unicode_escape(c: char) -> String {
    c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect()
}

/// The escape sequence of a character in bash's `$'…'`; `None` if it needs none. `is_ascii`: whether the locale has
/// only ASCII characters.
fn ansi_c_escape(c: char, is_ascii: bool) -> Option<String> {
    match c {
        '\t' | '\n' | '\r' | '\'' | '\\' => Some(c.escape_default().to_string()),
        _ if c.is_control() || (is_ascii && !c.is_ascii()) => {
            Some(c.to_string().bytes().map(|byte| format!("\\{byte:03o}")).collect())
        }
        _ => None,
    }
}
