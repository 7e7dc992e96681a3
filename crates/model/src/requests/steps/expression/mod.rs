//! The expressions in `${{ … }}`. They have minijinja's syntax, and rules of their own for types, missing values and
//! bounds (`docs/design/adr/0045-expressions-have-their-own-evaluator.md`).

pub(super) mod budget;
mod compare;
mod evaluate;
mod filters;
mod scope;
mod value;

use std::sync::Arc;

use minijinja::{Error, Value, machinery::parse_expr};
use serde::{Deserialize, Serialize};

pub use self::scope::Scope;
pub(crate) use self::scope::request_outputs;
use self::{
    evaluate::{Evaluation, Role},
    filters::{ENGINE, FILTERS, TESTS},
};
use super::SyntaxError;
use crate::requests::json::JsonText;

/// The longest expression, in bytes.
const SOURCE_BYTES_MAX: usize = 2 * 1024;
/// The most values that one expression names.
const REFERENCES_MAX: usize = 32;
/// The largest value of an expression, and of a string with several, in bytes of JSON.
pub(super) const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// Stands for a secret in an output, because the state must not hold one. It ends with a Unicode noncharacter, and an
/// expression that uses a string with it fails.
pub const WITHHELD: &str = "***\u{fdd0}";

/// The names that expressions of any kind may read.
const ROOTS: [&str; 7] = ["args", "steps", "item", "request", "secrets", "body", "event"];

/// The source between `${{` and `}}`. The linter has checked it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expression(Arc<str>);

/// A name and the fields behind it, as in `steps.build.image`.
pub type Reference<'a> = Vec<&'a str>;

/// Why a part of an expression has no value.
enum Fault {
    Missing,
    Invalid(String),
}

/// Why a `${{ … }}` expression has no value. Both name it and the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    /// It needs a value that is missing or null.
    #[error("{0}")]
    Missing(String),
    #[error("{0}")]
    Invalid(String),
}

impl Expression {
    /// Parses an expression, and rejects the operators, names, filters, tests and method calls that the evaluator
    /// does not support. The error says what to write instead.
    pub fn parse(source: &str) -> Result<Self, SyntaxError> {
        let expression = Self(source.trim().into());
        if source.len() > SOURCE_BYTES_MAX || expression.references().len() > REFERENCES_MAX {
            return Err(SyntaxError::TooLong);
        }

        // Remove `!=`, so that the search for `!` does not find it.
        let code = without_strings(source).replace("!=", "");
        let unsupported_operators = [
            ("&&", "write 'and' instead of '&&'"),
            ("||", "write 'or' instead of '||', or use | default(…)"),
            ("!", "write 'not' instead of '!'"),
            ("===", "write '==' instead of '==='"),
            // A string or a list times a number has any size.
            ("*", "expressions cannot multiply; compute the value in a step"),
        ];
        if let Some((_, remedy)) = unsupported_operators.iter().find(|(operator, _)| code.contains(operator))
        {
            return Err(SyntaxError::Operator { remedy });
        }
        if has_slice_step(&code) {
            return Err(SyntaxError::SliceStep);
        }

        let compiled =
            ENGINE.compile_expression(source).map_err(|error| SyntaxError::Parser(reason(&error)))?;
        let is_unknown = |name: &String| name != "range" && !ROOTS.contains(&name.as_str());
        if let Some(name) = compiled.undeclared_variables(false).into_iter().filter(is_unknown).min() {
            return Err(SyntaxError::UnknownName(name));
        }

        for filter in code.split('|').skip(1).map(|rest| word(rest.trim_start())) {
            if !filter.is_empty() && FILTERS.split(' ').all(|known| known != filter) {
                return Err(SyntaxError::UnknownFilter(filter.into()));
            }
        }

        let words: Vec<&str> =
            code.split(|c| !is_in_word(c) && c != '.').filter(|word| !matches!(*word, "" | "not")).collect();
        for test in words.windows(2).filter(|pair| pair[0] == "is").map(|pair| pair[1]) {
            if TESTS.split(' ').all(|known| known != test) {
                return Err(SyntaxError::UnknownTest(test.into()));
            }
        }

        let mut behind_dots = code.split('.').skip(1);
        if let Some(call) = behind_dots.find(|rest| rest[word(rest).len()..].starts_with('(')) {
            return Err(SyntaxError::Method(word(call).into()));
        }
        Ok(expression)
    }

