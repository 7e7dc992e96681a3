//! Strings and values with expressions in them.
//!
//! The linter splits an author's string into text and expressions, once. Rendering only concatenates, so a
//! value that contains `${{` stays text.

use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::{
    StepError, SyntaxError,
    expression::{Expression, Scope, VALUE_BYTES_MAX, without_strings},
};
use crate::requests::json::{JsonMap, JsonText};

/// The bytes of a value that a URL encodes: all but the unreserved characters of RFC 3986.
pub(super) const IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A string with embedded expressions, parsed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template(Vec<Part>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    Text(Arc<str>),
    Expression(Expression),
}

/// A JSON value whose strings are templates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Data {
    Literal(JsonText),
    /// A string. If it is one expression, the value keeps its type.
    Text(Template),
    /// As `Text`, but values in the path and the query are percent-encoded.
    Url(Template),
    List(Vec<Data>),
    Mapping(Vec<(Arc<str>, Data)>),
}

impl Template {
    /// A string that is never scanned for expressions.
    pub fn literal(text: &str) -> Self {
        Self(vec![Part::Text(text.into())])
    }

    /// Splits a string into text and `${{ … }}` expressions, and parses the expressions.
    pub fn parse(mut text: &str) -> Result<Self, SyntaxError> {
        let mut parts = Vec::new();
        while let Some((before, rest)) = text.split_once("${{") {
            let end = closing_braces(rest).ok_or(SyntaxError::Unclosed)?;
            if !before.is_empty() {
                parts.push(Part::Text(before.into()));
            }
            parts.push(Part::Expression(Expression::parse(&rest[..end])?));
            text = &rest[end + 2..];
        }
        if !text.is_empty() {
            parts.push(Part::Text(text.into()));
        }
        Ok(Self(parts))
    }

    pub fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.0.iter().filter_map(|part| match part {
            Part::Expression(expression) => Some(expression),
            Part::Text(_) => None,
        })
    }

    /// The expression, if the string has nothing else.
    pub fn only_expression(&self) -> Option<&Expression> {
        match &self.0[..] {
            [Part::Expression(expression)] => Some(expression),
            _ => None,
        }
    }

    /// # Errors
    /// An expression fails, or the string is too long.
    pub fn render(&self, scope: &Scope) -> Result<String, StepError> {
        self.render_with(|_, part| Ok(part.text(scope)?))
    }

    /// Renders a URL. Values in the path, the query or the fragment are percent-encoded. Earlier ones are inserted as
    /// they are, so that a value can be the whole URL, its beginning or its host.
    pub fn render_url(&self, scope: &Scope) -> Result<String, StepError> {
        self.render_with(|before, expression| {
            let value = expression.text(scope)?;
            let behind_scheme = before.split_once("://").map_or(before, |(_, rest)| rest);
            if !behind_scheme.contains(['/', '?', '#']) {
                return Ok(value);
            }
            // Refuse `.` and `..` in the path: even percent-encoded, they would change it.
            if matches!(&*value, "." | "..") && !behind_scheme.contains(['?', '#']) {
                return Err(StepError::DotSegment(value));
            }
            Ok(utf8_percent_encode(&value, IN_URL).to_string())
        })
    }

    /// Renders the template, and replaces each expression with the string that `insert` returns for it. `insert` also
    /// gets the output so far.
    pub(super) fn render_with(
        &self,
        mut insert: impl FnMut(&str, &Expression) -> Result<String, StepError>,
    ) -> Result<String, StepError> {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(part) => text.push_str(part),
                Part::Expression(part) => text.push_str(&insert(&text, part)?),
            }
            check_size(&text)?;
        }
        Ok(text)
    }
}

/// The offset of the `}}` that ends an expression: the first outside of strings and mappings.
fn closing_braces(rest: &str) -> Option<usize> {
    // Search only the first 8 KiB, which is far more than the longest expression.
    let code = without_strings(&rest[..rest.floor_char_boundary(8 * 1024)]);
    let mut depth = 0_usize;
    for (at, c) in code.char_indices() {
        match c {
            '}' if depth == 0 && code[at..].starts_with("}}") => return Some(at),
            '}' => depth = depth.saturating_sub(1),
            '{' => depth += 1,
            _ => {}
        }
    }
    None
}

fn check_size(text: &str) -> Result<(), StepError> {
    if text.len() > VALUE_BYTES_MAX {
        return Err(StepError::ValueTooLarge);
    }
    Ok(())
}

impl Data {
    pub fn expressions(&self) -> Vec<&Expression> {
        match self {
            Self::Literal(_) => Vec::new(),
            Self::Text(text) | Self::Url(text) => text.expressions().collect(),
            Self::List(list) => list.iter().flat_map(Self::expressions).collect(),
            Self::Mapping(fields) => fields.iter().flat_map(|(_, field)| field.expressions()).collect(),
        }
    }

    /// The fields of a mapping; none for other values.
    pub fn fields(&self) -> &[(Arc<str>, Self)] {
        match self {
            Self::Mapping(fields) => fields,
            _ => &[],
        }
    }

    /// One field of a mapping.
    pub(crate) fn field(&self, name: &str) -> Option<&Self> {
        self.fields().iter().find(|(key, _)| **key == *name).map(|(_, value)| value)
    }

    /// # Errors
    /// An expression fails, or the value is too large.
    pub fn render(&self, scope: &Scope) -> Result<JsonText, StepError> {
        let mut json = String::new();
        self.write(scope, &mut json)?;
        Ok(JsonText::try_from(Arc::from(json))?)
    }

    /// As [`Self::render`], for each field of a mapping.
    pub fn render_fields(&self, scope: &Scope) -> Result<JsonMap, StepError> {
        Ok(self.render(scope)?.fields().unwrap_or_default())
    }

    /// Evaluates the value, and appends it to `json`. A string that is a single expression keeps the type of its
    /// value.
    fn write(&self, scope: &Scope, json: &mut String) -> Result<(), StepError> {
        match self {
            Self::Literal(value) => json.push_str(value.as_str()),
            Self::Text(text) => match text.only_expression() {
                Some(expression) => json.push_str(expression.evaluate(scope)?.as_str()),
                None => json.push_str(JsonText::string(&text.render(scope)?).as_str()),
            },
            Self::Url(url) => json.push_str(JsonText::string(&url.render_url(scope)?).as_str()),
            Self::List(list) => {
                json.push('[');
                for (number, element) in list.iter().enumerate() {
                    if number > 0 {
                        json.push(',');
                    }
                    element.write(scope, json)?;
                }
                json.push(']');
            }
            Self::Mapping(fields) => {
                json.push('{');
                for (number, (name, field)) in fields.iter().enumerate() {
                    if number > 0 {
                        json.push(',');
                    }
                    json.push_str(JsonText::string(name).as_str());
                    json.push(':');
                    field.write(scope, json)?;
                }
                json.push('}');
            }
        }
        check_size(json)
    }
}
