//! Checks the args of a request in the steps format against their declarations.

use std::sync::Arc;

use regex_lite::RegexBuilder;
use serde_json::Value;

use crate::requests::{
    build::graph::BuildError,
    command::RequestArg,
    json::{self, JsonMap, JsonText},
    spec::{ArgKind, Sequence, did_you_mean},
};

/// The longest value that is compared with a pattern, in bytes.
const MATCHED_BYTES_MAX: usize = 32 * 1024;

/// The values that an arg accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArgRules {
    pub value_type: ArgType,
    /// Empty for any value. For a list, they apply to each element.
    pub choices: Vec<Arc<str>>,
    /// A regular expression for the whole value, or for each element of a list.
    pub pattern: Option<Arc<str>>,
}

/// The declared type of an arg of a request in the steps format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ArgType {
    #[default]
    String,
    Number,
    Boolean,
    List,
}

impl ArgType {
    pub const ALL: [Self; 4] = [Self::String, Self::Number, Self::Boolean, Self::List];

    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::List => "list",
        }
    }

    /// Converts a value to this type, or returns `None` if it does not fit. Forms and `spinc` send only strings, so a
    /// string is parsed as JSON if another type is wanted.
    fn convert(self, value: &JsonText) -> Option<JsonText> {
        match (self, value.to_value()) {
            (Self::String, Value::Number(_) | Value::Bool(_) | Value::Array(_) | Value::Object(_)) => {
                Some(JsonText::string(value.as_str()))
            }
            (Self::String, Value::String(_))
            | (Self::Number, Value::Number(_))
            | (Self::Boolean, Value::Bool(_))
            | (Self::List, Value::Array(_)) => Some(value.clone()),
            (_, Value::String(text)) => {
                let inner = JsonText::try_from(Arc::from(text.trim())).ok()?;
                let is_string_again = inner.to_text().is_some();
                if is_string_again { None } else { self.convert(&inner) }
            }
            _ => None,
        }
    }
}

impl ArgRules {
    /// Compiles a pattern so that it matches only whole values.
    ///
    /// # Errors
    /// The pattern is not a regular expression.
    pub fn matcher(pattern: &str) -> Result<regex_lite::Regex, regex_lite::Error> {
        let build = |pattern: &str| RegexBuilder::new(pattern).size_limit(64 * 1024).build();
        // Check it alone first, because `a)|(b` would be valid inside the group.
        build(pattern)?;
        build(&format!("^(?:{pattern})$"))
    }
}

/// An arg that violates its rules. The message continues a sentence that begins with the arg.
#[derive(Debug, thiserror::Error)]
pub enum InvalidArg {
    #[error("is {0}: expected {1}")]
    Type(String, &'static str),
    #[error("is nested more than {} levels deep", json::DEPTH_MAX)]
    TooDeep,
    #[error("contains the character NUL")]
    Nul,
    #[error(transparent)]
    Pattern(#[from] regex_lite::Error),
    #[error("is {0}: expected one of {choices}", choices = .1.join(", "))]
    NotAChoice(String, Vec<Arc<str>>),
    #[error("is {0}: expected a value that matches {1}")]
    NoMatch(String, Arc<str>),
}

/// Converts a value to the type of its arg, checks it against the choices and the pattern, and returns it.
pub fn check_arg(rules: &ArgRules, value: &JsonText) -> Result<JsonText, InvalidArg> {
    let excerpt = |value: &JsonText| value.as_str()[..value.as_str().floor_char_boundary(100)].to_owned();
    let value = rules.value_type.convert(value).ok_or_else(|| {
        let expected = match rules.value_type {
            ArgType::String => "a string",
            ArgType::Number => "a number",
            ArgType::Boolean => "true or false",
            ArgType::List => r#"a list such as ["a","b"]"#,
        };
        InvalidArg::Type(excerpt(value), expected)
    })?;

    if json::depth(value.as_str()) > json::DEPTH_MAX {
        return Err(InvalidArg::TooDeep);
    }
    if rules.value_type == ArgType::String && value.to_plain().contains('\0') {
        return Err(InvalidArg::Nul);
    }

    if rules.choices.is_empty() && rules.pattern.is_none() {
        return Ok(value);
    }
    let matcher = rules.pattern.as_deref().map(ArgRules::matcher).transpose()?;
    // The rules apply to each element of a list, and to any other value as a whole.
    let elements = value.elements().unwrap_or_else(|_| vec![value.clone()]);
    for element in elements {
        let text = element.to_plain();
        if !rules.choices.is_empty() && rules.choices.iter().all(|choice| **choice != text) {
            return Err(InvalidArg::NotAChoice(excerpt(&element), rules.choices.clone()));
        }
        if let Some((pattern, matcher)) = rules.pattern.as_ref().zip(matcher.as_ref())
            && (text.len() > MATCHED_BYTES_MAX || !matcher.is_match(&text))
        {
            return Err(InvalidArg::NoMatch(excerpt(&element), pattern.clone()));
        }
    }
    Ok(value)
}

/// Checks the given args against their declarations, fills in defaults, and returns the args to store. The error
/// lists the wrong and missing args, and up to ten unknown ones.
pub(super) fn record(sequence: &Sequence, given: &JsonMap) -> Result<Vec<RequestArg>, BuildError> {
    let names = || sequence.args.iter().map(|arg| &*arg.name);
    let unknown = given.keys().filter(|name| names().all(|known| known != &***name)).take(10);
    let mut problems: Vec<String> =
        unknown.map(|name| format!("there is no arg '{name}'{}", did_you_mean(name, names()))).collect();

    let mut recorded: Vec<RequestArg> = Vec::new();
    for arg in &sequence.args {
        let value = given.get(&arg.name).filter(|value| value.as_str() != "null");
        let Some(value_or_default) = value.cloned().or_else(|| arg.default.as_deref().map(JsonText::string))
        else {
            problems.push(BuildError::RequiredArgMissing(arg.name.clone()).to_string());
            continue;
        };
        // Positions are counted separately for each kind of arg.
        let pos = recorded.last().filter(|last| last.kind == arg.kind).map_or(0, |last| last.pos + 1);
        match check_arg(arg.rules.as_ref().unwrap_or(&ArgRules::default()), &value_or_default) {
            Err(problem) => problems.push(format!("arg '{}' {problem}", arg.name)),
            Ok(checked) => recorded.push(RequestArg {
                pos,
                name: arg.name.clone(),
                desc: arg.desc.clone(),
                kind: arg.kind,
                given: value.is_some(),
                default: if arg.kind == ArgKind::Optional { arg.default.clone() } else { None },
                value: checked,
            }),
        }
    }
    if problems.is_empty() { Ok(recorded) } else { Err(BuildError::Invalid(problems.join("; "))) }
}
