//! Interpolation (compose-spec, `12-interpolation.md`) and files of variables (`05-services.md`, `env_file`).

use std::{collections::BTreeMap, path::Path};

use super::{Loader, Node, Value};
use crate::finding::{KeyLocation, KeyResult};

/// The most bytes that all variables of a stack expand to. Each line of a file can double a value.
pub(super) const EXPANDED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The deepest nesting of `${A:-${B:-…}}`.
const DEPTH_MAX: usize = 32;
const LITERAL_DOLLAR: &str = "write ${NAME}, ${NAME:-DEFAULT} or ${NAME:?MESSAGE}, or $$ for a dollar sign";

/// Environment variables by name, as used to interpolate compose files.
pub(crate) type Variables = BTreeMap<String, String>;

/// The interpolation of one value.
struct Interpolation<'a> {
    loader: &'a Loader<'a>,
    variables: &'a Variables,
    /// The variables of earlier lines. Those of the stack take precedence.
    earlier: &'a Variables,
    at: &'a KeyLocation,
}

impl Interpolation<'_> {
    /// Replaces each `$NAME` and `${…}` with its value, and `$$` with `$`. `depth` counts the enclosing `${…}`.
    fn expand(&self, mut rest: &str, depth: usize) -> KeyResult<String> {
        let mut expanded = String::new();
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            let (name, after_name) = split_name(after);
            let (value, after_value) = if let Some(braced) = after.strip_prefix('{') {
                let end =
                    closing_brace(braced).ok_or_else(|| self.at.error("${ is not closed", LITERAL_DOLLAR))?;
                (self.substitute(&braced[..end], depth)?, &braced[end + 1..])
            } else if name.is_empty() {
                ("$".to_owned(), after.strip_prefix('$').unwrap_or(after))
            } else {
                (self.substitute(name, depth)?, after_name)
            };
            expanded.push_str(&value);
            rest = after_value;
        }
        Ok(expanded + rest)
    }

    /// Evaluates what stands between `${` and `}`.
    fn substitute(&self, expression: &str, depth: usize) -> KeyResult<String> {
        let (name, rest) = split_name(expression);
        let invalid = || self.at.error(format!("${{{name}…}} is not a valid interpolation"), LITERAL_DOLLAR);
        if name.is_empty() || depth > DEPTH_MAX {
            return Err(invalid());
        }
        let value = self.variables.get(name).or_else(|| self.earlier.get(name));
        // With a colon, as in `${NAME:-DEFAULT}`, an empty value counts as not set.
        let (operation, value) = match rest.strip_prefix(':') {
            Some(operation) => (operation, value.filter(|value| !value.is_empty())),
            None => (rest, value),
        };
        match (operation.split_at_checked(1), value) {
            // In a step an unset variable is an error: a checkout often lacks `.env`, and nobody would read a note.
            (None, None) if rest.is_empty() && self.loader.is_step => {
                let next = format!("{}, or write ${{{name}:-}}", self.loader.how_to_set("it"));
                Err(self.at.error(format!("{name} is not set"), next))
            }
            (None, None) if rest.is_empty() => {
                self.loader.findings.add(self.at.note(format!("{name} is not set, so it counts as empty")));
                Ok(String::new())
            }
            (None, Some(value)) if rest.is_empty() => self.copy_within_budget(value),
            (Some(("-" | "?", _)), Some(value)) => self.copy_within_budget(value),
            (Some(("-", replacement)), None) | (Some(("+", replacement)), Some(_)) => {
                self.expand(replacement, depth + 1)
            }
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", message)), None) => {
                let message = self.expand(message, depth + 1)?;
                let colon = if message.is_empty() { "" } else { ": " };
                let next = self.loader.how_to_set(name);
                Err(self.at.error(format!("{name} needs a value{colon}{message}"), next))
            }
            _ => Err(invalid()),
        }
    }

    /// Copies a value, and deducts its length from the budget for expansions.
    fn copy_within_budget(&self, value: &str) -> KeyResult<String> {
        let left = self.loader.expansion_left.get().checked_sub(value.len());
        let too_large = || self.at.error("the variables expand to more than 8 MiB", "use shorter values");
        self.loader.expansion_left.set(left.ok_or_else(too_large)?);
        Ok(value.to_owned())
    }
}

/// Splits off the name of a variable. It is empty if the string begins with none.
fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    text.split_at(end)
}

/// Returns the index of the `}` that closes a `{` in front of `text`.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1_usize;
    text.bytes().position(|byte| {
        match byte {
            b'{' => open += 1,
            b'}' => open -= 1,
            _ => {}
        }
        open == 0
    })
}

