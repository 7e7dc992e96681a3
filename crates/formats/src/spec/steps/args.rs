//! Reads the declarations of args.

use std::sync::Arc;

use capstan_model::requests::{
    json::JsonText,
    steps::{ArgRules, ArgType, Scope, check_arg},
};

use crate::{
    spec::{Arg, ArgKind, Rule, decode::SpecReader, strict::Fields},
    yaml::{Text, Tree, Value},
};

/// The keys of an arg.
pub const ARG_KEYS: [&str; 5] = ["default", "description", "type", "choices", "pattern"];
const HABITS: [(&[&str], &str); 4] = [
    (&["required"], "an arg is required unless it has a 'default'"),
    (&["options", "enum"], "write 'choices'"),
    (&["desc"], "write 'description'"),
    (&["value"], "write 'default'"),
];
/// Args are environment variables, and callers set them. These would let a caller choose the code that runs.
const FORBIDDEN: [&str; 22] = [
    "item",
    "PATH",
    "HOME",
    "ENV",
    "IFS",
    "CDPATH",
    "SHELL",
    "SHELLOPTS",
    "BASHOPTS",
    "PS4",
    "GLOBIGNORE",
    "TMPDIR",
    "GCONV_PATH",
    "CLASSPATH",
    "RUBYOPT",
    "RUBYLIB",
    "PAGER",
    "EDITOR",
    "http_proxy",
    "https_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
];
const FORBIDDEN_PREFIXES: [&str; 8] =
    ["BASH_", "LD_", "CAPSTAN_", "PYTHON", "PERL5", "NODE_OPTIONS", "JAVA_", "GIT_SSH"];

/// Reads the declared args. The required ones come first in the result.
pub(super) fn read(reader: &mut SpecReader, tree: &Tree) -> Vec<Arg> {
    let entries = reader.entries(tree, "args", "{version: {}, stage: {default: staging}}");
    let mut args: Vec<Arg> = entries.into_iter().map(|(name, tree)| arg(reader, name, tree)).collect();
    args.sort_by_key(|arg| arg.kind);
    args
}

/// Reads the declaration of one arg. An arg without a default is required.
fn arg(reader: &mut SpecReader, name: &Text, tree: &Tree) -> Arg {
    if FORBIDDEN.contains(&&*name.value)
        || FORBIDDEN_PREFIXES.iter().any(|prefix| name.value.starts_with(prefix))
    {
        let message = format!(
            "'{}' cannot name an arg, because the variable has another meaning; rename it",
            name.value
        );
        reader.fail(Rule::P2, name.at, message);
    }
    // A scalar or a list is the default.
    let (fields, default) = match tree.value {
        Value::Null => (Fields::default(), None),
        Value::Mapping(_) => {
            let fields = reader.fields(tree, &name.value, &ARG_KEYS, &HABITS);
            let default = fields.get("default");
            (fields, default)
        }
        _ => (Fields::default(), Some(tree)),
    };
    let rules = rules(reader, &fields, default);
    let default = default.map(|tree| read_default(reader, tree, &rules));
    Arg {
        name: reader.identifier(name, "an arg"),
        desc: fields.get("description").and_then(|text| reader.text(text, "description")).unwrap_or_default(),
        kind: if default.is_some() { ArgKind::Optional } else { ArgKind::Required },
        default,
        is_list: rules.value_type == ArgType::List,
        rules: Some(rules),
    }
}

/// Reads `type`, `choices` and `pattern` of an arg. Without `type`, the default implies the type.
fn rules(reader: &mut SpecReader, fields: &Fields<'_>, default: Option<&Tree>) -> ArgRules {
    let implied_type = match default.map(|tree| (&tree.value, tree.literal())) {
        Some((Value::List(_), _)) => ArgType::List,
        Some((Value::Bool(_), Some("true" | "false"))) => ArgType::Boolean,
        _ => ArgType::String,
    };
    let types = ArgType::ALL.map(|value_type| (value_type.name(), value_type));
    let choices = fields.get("choices").map(|choices| reader.texts(choices, "choices")).unwrap_or_default();
    let pattern = fields.get("pattern").and_then(|tree| {
        let pattern = reader.text(tree, "pattern")?;
        let report_invalid = |error: &_| {
            reader.fail(Rule::P1, tree.at, format!("'pattern' is not a regular expression: {error}"));
        };
        ArgRules::matcher(&pattern).inspect_err(report_invalid).ok().map(|_| pattern)
    });
    ArgRules {
        value_type: fields
            .get("type")
            .and_then(|tree| reader.choice(tree, "type", &types))
            .unwrap_or(implied_type),
        choices: choices.into_iter().map(|choice| choice.value.into()).collect(),
        pattern,
    }
}

/// Reads the default of an arg, and checks it against the arg's `rules`. Returns a list as JSON, and a scalar as it is
/// written.
fn read_default(reader: &mut SpecReader, tree: &Tree, rules: &ArgRules) -> Arc<str> {
    let text = match tree.value {
        Value::List(_) => reader.data(tree, "default", None).render(&Scope::default()).ok().map(Arc::from),
        _ => reader.literal(tree, "default"),
    };
    if let Some(Err(problem)) = text.as_ref().map(|text| check_arg(rules, &JsonText::string(text))) {
        reader.fail(Rule::P1, tree.at, format!("the default {problem}"));
    }
    text.unwrap_or_default()
}