    pub fn source(&self) -> &str {
        &self.0
    }

    /// Returns the variables that the expression reads, such as `args.name`, split at the dots. Scans the source,
    /// because minijinja's `undeclared_variables` misses a variable in front of a slice.
    pub fn references(&self) -> Vec<Reference<'_>> {
        let code = without_strings(&self.0);
        let mut references = Vec::new();
        let mut position = 0;
        while let Some(offset) = code[position..].find(is_in_word) {
            let start = position + offset;
            let length = code[start..].find(|c| !is_in_word(c) && c != '.').unwrap_or(code.len() - start);
            position = start + length;
            let path: Reference<'_> = self.0[start..position].split('.').collect();
            if ROOTS.contains(&path[0]) && !code[..start].ends_with('.') {
                references.push(path);
            }
        }
        references
    }

    /// Returns the source of the two operands of each comparison, once in each order. Parentheses and commas cut an
    /// operand short.
    pub fn comparisons(&self) -> Vec<(&str, &str)> {
        const OPERATOR: [char; 4] = ['=', '!', '<', '>'];
        let mut code = without_strings(&self.0).replace('\n', " ");

        // Commas of the same length replace the separators, so that offsets still match the source.
        for separator in [" and ", " or ", " if ", " else ", "not ", "(", ")"] {
            code = code.replace(separator, &",".repeat(separator.len()));
        }

        let mut operand_pairs = Vec::new();
        let mut start = 0;
        for clause in code.split(',') {
            if let Some(operator) = clause.find(OPERATOR) {
                let (left, right) = self.0[start..start + clause.len()].split_at(operator);
                let left = left.trim();
                let right = right.trim_start_matches(OPERATOR).trim();
                operand_pairs.extend([(left, right), (right, left)]);
            }
            start += clause.len() + 1;
        }
        operand_pairs
    }

    /// Whether it handles values that are missing.
    pub fn has_default(&self) -> bool {
        let code = without_strings(&self.0);
        code.split(|c| !is_in_word(c)).any(|word| matches!(word, "default" | "defined" | "undefined"))
    }

    /// Whether it uses the filter `split`.
    pub(super) fn uses_split(&self) -> bool {
        without_strings(&self.0).split('|').skip(1).any(|rest| word(rest.trim_start()) == "split")
    }

    /// # Errors
    /// See [`ExpressionError`].
    pub fn evaluate(&self, scope: &Scope) -> Result<JsonText, ExpressionError> {
        self.run(scope, Role::Result, value::to_json)
    }

    /// Evaluates the expression for insertion into a string. Null counts as a missing value, so that it is not inserted
    /// as a word.
    pub(super) fn text(&self, scope: &Scope) -> Result<String, ExpressionError> {
        self.run(scope, Role::Result, |result| {
            if result.is_none() { Err(Fault::Missing) } else { Ok(value::to_json(result)?.to_plain()) }
        })
    }

    /// Parses an `if`, which may have `${{ }}` around it.
    pub fn parse_condition(text: &str) -> Result<Self, SyntaxError> {
        if !text.contains("${{") {
            return Self::parse(text);
        }
        let template = super::Template::parse(text.trim())?;
        template.only_expression().cloned().ok_or(SyntaxError::ConditionWithText)
    }

    /// Evaluates an `if`.
    ///
    /// # Errors
    /// The expression fails, or its value is neither true nor false.
    pub fn holds(&self, scope: &Scope) -> Result<bool, ExpressionError> {
        self.run(scope, Role::Condition, |result| match compare::boolean(result) {
            Some(holds) => Ok(holds),
            None if value::is_absent(result) => Err(Fault::Missing),
            None => Err(Fault::Invalid(format!(
                "the value is {}, not true or false; compare it with == or !=",
                compare::quote(result)
            ))),
        })
    }

    /// Evaluates the expression in `role`, and converts its value with `finish`. Turns a fault of either step into an
    /// error for the author.
    fn run<T>(
        &self,
        scope: &Scope,
        role: Role,
        finish: fn(&Value) -> Result<T, Fault>,
    ) -> Result<T, ExpressionError> {
        let mut evaluation = Evaluation { scope, missing: None, depth: 0 };
        let result =
            scope.budget.spend(self.0.len()).and_then(|()| evaluation.value(&parse_expr(&self.0)?, role));
        result.and_then(|result| finish(&result)).map_err(|fault| self.explain(fault, evaluation.missing))
    }

    /// Turns a fault into an error that quotes the expression. `missing` is the last name that had no value.
    fn explain(&self, fault: Fault, missing: Option<String>) -> ExpressionError {
        let with_source = |reason: &str| format!("${{{{ {} }}}}: {reason}", self.0);
        match fault {
            Fault::Missing => {
                let name = missing.as_deref().unwrap_or("a part");
                let step_hint =
                    if name.starts_with("steps.") { "check that the step writes this name, or " } else { "" };
                ExpressionError::Missing(with_source(&format!(
                    "{name} has no value; {step_hint}add | default(…) if it may be missing"
                )))
            }
            // The reason may quote a part of a secret, which no mask would find.
            Fault::Invalid(_) if self.references().iter().any(|path| path[0] == "secrets") => {
                ExpressionError::Invalid(with_source(
                    "it fails with this secret; check the form of its value",
                ))
            }
            Fault::Invalid(reason) => ExpressionError::Invalid(with_source(&reason)),
        }
    }
}

