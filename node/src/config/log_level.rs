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

/// The modules of `capstan_node` that log and have moved since 0.3.0: the old parent, the new one, and their names. `old>new`
/// is one that was also renamed. The first match counts.
const MOVED: [(&str, &str, &str); 14] = [
    ("", "work::", "cell::host>cell::local executor::host>executor::local"),
    ("instance::", "work::instance::", "host>processes steps>actions"),
    ("", "work::", "cell exec executor images instance jobs usage_history"),
    ("", "net::", "dns gateway keyring link peer_net>peer tls worker"),
    ("", "rpc::", "live_status peer_spans>spans peers_answered>dispatch"),
    ("", "", "telemetry>config::telemetry traces>actors::traces"),
    ("", "server::shutdown::", "leave lost"),
    ("", "server::specs::", "specs_dir>directory specs_seed>seed"),
    ("actors::", "actors::", "cell>host::cell placed>host::placed request>owner::request leadership>leader"),
    (
        "actors::",
        "actors::leader::",
        "auctioneer converger liveness placer proposals resolver scheduler steward",
    ),
    ("server::", "server::", "callers>http host>work_parts page>metrics worker_join>worker::join"),
    ("server::", "server::shutdown::", "server_role signals stopping"),
    ("server::", "server::startup::", "addresses data descriptors founding>bootstrap joining listeners"),
    ("server::", "server::startup::", "preparing restoring serving space storage work"),
];

/// Why a configured log level is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LevelError {
    #[error("it has no level; use one of {}", names())]
    Empty,
    #[error("{0}; use one of {all}", all = names())]
    Syntax(String),
    #[error("\"{0}\" is not a level; use one of {all}, or set that of a module, as in warn,capstan_node=debug", all = names())]
    Unknown(String),
}

/// Turns the text of `log.level` into a filter for `EnvFilter`.
///
/// # Errors
/// A part of it is neither a level nor a module with a level.
pub(super) fn to_filter(text: &str) -> Result<String, LevelError> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let filter = parts.map(|part| to_directive(&relocate(part))).collect::<Result<Vec<_>, _>>()?.join(",");
    if filter.is_empty() {
        return Err(LevelError::Empty);
    }
    match EnvFilter::builder().parse(&filter) {
        Ok(_) => Ok(filter),
        Err(error) => Err(LevelError::Syntax(error.to_string())),
    }
}

/// Whether earlier versions accepted this text. They took any word for a module, and logged that module
/// alone.
pub(super) fn was_accepted_before(text: &str) -> bool {
    EnvFilter::builder().parse(text).is_ok()
}

/// Rewrites a filter directive that names the old path of a module in [`MOVED`], so that it names the present path.
fn relocate(directive: &str) -> String {
    let Some(module) = directive.strip_prefix("capstan_node::") else { return directive.to_owned() };
    for (old_parent, new_parent, names) in MOVED {
        let Some(path) = module.strip_prefix(old_parent) else { continue };
        // An entry is `name`, or `old>new` if the module was also renamed.
        for name in names.split(' ') {
            let (old, new) = name.split_once('>').unwrap_or((name, name));
            let Some(rest) = path.strip_prefix(old) else { continue };
            let is_whole_name = rest.is_empty() || rest.starts_with([':', '=', '[', ' ']);
            if is_whole_name {
                return format!("capstan_node::{new_parent}{new}{rest}");
            }
        }
    }
    directive.to_owned()
}

/// Gives the level in a filter directive the name that `EnvFilter` knows: `h2=warning` becomes `h2=warn`.
fn to_directive(directive: &str) -> Result<String, LevelError> {
    match directive.rsplit_once('=') {
        // The `=` is one of a span's fields, as in `capstan_node[call{id=1}]`.
        Some((_, after_equals)) if after_equals.contains(']') => Ok(directive.to_owned()),
        Some((module, word)) => match level(word.trim()) {
            Some(level) => Ok(format!("{}={level}", module.trim())),
            None => Err(LevelError::Unknown(word.trim().to_owned())),
        },
        // A module without a level: all its lines.
        None if is_module(directive) => Ok(directive.to_owned()),
        None => level(directive).map(str::to_owned).ok_or_else(|| LevelError::Unknown(directive.to_owned())),
    }
}

/// Whether a word can only be the name of a module or a span, not a misspelt level.
fn is_module(word: &str) -> bool {
    word.contains(['_', ':', '[']) || CRATES.iter().any(|part| word.starts_with(part))
}

/// Returns the canonical name of the log level `word`, which may be an alias and may have any case.
fn level(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let found = LEVELS.iter().find(|(name, others)| *name == word || others.contains(&&*word));
    found.map(|(name, _)| *name)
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
            assert_eq!(to_filter(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn modules_keep_their_old_names() {
        for (old, new) in [
            ("cell=debug", "work::cell=debug"),
            ("cell::host", "work::cell::local"),
            ("peer_net::dialer=off", "net::peer::dialer=off"),
            ("server::worker=info", "server::worker=info"),
        ] {
            assert_eq!(to_filter(&format!("capstan_node::{old}")), Ok(format!("capstan_node::{new}")));
        }
        for (_, to, names) in MOVED {
            for name in names.split(' ').filter_map(|name| name.rsplit('>').next()) {
                let path = std::path::Path::new("src").join(format!("{to}{name}").replace("::", "/"));
                assert!(path.is_dir() || path.with_extension("rs").is_file(), "{to}{name} has moved again");
            }
        }
    }

    #[test]
    fn an_unknown_level_is_refused_with_the_list() {
        for text in ["loud", "debgu", "capstan=loud", "info,verbose", "", " , ", "info=", "5.5"] {
            let error = to_filter(text).expect_err(text).to_string();
            assert!(error.contains("off, error, warn, info, debug, trace"), "{text}: {error}");
        }
    }
}
