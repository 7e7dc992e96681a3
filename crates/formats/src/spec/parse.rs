//! The first phase of the linter: reads the sequences of all files.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Finding, Level, NOOP, Position, Rule,
    decode::{Problem, SpecReader},
    finding::Findings,
    grammar::Sequence,
    options::Mentions,
    sequence_options::{self, SequenceOptions},
    steps::{self, Texts},
};
use crate::{
    text_file::ParseError,
    yaml::{self, Document, Tree, Value, alias_bytes},
};

/// The content of all files.
#[derive(Debug)]
pub(super) struct ParsedSpecs {
    /// By name.
    pub(super) sequences: BTreeMap<Arc<str>, ParsedSequence>,
    /// The requests in the steps format, by name, each with its file; `None` if it has mistakes.
    pub(super) steps: BTreeMap<Arc<str>, (Arc<str>, Option<super::Sequence>)>,
    /// By file.
    pub(super) mentions: Vec<(Arc<str>, Mentions)>,
    /// See [`SpecReader::strict_level`].
    pub(super) strict_level: Level,
    /// The text of each file that could not be parsed; `None` for a file that could not be read at all.
    lost: Vec<Option<String>>,
}

/// Where specs come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpecSource<'a> {
    Push,
    /// One file of a directory. The others may define more request types.
    Alone,
    /// They are in use already, and may be older than some rules.
    Accepted,
    /// This file is in the steps format, and all others are its data.
    AdHoc(&'a str),
}

/// A sequence as written, with its position.
#[derive(Debug)]
pub(super) struct ParsedSequence {
    pub(super) name: Arc<str>,
    pub(super) file: Arc<str>,
    pub(super) at: Position,
    /// The part that could be read.
    pub(super) body: Sequence,
    /// Whether the whole sequence fits the grammar. Otherwise later checks skip it.
    pub(super) fits_grammar: bool,
    pub(super) options: SequenceOptions,
}

/// What the name of a called sequence in a spec resolves to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Callee<'a> {
    Defined(&'a ParsedSequence),
    /// The built-in sequence, which no file defines.
    Noop,
    /// Probably defined in a file that could not be parsed: it cannot be checked.
    Lost,
    Unknown,
}

impl ParsedSpecs {
    /// Whether a file defines this name, or a file with mistakes might.
    pub(super) fn may_define(&self, name: &str) -> bool {
        self.sequences.contains_key(name) || self.steps.contains_key(name) || !self.lost.is_empty()
    }

    fn file_of(&self, name: &str) -> Option<&Arc<str>> {
        if let Some(sequence) = self.sequences.get(name) {
            return Some(&sequence.file);
        }
        self.steps.get(name).map(|(file, _)| file)
    }

    /// Resolves the name of a called sequence. Only a branch of a conditional may name the built-in sequence.
    pub(super) fn callee(&self, name: &str) -> Callee<'_> {
        match self.sequences.get(name) {
            Some(defined) => Callee::Defined(defined),
            None if name == NOOP => Callee::Noop,
            None if self.lost.iter().any(|file| may_define(file.as_deref(), name)) => Callee::Lost,
            None => Callee::Unknown,
        }
    }
}

/// Whether a file that failed to parse may define the sequence `name`, because a line begins with that key. `text` is
/// `None` for a file that could not be read, which may define anything.
fn may_define(text: Option<&str>, name: &str) -> bool {
    let Some(text) = text else { return true };
    let begins_with_key = |line: &str| {
        let after_name = line.trim_start().trim_start_matches(['"', '\'']).strip_prefix(name);
        after_name.is_some_and(|rest| rest.trim_start_matches(['"', '\'']).trim_start().starts_with(':'))
    };
    text.lines().any(begins_with_key)
}