impl Loader<'_> {
    /// Interpolates all values, but no keys.
    pub(super) fn interpolate(&self, node: &mut Node) {
        if let Value::Text(text) = &mut node.value {
            let interpolation = Interpolation {
                loader: self,
                variables: &self.variables,
                earlier: &Variables::new(),
                at: &node.at,
            };
            *text = self.findings.ok_or_record(interpolation.expand(text, 0)).unwrap_or_default();
        }
        for child in node.children_mut().iter_mut() {
            self.interpolate(child);
        }
    }

    /// Adds the variables of a file such as `.env`. A `raw` file has no quotes and no interpolation.
    pub(crate) fn read_variables(
        &self,
        path: &Path,
        named_at: &KeyLocation,
        raw: bool,
        into: &mut Variables,
    ) -> KeyResult {
        let file = self.display_path(path);
        let text = self.read_text(path, named_at)?.replace("\r\n", "\n");
        let mut rest = text.as_str();
        let mut line = 1;
        while !rest.is_empty() {
            let at = KeyLocation::of_file(&file, line);
            let (assignment, after) = next_assignment(rest, raw)
                .map_err(|reason| at.error(reason, "write NAME=VALUE, and close each quote"))?;
            let consumed = &rest[..rest.len() - after.len()];
            line += consumed.matches('\n').count() as u64;
            rest = after;
            let Some((name, template)) = assignment else { continue };
            let interpolation = Interpolation {
                loader: self,
                variables: self.variables_at(named_at),
                earlier: into,
                at: &at,
            };
            let value = match template {
                Some(template) => self.findings.ok_or_record(interpolation.expand(&template, 0)),
                // A name without `=` takes its value from the environment.
                None => self.variables_at(named_at).get(name).cloned(),
            };
            if let Some(value) = value {
                into.insert(name.to_owned(), value);
            }
        }
        Ok(())
    }
}

/// A name, and its value before interpolation. Without a value, the variable comes from the environment.
type Assignment<'a> = (&'a str, Option<String>);

/// Reads one line, or several if they are in quotes. Returns the assignment (`None` for a blank line or a comment), and
/// the remaining text. Errors do not repeat the line, which may be a password.
fn next_assignment(text: &str, raw: bool) -> Result<(Option<Assignment<'_>>, &str), &'static str> {
    let (line, after_line) = text.split_once('\n').unwrap_or((text, ""));
    if line.trim().is_empty() || line.trim_start().starts_with('#') {
        return Ok((None, after_line));
    }
    let (name, value) = line.split_once(['=', ':']).map_or((line, None), |(name, value)| (name, Some(value)));
    let name = name.trim();
    let name =
        name.strip_prefix("export").filter(|name| name.starts_with([' ', '\t'])).unwrap_or(name).trim();
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
        return Err("the line does not begin with the name of a variable");
    }

    let (template, rest) = match value {
        None => (None, after_line),
        // Doubling each `$` protects it from interpolation.
        Some(value) if raw => (Some(value.replace('$', "$$")), after_line),
        Some(value) if value.trim_start().starts_with(['"', '\'']) => {
            let quote_start = line.len() - value.trim_start().len();
            let (template, after) = unquote(&text[quote_start..]).ok_or("a quote is not closed")?;
            let (tail, rest) = after.split_once('\n').unwrap_or((after, ""));
            if !tail.trim().is_empty() && !tail.trim_start().starts_with('#') {
                return Err("the value continues after its closing quote");
            }
            (Some(template), rest)
        }
        Some(value) => {
            let value = value.trim_start();
            let value = value.split_once(" #").map_or(value, |(value, _)| value);
            (Some(value.trim_end().to_owned()), after_line)
        }
    };
    Ok((Some((name, template)), rest))
}

/// Reads the quoted value at the start of `text`, and resolves its escapes. Returns it as a template for interpolation,
/// in which a literal `$` is `$$`, and the text after the closing quote. Returns `None` if the quote is not closed.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let quote = chars.next()?;
    let mut template = String::new();
    loop {
        match chars.next()? {
            c if c == quote => break,
            '\\' => match (quote, chars.next()?) {
                (_, c) if c == quote => template.push(c),
                ('"', '\\') => template.push('\\'),
                ('"', 'n') => template.push('\n'),
                ('"', 'r') => template.push('\r'),
                ('"', 't') => template.push('\t'),
                ('"', '$') => template.push_str("$$"),
                (_, c) => template.extend(['\\', c]),
            },
            c => template.push(c),
        }
    }
    if quote == '\'' {
        template = template.replace('$', "$$");
    }
    Some((template, chars.as_str()))
}
