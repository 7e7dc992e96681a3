//! The expressions in `${{ … }}`: minijinja's, with bounds on time and size.
//!
//! An expression gets only the values that it names. So its cost does not depend on the size of other args.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use minijinja::{
    Environment, Error, ErrorKind, UndefinedBehavior, Value, filters, functions, tests, value::ValueKind,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

use super::{GUARDED, STATE};
use crate::workflow::json::{self, JsonMap, JsonText};

/// The longest expression, in bytes.
const SOURCE_BYTES_MAX: usize = 2 * 1024;
/// The most values that one expression names.
const REFERENCES_MAX: usize = 32;
/// The largest value of an expression, and of a string with several, in bytes of JSON.
pub(super) const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// The instructions of minijinja that one evaluation may take.
const FUEL: u64 = 10_000;

/// The names that expressions of any kind may read.
const ROOTS: [&str; 7] = ["args", "steps", "item", "request", "secrets", "body", "event"];

/// The source between `${{` and `}}`. The linter has checked it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expression(Arc<str>);

/// A name and the fields behind it, as in `steps.build.image`.
pub(crate) type Reference<'a> = Vec<&'a str>;

/// The values of expressions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    pub args: JsonMap,
    /// As `STEP.OUTPUT`.
    pub outputs: JsonMap,
    /// `item`, `request` and the like, by their names.
    pub others: JsonMap,
}

static ENGINE: LazyLock<Environment<'static>> = LazyLock::new(|| {
    macro_rules! add {
        ($engine:ident.$add:ident, $($name:literal = $function:expr),* $(,)?) => { $($engine.$add($name, $function);)* };
    }
    // Only functions whose results are not much larger than their arguments.
    let mut engine = Environment::empty();
    add!(
        engine.add_filter,
        "default" = filters::default,
        "lower" = filters::lower,
        "upper" = filters::upper,
        "trim" = filters::trim,
        "length" = filters::length,
        "split" = filters::split,
        "lines" = filters::lines,
        "first" = filters::first,
        "last" = filters::last,
        "int" = filters::int,
        "float" = filters::float,
        "string" = filters::string,
        "list" = filters::list,
        "sort" = filters::sort,
        "unique" = filters::unique,
        "reverse" = filters::reverse,
        "min" = filters::min,
        "max" = filters::max,
        "sum" = filters::sum,
        "select" = filters::select,
        "reject" = filters::reject,
        "selectattr" = filters::selectattr,
        "rejectattr" = filters::rejectattr,
        "items" = filters::items,
        "pluck" = pluck,
        "join" = join,
        "replace" = replace,
        "tojson" = to_json,
        "fromjson" = from_json,
    );
    add!(
        engine.add_test,
        "defined" = tests::is_defined,
        "undefined" = tests::is_undefined,
        "none" = tests::is_none,
        "startingwith" = tests::is_startingwith,
        "endingwith" = tests::is_endingwith,
        "eq" = tests::is_eq,
        "ne" = tests::is_ne,
        "in" = tests::is_in,
    );
    engine.add_function("range", functions::range);
    engine.set_undefined_behavior(UndefinedBehavior::Strict);
    engine.set_fuel(Some(FUEL));
    engine
});

