//! The text that finds requests. It has the filters of `capstan request ls`, such as
//! `type:stop-host state:FAIL,STOPPED arg:host=db7 since:2h`, or the first characters of an id.

use serde_json::Value;

use super::{arg, when};
use crate::{
    spin_cycle::{RequestFilter, State, UtcTime},
    words::is_invisible,
};

/// The length of a request's id.
const ID_CHARS: usize = 20;

/// A parsed search for requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Search {
    /// The requests whose ids begin with these characters.
    Id(String),
    /// The requests that match all filters.
    Filter(RequestFilter),
}

impl Search {
    /// Reads a string. An empty one finds all requests. Quotes keep whitespace inside a value, as in a shell.
    ///
    /// # Errors
    /// A message that names the wrong word.
    pub fn parse(text: &str, now: UtcTime) -> Result<Self, String> {
        let words = split_words(text)?;
        if let [word] = &words[..]
            && !word.contains(':')
        {
            return parse_id_prefix(word);
        }
        let mut filter = RequestFilter::default();
        words.iter().try_for_each(|word| add_filter(&mut filter, word, now))?;
        Ok(Self::Filter(filter))
    }
}

/// Translates a search string such as `type:deploy` into the equivalent options of `capstan request ls`.
pub fn options(text: &str) -> String {
    let words = split_words(text).unwrap_or_default();
    let filters = words.iter().filter_map(|word| word.split_once(':'));
    filters.map(|(name, value)| format!(" --{}={}", quoted(name), quoted(value))).collect()
}

/// The command that starts a request with these args, each `NAME=TEXT` or `NAME:=JSON`.
pub fn start_command(request: &str, args: impl IntoIterator<Item = String>) -> String {
    let words: Vec<String> = [request.to_owned()].into_iter().chain(args).collect();
    // A name in a spec must not become an option, such as `--addr=`.
    let end_of_options = if words.iter().any(|word| word.starts_with('-')) { " --" } else { "" };
    let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
    format!("capstan request start{end_of_options} {}", words.join(" "))
}

/// Quotes `text` as a shell would need it, so that it is one word of a search. Plain text stays as it is.
pub fn search_word(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "._-=:,/@%+".contains(c);
    // zsh expands a leading `=`.
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r#"'"'"'"#))
}

/// Quotes the text as one word for a shell. Text with invisible characters gets the form `$'…'`, with octal escapes.
/// Every command that users may paste quotes its strings with this.
pub fn quoted(text: &str) -> String {
    if !text.contains(is_invisible) {
        return search_word(text);
    }
    // A terminal acts on pasted control characters even within quotes. A shell without `$'…'` still reads
    // this as one word, because it has no inner quote.
    let escaped = text.chars().map(|c| {
        let needs_escape = is_invisible(c) || matches!(c, '\'' | '\\');
        let character = c.to_string();
        if needs_escape { character.bytes().map(|byte| format!("\\{byte:03o}")).collect() } else { character }
    });
    format!("$'{}'", escaped.collect::<String>())
}

/// Reads a state in any case.
///
/// # Errors
/// A message with all states.
pub fn parse_state(text: &str) -> Result<State, String> {
    text.to_uppercase().parse().map_err(|_| {
        let names: Vec<&str> = State::ALL.into_iter().map(State::name).collect();
        format!("not a state; use one of {}", names.join(", "))
    })
}

/// Reads an arg as `capstan request start` does. The cluster can search only strings.
///
/// # Errors
/// A message with the right form.
pub fn parse_arg(text: &str) -> Result<(String, String), String> {
    let (name, value) = arg::parse(text)?;
    match value {
        Value::String(value) => Ok((name, value)),
        other => Err(format!("only string args can be searched, and {other} is not a string")),
    }
}

fn parse_id_prefix(word: &str) -> Result<Search, String> {
    let digits = word.to_ascii_lowercase();
    if digits.len() <= ID_CHARS && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'v')) {
        return Ok(Search::Id(digits));
    }
    Err(format!("{word} does not begin an id; for requests of a type, use type:{}", search_word(word)))
}

/// Parses a word such as `type:stop-host`, and adds it to `filter`. An error begins with the word.
fn add_filter(filter: &mut RequestFilter, word: &str, now: UtcTime) -> Result<(), String> {
    // A word without a colon gets an empty name, which is no filter.
    let (name, value) = word.split_once(':').unwrap_or(("", word));
    let moment = || when::parse(value).map(|when| when.from(now));
    let added = match name {
        _ if value.is_empty() => Err("a value must follow the colon".to_owned()),
        "type" => set_once(&mut filter.kind, value.to_owned()),
        "user" => set_once(&mut filter.user, value.to_owned()),
        "since" => moment().and_then(|since| set_once(&mut filter.since, since)),
        "until" => moment().and_then(|until| set_once(&mut filter.until, until)),
        "arg" => parse_arg(value).map(|arg| filter.args.push(arg)),
        "state" => {
            let states = value.split(',').map(parse_state).collect::<Result<Vec<_>, _>>();
            states.map(|states| filter.states.extend(states))
        }
        _ => Err("not a filter; use type:, state:, user:, arg:, since: or until:".to_owned()),
    };
    added.map_err(|reason| format!("{word}: {reason}"))
}