/// Reads all files in Spin Cycle's order, directory by directory. If two sequences have the same name, the first is
/// kept. A file that could not be read comes with the reason.
pub(super) fn parse<P: AsRef<str>, T: AsRef<str>>(
    files: impl IntoIterator<Item = (P, Result<T, ParseError>)>,
    source: SpecSource<'_>,
    findings: &mut Findings,
) -> ParsedSpecs {
    let mut files: Vec<_> = files.into_iter().collect();
    files.sort_by(|(a, _), (b, _)| a.as_ref().split('/').cmp(b.as_ref().split('/')));
    let texts: Texts<'_> =
        files.iter().filter_map(|(path, text)| Some((path.as_ref(), text.as_ref().ok()?.as_ref()))).collect();
    let strict_level = if source == SpecSource::Accepted { Level::Warning } else { Level::Error };
    let (sequences, steps, mentions, lost) = Default::default();
    let mut parsed = ParsedSpecs { sequences, steps, mentions, strict_level, lost };

    let alias_limit_errors = if source == SpecSource::Accepted {
        BTreeMap::new()
    } else {
        over_alias_limit(files.iter().map(|(path, _)| path.as_ref()), &texts)
    };
    let texts: Texts<'_> =
        texts.into_iter().filter(|(path, _)| !alias_limit_errors.contains_key(path)).collect();

    let spec_by_data_path = texts
        .iter()
        .flat_map(|(path, text)| steps::data_paths(path, text).into_iter().map(move |data| (data, *path)));
    let spec_by_data_path: BTreeMap<String, &str> = spec_by_data_path.collect();
    // A file is data if another spec lists it, or a directory above it.
    let is_data = |path: &str| match source {
        SpecSource::AdHoc(spec) => path != spec,
        _ => {
            let directories = path.match_indices('/').map(|(slash, _)| &path[..slash]);
            directories
                .chain([path])
                .any(|named| spec_by_data_path.get(named).is_some_and(|spec| *spec != path))
        }
    };

    for (path, text) in &files {
        let path = path.as_ref();
        match alias_limit_errors.get(path).or(text.as_ref().err()) {
            Some(error) => {
                findings.push(unreadable(path, error.clone()));
                parsed.lost.push(None);
            }
            None if is_data(path) => {}
            None => parse_file(path, (&texts, source), &mut parsed, findings),
        }
    }
    parsed
}

/// An error for each file whose YAML aliases, with those of the files before it, expand to too many bytes.
fn over_alias_limit<'a>(
    paths: impl Iterator<Item = &'a str>,
    texts: &Texts<'_>,
) -> BTreeMap<&'a str, ParseError> {
    let mut expanded = 0_usize;
    let mut refused = BTreeMap::new();
    for path in paths {
        let with_file = expanded.saturating_add(texts.get(path).map_or(0, |text| alias_bytes(text)));
        if with_file > super::ALIAS_BYTES_MAX {
            let reason = format!(
                "with this file, the YAML aliases of all specs expand to more than {} MiB; call a sequence \
                 instead of repeating large values",
                super::ALIAS_BYTES_MAX >> 20
            );
            refused.insert(path, ParseError { at: None, reason });
        } else {
            expanded = with_file;
        }
    }
    refused
}

/// The finding for a file that is not text, or not YAML.
fn unreadable(path: &str, ParseError { at, reason: message }: ParseError) -> Finding {
    let file = path.into();
    Finding { level: Level::Error, rule: Rule::Parse, file, at, sequence: None, node: None, message }
}

/// Parses one spec file, in the steps format or in that of Spin Cycle. Adds its sequences and mentions to `parsed`, and
/// its problems to `findings`.
fn parse_file(
    path: &str,
    (texts, source): (&Texts<'_>, SpecSource<'_>),
    parsed: &mut ParsedSpecs,
    findings: &mut Findings,
) {
    let text = texts[path];
    let Document { tree, tags, repeated, misread } = match yaml::read_leniently(text) {
        Ok(read) => read,
        Err(ParseError { at, reason }) => {
            // The hints are about the steps format.
            let is_sequences_format = text.contains("sequences:");
            let hint = match at.and_then(|at| line_of(text, at.line)) {
                Some(line) if !is_sequences_format => quoting_hint(line),
                _ => "",
            };
            findings.push(unreadable(path, ParseError { at, reason: reason + hint }));
            parsed.lost.push(Some(text.to_owned()));
            return;
        }
    };

    let mut reader = SpecReader::new(parsed.strict_level);
    let is_steps = steps::is_steps(&tree) || matches!(source, SpecSource::AdHoc(_));
    let file = Arc::<str>::from(path);
    let request = if is_steps {
        Some(steps::read(&mut reader, &tree, &tags, &file, texts))
    } else {
        read_sequences(&tree, &file, parsed, &mut reader);
        None
    };

    // The reader may have reported the same repeated key already.
    let is_reported = |at| reader.problems.iter().any(|problem| problem.at == at);
    match repeated.filter(|repeated| !is_reported(repeated.at)) {
        Some(repeated) if is_steps => {
            let message = format!("key '{}' is given twice; remove one", repeated.value);
            reader.fail(Rule::P1, repeated.at, message);
        }
        Some(repeated) => reader.repeated(repeated.at, &repeated.value),
        None => {}
    }
    for ParseError { at, reason } in misread {
        match is_steps {
            true => reader.fail(Rule::Parse, at.unwrap_or_default(), reason),
            false => reader.note(Level::Warning, at.unwrap_or_default(), reason),
        }
    }

    if let Some(request) = request {
        match parsed.file_of(&request.name) {
            Some(first) => reader.fail(
                Rule::P2,
                tree.at,
                format!("'{}' is already defined in {first}; set another 'name'", request.name),
            ),
            None => {
                let name = request.name.clone();
                let valid = (reader.failures == 0).then_some(request);
                parsed.steps.insert(name, (file.clone(), valid));
            }
        }
    }
    for Problem { level, rule, at, sequence, node, message } in reader.problems {
        findings.push(Finding { level, rule, file: file.clone(), at: Some(at), sequence, node, message });
    }
    parsed.mentions.push((file, reader.mentions));
}