impl Expression {
    /// Checks the syntax. The error says what to write instead.
    pub fn parse(source: &str) -> Result<Self, String> {
        let expression = Self(source.trim().into());
        if source.len() > SOURCE_BYTES_MAX || expression.references().len() > REFERENCES_MAX {
            return Err("the expression is too long; compute the value in a step".to_owned());
        }
        let code = without_strings(source).replace("!=", "");
        let habits = [
            ("&&", "write 'and' instead of '&&'"),
            ("||", "write 'or' instead of '||', or use | default(…)"),
            ("!", "write 'not' instead of '!'"),
            ("===", "write '==' instead of '==='"),
            // A string or a list times a number has any size.
            ("*", "expressions cannot multiply; compute the value in a step"),
        ];
        if let Some((_, remedy)) = habits.iter().find(|(habit, _)| code.contains(habit)) {
            return Err((*remedy).to_owned());
        }
        if has_slice_step(&code) {
            return Err("a slice cannot have a step; use | reverse".to_owned());
        }
        let compiled = ENGINE.compile_expression(source).map_err(|error| reason(&error))?;
        let is_unknown = |name: &String| name != "range" && !ROOTS.contains(&name.as_str());
        if let Some(name) = compiled.undeclared_variables(false).into_iter().filter(is_unknown).min() {
            return Err(format!("'{name}' is unknown; {}", instead_of(&name)));
        }
        // minijinja finds an unknown filter only when it runs it.
        for filter in code.split('|').skip(1).map(|rest| word(rest.trim_start())) {
            let probe =
                ENGINE.compile_expression_owned(format!("0 | {filter}")).and_then(|probe| probe.eval(()));
            if probe.is_err_and(|error| error.kind() == ErrorKind::UnknownFilter) {
                return Err(format!("there is no filter '{filter}'"));
            }
        }
        let words: Vec<&str> =
            code.split(|c| !is_in_word(c) && c != '.').filter(|word| !matches!(*word, "" | "not")).collect();
        for test in words.windows(2).filter(|pair| pair[0] == "is").map(|pair| pair[1]) {
            let probe =
                ENGINE.compile_expression_owned(format!("0 is {test}")).and_then(|probe| probe.eval(()));
            if probe.is_err_and(|error| error.kind() == ErrorKind::UnknownTest) {
                return Err(format!("there is no test '{test}'; compare with == or !="));
            }
        }
        let mut behind_dots = code.split('.').skip(1);
        if let Some(call) = behind_dots.find(|rest| rest[word(rest).len()..].starts_with('(')) {
            return Err(format!(
                "values have no methods such as {}(); write x | lower, x | split(',') or x is startingwith 'y'",
                word(call)
            ));
        }
        Ok(expression)
    }

    pub fn source(&self) -> &str {
        &self.0
    }