fn set_once<T>(filter: &mut Option<T>, value: T) -> Result<(), String> {
    match filter.replace(value) {
        None => Ok(()),
        Some(_) => Err("only one filter of this name is allowed".to_owned()),
    }
}

/// Splits a search at whitespace outside of quotes. It fails if a quote is not closed.
fn split_words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut open_quote = None;
    for c in text.chars() {
        match open_quote {
            Some(open) if open == c => open_quote = None,
            None if matches!(c, '"' | '\'') => {
                open_quote = Some(c);
                // Two quotes alone are an empty word.
                word.get_or_insert_default();
            }
            None if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    if let Some(open) = open_quote {
        return Err(format!("a second {open} is missing"));
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> UtcTime {
        UtcTime::parse("2026-11-20T14:00:00Z").unwrap()
    }

    fn filter(text: &str) -> RequestFilter {
        match Search::parse(text, now()) {
            Ok(Search::Filter(filter)) => filter,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn filters_are_those_of_the_command_line() {
        assert_eq!(filter(" "), RequestFilter::default());
        let text = "type:stop-host state:fail,STOPPED state:RUNNING user:ann arg:host=db7 arg:note='a \"b\"' \
                    since:2h until:'2026-11-20 13:30'";
        let arg = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let expected = RequestFilter {
            kind: Some("stop-host".to_owned()),
            user: Some("ann".to_owned()),
            states: vec![State::Fail, State::Stopped, State::Running],
            args: vec![arg("host", "db7"), arg("note", "a \"b\"")],
            since: UtcTime::parse("2026-11-20T12:00:00Z"),
            until: UtcTime::parse("2026-11-20T13:30:00Z"),
            ..RequestFilter::default()
        };
        assert_eq!(filter(text), expected);
        let same = " --type=stop-host --state=fail,STOPPED --state=RUNNING --user=ann --arg=host=db7 \
                    --arg='note=a \"b\"' --since=2h --until='2026-11-20 13:30'";
        assert_eq!(options(text), same);
    }

    #[test]
    fn a_single_word_begins_an_id() {
        for (text, id) in [("dc05", "dc05"), (" DC05ckj8di16o61bq710 ", "dc05ckj8di16o61bq710")] {
            assert_eq!(Search::parse(text, now()), Ok(Search::Id(id.to_owned())));
            assert_eq!(options(text), "");
        }
    }

    #[test]
    fn a_wrong_word_is_named_with_the_remedy() {
        let cases = [
            ("stop-host", "stop-host does not begin an id; for requests of a type, use type:stop-host"),
            ("dc05ckj8di16o61bq7100", "does not begin an id"),
            ("dc05 type:x", "dc05: not a filter; use type:, "),
            ("typ:x", "typ:x: not a filter; use type:, "),
            ("type:", "type:: a value must follow the colon"),
            ("type:a type:b", "type:b: only one filter of this name"),
            ("state:FAIL,BAD", "state:FAIL,BAD: not a state; use one of UNKNOWN, "),
            ("arg:host", "arg:host: an arg is NAME=TEXT"),
            ("since:soon", "since:soon: not a time; give "),
            ("arg:note='a b", "a second ' is missing"),
        ];
        for (text, message) in cases {
            let error = Search::parse(text, now()).unwrap_err();
            assert!(error.contains(message), "{text}: {error}");
        }
    }

    #[test]
    fn args_are_written_as_for_start() {
        let found = |name: &str, value: &str| Ok((name.to_owned(), value.to_owned()));
        assert_eq!(parse_arg("n=5"), found("n", "5"));
        assert_eq!(parse_arg("filter=a=b"), found("filter", "a=b"));
        assert_eq!(parse_arg(r#"n:="5""#), found("n", "5"));
        for (json, value) in [("n:=5", "5"), ("n:=[1]", "[1]"), ("n:=null", "null")] {
            let expected = format!("only string args can be searched, and {value} is not a string");
            assert_eq!(parse_arg(json), Err(expected), "{json}");
        }
    }

    #[test]
    fn a_quoted_text_is_one_word() {
        for text in ["plain-1.2", "", "a b", "it's", "'", "\"'\"", "$(x)", "a\nb", "</a><script>", "ä~"] {
            assert_eq!(split_words(&search_word(text)), Ok(vec![text.to_owned()]), "{text}");
        }
        assert_eq!(search_word("$HOME"), "'$HOME'");
        assert_eq!(search_word("it's"), r#"'it'"'"'s'"#);
    }

    #[test]
    fn a_shell_reads_a_quoted_text_as_it_was() {
        let texts = ["a", "", "=ls", "it's $(x) `y` \\ !z *", "~", "a\nb'\\", "\x1b[201~\x031", "ä\u{202e}"];
        for text in texts {
            let word = quoted(text);
            assert!(!word.contains(is_invisible), "{word}");
            let shell =
                std::process::Command::new("bash").args(["-c", &format!("printf '[%s]' {word}")]).output();
            assert_eq!(String::from_utf8(shell.unwrap().stdout).unwrap(), format!("[{text}]"));
        }
    }

    #[test]
    fn a_name_in_a_spec_does_not_become_an_option() {
        assert_eq!(start_command("a b", ["c=d".to_owned()]), "capstan request start 'a b' c=d");
        assert_eq!(start_command("a", ["--addr=x".to_owned()]), "capstan request start -- a --addr=x");
    }
}
