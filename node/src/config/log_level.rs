//! Accepts log levels under their usual names.
//!
//! `EnvFilter` takes an unknown level for the name of a module. With `warning` alone it would log nothing.

use tracing_subscriber::EnvFilter;

/// The levels, each with its other names. `EnvFilter` knows the numbers too.
const LEVELS: [(&str, &[&str]); 6] = [
    ("off", &["none", "0"]),
    ("error", &["err", "critical", "crit", "fatal", "1"]),
    ("warn", &["warning", "2"]),
    ("info", &["notice", "information", "3"]),
    ("debug", &["4"]),
    ("trace", &["5"]),
];

/// Crates whose names may have no level. Then the log has all their lines.
const CRATES: [&str; 8] = ["capstan", "h2", "hyper", "openraft", "reqwest", "rustls", "ureq", "warp"];

/// Turns the text of `log.level` into a filter for `EnvFilter`.
///
/// # Errors
/// A part of it is neither a level nor a module with a level.
pub(super) fn understand(text: &str) -> Result<String, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let filter = parts.map(understand_part).collect::<Result<Vec<_>, _>>()?.join(",");
    if filter.is_empty() {
        return Err(format!("it has no level; use one of {}", names()));
    }
    match EnvFilter::builder().parse(&filter) {
        Ok(_) => Ok(filter),
        Err(error) => Err(format!("{error}; use one of {}", names())),
    }
}

/// Whether earlier versions accepted this text. They took any word for a module, and logged that module
/// alone.
pub(super) fn was_taken(text: &str) -> bool {
    EnvFilter::builder().parse(text).is_ok()
}

fn understand_part(part: &str) -> Result<String, String> {
    match part.rsplit_once('=') {
        // The `=` is one of a span's fields, as in `capstan_node[call{id=1}]`.
        Some((_, behind)) if behind.contains(']') => Ok(part.to_owned()),
        Some((module, word)) => match level(word.trim()) {
            Some(level) => Ok(format!("{}={level}", module.trim())),
            None => Err(unknown(word.trim())),
        },
        // A module without a level: all its lines.
        None if is_module(part) => Ok(part.to_owned()),
        None => level(part).map(str::to_owned).ok_or_else(|| unknown(part)),
    }
}

/// Whether a word can only be the name of a module or a span, not a misspelt level.
fn is_module(word: &str) -> bool {
    word.contains(['_', ':', '[']) || CRATES.iter().any(|part| word.starts_with(part))
}

fn level(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let found = LEVELS.iter().find(|(name, others)| *name == word || others.contains(&&*word));
    found.map(|(name, _)| *name)
}

fn unknown(word: &str) -> String {
    format!(
        "\"{word}\" is not a level; use one of {}, or set that of a module, as in warn,capstan_node=debug",
        names()
    )
}

fn names() -> String {
    LEVELS.map(|(name, _)| name).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_understood_by_their_usual_names() {
        let cases = [
            ("info", "info"),
            ("warning", "warn"),
            (" WARN ", "warn"),
            ("Critical", "error"),
            ("warning,capstan_node=DEBUG", "warn,capstan_node=debug"),
            ("info, capstan_node::work::cell = warning,", "info,capstan_node::work::cell=warn"),
            ("warn,capstan_node", "warn,capstan_node"),
            ("2,openraft", "warn,openraft"),
            ("info,capstan_node[call{id=1}]", "info,capstan_node[call{id=1}]"),
            ("warn,openraft,hyper_util::client", "warn,openraft,hyper_util::client"),
        ];
        for (text, expected) in cases {
            assert_eq!(understand(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_unknown_level_is_refused_with_the_list() {
        for text in ["loud", "debgu", "capstan=loud", "info,verbose", "", " , ", "info=", "5.5"] {
            let error = understand(text).expect_err(text);
            assert!(error.contains("off, error, warn, info, debug, trace"), "{text}: {error}");
        }
    }
}