    /// The values that it names. minijinja's own list misses those before a slice.
    pub(crate) fn references(&self) -> Vec<Reference<'_>> {
        self.references_at().into_iter().map(|(_, path)| path).collect()
    }

    /// Each reference with its offset in the source.
    fn references_at(&self) -> Vec<(usize, Reference<'_>)> {
        let code = without_strings(&self.0);
        let mut found = Vec::new();
        let mut at = 0;
        while let Some(offset) = code[at..].find(is_in_word) {
            let start = at + offset;
            let length = code[start..].find(|c| !is_in_word(c) && c != '.').unwrap_or(code.len() - start);
            at = start + length;
            let path: Reference<'_> = self.0[start..at].split('.').collect();
            if ROOTS.contains(&path[0]) && !code[..start].ends_with('.') {
                found.push((start, path));
            }
        }
        found
    }

    /// The source without the fields behind a missing value. minijinja would fail at them, even before a
    /// `default`.
    fn source_for(&self, context: &Json) -> String {
        let mut source = self.0.to_string();
        for (start, path) in self.references_at().into_iter().rev() {
            let is_missing =
                |parts: &usize| context.pointer(&format!("/{}", path[..*parts].join("/"))).is_none();
            if let Some(parts) = (1..path.len()).find(is_missing) {
                source.replace_range(start..start + path.join(".").len(), &path[..parts].join("."));
            }
        }
        source
    }

    /// The source of the two operands of each comparison, in both orders. Parentheses and commas cut an operand
    /// short.
    pub(crate) fn comparisons(&self) -> Vec<(&str, &str)> {
        const OPERATOR: [char; 4] = ['=', '!', '<', '>'];
        let mut code = without_strings(&self.0).replace('\n', " ");
        for separator in [" and ", " or ", " if ", " else ", "not ", "(", ")"] {
            code = code.replace(separator, &",".repeat(separator.len()));
        }
        let (mut found, mut start) = (Vec::new(), 0);
        for clause in code.split(',') {
            if let Some(operator) = clause.find(OPERATOR) {
                let (left, right) = self.0[start..start + clause.len()].split_at(operator);
                let (left, right) = (left.trim(), right.trim_start_matches(OPERATOR).trim());
                found.extend([(left, right), (right, left)]);
            }
            start += clause.len() + 1;
        }
        found
    }

    /// Whether it handles values that are missing.
    pub(crate) fn has_default(&self) -> bool {
        let code = without_strings(&self.0);
        code.split(|c| !is_in_word(c)).any(|word| matches!(word, "default" | "defined" | "undefined"))
    }

    /// # Errors
    /// The message names the expression and the cause.
    pub fn evaluate(&self, scope: &Scope) -> Result<JsonText, String> {
        let references = self.references();
        let context = Json::Object(scope.context(&references));
        let failed = |reason: &str| format!("${{{{ {} }}}}: {reason}", self.0);
        let undefined = || {
            let is_missing =
                |path: &&Reference<'_>| context.pointer(&format!("/{}", path.join("/"))).is_none();
            let name = references.iter().find(is_missing).map_or("a part".to_owned(), |path| path.join("."));
            let check =
                if name.starts_with("steps.") { "check that the step writes this name, or " } else { "" };
            failed(&format!("{name} has no value; {check}add | default(…) if it may be missing"))
        };
        let value = ENGINE
            .compile_expression_owned(self.source_for(&context))
            .and_then(|compiled| compiled.eval(&context));
        match value {
            Ok(value) if has_undefined(&value) => Err(undefined()),
            Ok(value) => bounded_json(&value).map_err(|error| failed(&reason(&error))),
            Err(error) if error.kind() == ErrorKind::UndefinedError => Err(undefined()),
            Err(error) => Err(failed(&reason(&error))),
        }
    }

    /// Parses an `if`, which may have `${{ }}` around it.
    pub(crate) fn parse_condition(text: &str) -> Result<Self, String> {
        if !text.contains("${{") {
            return Self::parse(text);
        }
        let template = super::Template::parse(text.trim())?;
        template
            .only_expression()
            .cloned()
            .ok_or_else(|| "'if' is one expression; remove ${{ and }}".to_owned())
    }

    /// Evaluates an `if`. Only booleans count, because the string `false` would be true.
    ///
    /// # Errors
    /// The expression fails, or has another value.
    pub fn holds(&self, scope: &Scope) -> Result<bool, String> {
        match self.evaluate(scope)?.as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            other => Err(format!(
                "if: {} is {}, not true or false; compare it with == or !=",
                self.0,
                &other[..other.floor_char_boundary(100)]
            )),
        }
    }
}

/// The output behind `request.state` or `request.error`, as step and name.
pub(crate) fn request_outputs<'a>(path: &[&'a str]) -> Option<(&'a str, &'a str)> {
    match path {
        ["request", field @ ("state" | "error"), ..] => Some((GUARDED, field)),
        _ => None,
    }
}