/// Returns advice on quoting for a line of a steps file that is not valid YAML, or an empty string.
fn quoting_hint(line: &str) -> &'static str {
    let value = line.split_once(": ").map_or("", |(_, value)| value.trim_start());
    if value.contains("{{") {
        "; write an expression as \"${{ args.NAME }}\", in quotes"
    } else if line.trim_start().starts_with("- *") || line.contains("[*") || line.contains(", *") {
        "; put a pattern in quotes, as in \"*.xml\""
    } else if value.starts_with(['*', '@', '[', '!', '"', '\'']) || value.contains(": ") {
        "; put the whole value in quotes, or after '|' on a line of its own"
    } else {
        ""
    }
}

/// The line with this number, counted from 1.
fn line_of(text: &str, number: u64) -> Option<&str> {
    let index = usize::try_from(number).ok()?.checked_sub(1)?;
    text.lines().nth(index)
}

/// Reads the sequences of a file in Spin Cycle's format into `parsed`. Reports and skips one whose name is taken.
fn read_sequences(tree: &Tree, file: &Arc<str>, parsed: &mut ParsedSpecs, reader: &mut SpecReader) {
    for (name, tree) in sequences(tree, reader) {
        let at = name.at;
        let name = Arc::<str>::from(name.value.as_str());
        // In specs that an older release accepted, a sequence wins over a steps file of the same name, as it did then.
        if parsed.strict_level == Level::Warning {
            parsed.steps.remove(&name);
        }
        if let Some(first) = parsed.file_of(&name) {
            reader.note(Level::Error, at, format!("sequence '{name}' is already defined in {first}"));
            continue;
        }

        reader.sequence = Some(name.clone());
        let errors_before = reader.errors;
        let body = reader.optional(tree, "sequences").unwrap_or_default();
        if matches!(tree.value, Value::Null) {
            reader.note(Level::Error, at, format!("sequence '{name}' is empty"));
        }
        let fits_grammar = reader.errors == errors_before;
        let options = sequence_options::read(reader, &name, tree, &body);
        reader.sequence = None;
        parsed.sequences.insert(
            name.clone(),
            ParsedSequence { name, file: file.clone(), at, body, fits_grammar, options },
        );
    }
}

/// Returns the name and the tree of each sequence in a file, and warns about its other top-level keys.
fn sequences<'t>(file: &'t Tree, reader: &mut SpecReader) -> Vec<(&'t yaml::Text, &'t Tree)> {
    const FIELD: &str = "sequences";
    let mut found = Vec::new();
    if matches!(file.value, Value::Null) {
        return found;
    }
    for (key, value) in reader.mapping(file, "file").unwrap_or_default() {
        if key.value == "jobs" && file.get(FIELD).is_none() {
            let message = "unknown field 'jobs' is ignored; write 'steps', a mapping from names to steps";
            reader.note(Level::Warning, key.at, message.to_owned());
        } else if key.value != FIELD {
            reader.report_unknown_key(
                key,
                if file.get(FIELD).is_some() { &[FIELD] } else { &[FIELD, "steps"] },
            );
        } else if !matches!(value.value, Value::Null) {
            found = reader.mapping(value, FIELD).unwrap_or_default();
        }
    }
    found
}