impl Fault {
    fn too_large() -> Self {
        Self::Invalid(format!("the value has more than {VALUE_BYTES_MAX} bytes"))
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Invalid(reason(&error))
    }
}

/// The source with a space for each byte of its string literals, so that offsets stay the same.
pub(super) fn without_strings(source: &str) -> String {
    let mut quote = None;
    let mut is_escaped = false;
    let mut code = String::with_capacity(source.len());
    for c in source.chars() {
        let was_inside = quote.is_some();
        match (quote, c) {
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if c == open && !is_escaped => quote = None,
            _ => {}
        }
        is_escaped = was_inside && c == '\\' && !is_escaped;
        if was_inside || quote.is_some() {
            code.extend(std::iter::repeat_n(' ', c.len_utf8()));
        } else {
            code.push(c);
        }
    }
    code
}

/// Finds `[a:b:c]`. With a negative step, minijinja 2.22 panics for some lists.
fn has_slice_step(code: &str) -> bool {
    // Each open bracket, and whether it has had a colon.
    let mut open = Vec::new();
    for c in code.chars() {
        match (c, open.last_mut()) {
            ('[' | '{' | '(', _) => open.push((c, false)),
            (']' | '}' | ')', _) => _ = open.pop(),
            (':', Some(('[', true))) => return true,
            (':', Some((_, has_colon))) => *has_colon = true,
            _ => {}
        }
    }
    false
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the word with which a string begins; empty if it begins with another character.
fn word(text: &str) -> &str {
    text.split(|c| !is_in_word(c)).next().unwrap_or_default()
}

/// Suggests what to write in place of an unknown name, which often comes from another workflow system.
pub(super) fn instead_of(name: &str) -> String {
    match name {
        "inputs" | "params" | "parameters" | "workflow" | "github" | "vars" | "env" => {
            "write args.NAME".into()
        }
        "needs" | "tasks" | "jobs" => "write steps.NAME.OUTPUT".into(),
        "matrix" => "write item, in a step with 'each'".into(),
        "always" | "failure" | "success" | "cancelled" => {
            "put the step under 'finally', and compare request.state with 'FAIL' or 'COMPLETE'".into()
        }
        "contains" => "write 'x' in y".into(),
        "startsWith" | "endsWith" => "write x is startingwith 'y', or endingwith".into(),
        "null" => "write none".into(),
        _ => format!("write args.{name} for an arg, or '{name}' in quotes for a string"),
    }
}

fn reason(error: &Error) -> String {
    error.detail().map_or_else(|| error.kind().to_string(), str::to_owned)
}