impl Scope {
    fn context(&self, references: &[Reference<'_>]) -> Map<String, Json> {
        let mut context = Json::Object(Map::new());
        for path in references {
            if context.get(path[0]).is_none() {
                let whole = self.others.get(path[0]).map(JsonText::to_value);
                context[path[0]] = whole.unwrap_or_else(|| Json::Object(Map::new()));
            }
            let values = &mut context[path[0]];
            let output =
                |step, output| self.outputs.get(&*format!("{step}.{output}")).map(JsonText::to_value);
            match path[..] {
                ["args"] => self.args.iter().for_each(|(name, value)| values[&**name] = value.to_value()),
                ["args", name, ..] => insert(values, name, self.args.get(name).map(JsonText::to_value)),
                ["steps", step, name, ..] => {
                    let value = output(step, name).or_else(|| (name == STATE).then(|| "PENDING".into()));
                    insert(&mut values[step], name, value);
                }
                _ => {
                    if let Some((step, name)) = request_outputs(path) {
                        insert(values, name, output(step, name));
                    }
                }
            }
        }
        let Json::Object(context) = context else { unreachable!("it began as an object") };
        context
    }
}

/// Makes an object of a null, and gives it a field if there is a value.
fn insert(object: &mut Json, name: &str, value: Option<Json>) {
    if object.is_null() {
        *object = Json::Object(Map::new());
    }
    if let Some(value) = value {
        object[name] = value;
    }
}

/// The source with a space for each byte of its string literals, so that offsets stay the same.
pub(super) fn without_strings(source: &str) -> String {
    let (mut quote, mut is_escaped) = (None, false);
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

fn word(text: &str) -> &str {
    text.split(|c| !is_in_word(c)).next().unwrap_or_default()
}

/// The remedy for a name from another system.
fn instead_of(name: &str) -> String {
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

fn too_large() -> Error {
    Error::new(ErrorKind::InvalidOperation, format!("the value has more than {VALUE_BYTES_MAX} bytes"))
}

fn bounded_json(value: &Value) -> Result<JsonText, Error> {
    struct Bounded(Vec<u8>);
    impl io::Write for Bounded {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.0.len() + bytes.len() > VALUE_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            self.0.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let invalid = |reason: &dyn ToString| Error::new(ErrorKind::InvalidOperation, reason.to_string());
    let mut bytes = Bounded(Vec::new());
    serde_json::to_writer(&mut bytes, value)
        .map_err(|e| if e.is_io() { too_large() } else { invalid(&e) })?;
    let text = String::from_utf8(bytes.0).expect("JSON is UTF-8");
    if json::depth(&text) > json::DEPTH_MAX {
        return Err(invalid(&"the value is nested too deeply"));
    }
    JsonText::try_from(Arc::from(text)).map_err(|error| invalid(&error))
}

/// JSON would turn a missing value into null.
fn has_undefined(value: &Value) -> bool {
    let inner = || value.try_iter().into_iter().flatten();
    match value.kind() {
        ValueKind::Seq => inner().any(|element| has_undefined(&element)),
        ValueKind::Map => inner().any(|key| value.get_item(&key).is_ok_and(|field| has_undefined(&field))),
        _ => value.is_undefined(),
    }
}

fn to_json(value: &Value) -> Result<String, Error> {
    if has_undefined(value) {
        return Err(ErrorKind::UndefinedError.into());
    }
    Ok(bounded_json(value)?.as_str().to_owned())
}

fn from_json(text: &str) -> Result<Value, Error> {
    let invalid = |error| Error::new(ErrorKind::InvalidOperation, format!("fromjson: {error}"));
    serde_json::from_str::<Json>(text).map(Value::from_serialize).map_err(invalid)
}

/// One field of each element of a list, with null for a missing one.
fn pluck(list: &Value, field: &str) -> Result<Vec<Value>, Error> {
    let or_null = |value: Value| if value.is_undefined() { Value::from(()) } else { value };
    list.try_iter()?.map(|element| element.get_attr(field).map(or_null)).collect()
}

fn join(list: &Value, separator: Option<&str>) -> Result<String, Error> {
    let mut joined = String::new();
    for (number, element) in list.try_iter()?.enumerate() {
        joined.push_str(separator.filter(|_| number > 0).unwrap_or_default());
        joined.push_str(&bounded_json(&element)?.to_plain());
        if joined.len() > VALUE_BYTES_MAX {
            return Err(too_large());
        }
    }
    Ok(joined)
}

fn replace(text: &str, from: &str, to: &str) -> Result<String, Error> {
    if text.matches(from).count().saturating_mul(to.len()).saturating_add(text.len()) > 2 * VALUE_BYTES_MAX {
        return Err(too_large());
    }
    Ok(text.replace(from, to))
}
