//! Rewrites serde's messages about a configuration file without names of Rust types.

use capstan_formats::text_file::wrong_value::{self, Format};

/// Rewrites an error message of the TOML parser in plain words. A message that it does not recognise stays as it is.
pub(super) fn plain(message: &str) -> String {
    let message = message.trim_end();
    if let Some(rest) = message.strip_prefix("unknown field ") {
        return unknown_key(rest).unwrap_or_else(|| message.to_owned());
    }
    if let Some(name) = message.strip_prefix("missing field ") {
        return format!("{name} is missing");
    }
    if message == "invalid socket address syntax" {
        return "not an address: expected IP:PORT, such as 127.0.0.1:8641".to_owned();
    }
    wrong_value::reworded(message, Format::Toml).unwrap_or_else(|| message.to_owned())
}

/// Rewrites the rest of the message about an unknown field, which serde writes as: `a`, expected one of `b`, `c`
fn unknown_key(rest: &str) -> Option<String> {
    // Every second piece is between backticks.
    let names: Vec<_> = rest.split('`').skip(1).step_by(2).collect();
    let (unknown, known) = names.split_first()?;
    let likeness = |name: &str| strsim::jaro_winkler(unknown, name);
    let nearest = known.iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
    let suggestion = nearest.map_or_else(String::new, |nearest| format!("; did you mean `{nearest}`?"));
    Some(format!("unknown key `{unknown}`{suggestion} (known here: {})", known.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_no_types() {
        let cases = [
            ("missing field `http`", "`http` is missing"),
            (
                "invalid type: string \"5\", expected u64",
                "found the text \"5\", expected a whole number, 0 or more: remove the quotes",
            ),
            (
                "unknown variant `xml`, expected `text` or `json`",
                "unknown value `xml`: expected `text` or `json`",
            ),
            ("something new", "something new"),
        ];
        for (message, expected) in cases {
            assert_eq!(plain(message), expected);
        }
    }
}
