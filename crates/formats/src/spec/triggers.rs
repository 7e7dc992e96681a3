//! Reads `triggers` and `schedule`.

use std::sync::Arc;

use capstan_model::requests::{
    steps::{Data, Expression, PATTERNS_MAX, PathPattern, PatternError, Scope, check_arg},
    triggers::{CLUSTER_PROBLEMS, Overlap, Schedule, TriggerSource, TriggerSpec},
};

use super::{
    Arg, ArgKind, Level, Position, Rule, Wait, decode::SpecReader, did_you_mean, strict::Fields, words::quote,
};
use crate::yaml::{Text, Tree, Value};

/// Each kind of trigger with its other keys.
const KINDS: [(&str, &[&str]); 3] =
    [("cron", &["zone", "overlap", "late"]), ("webhook", &["if", "paths"]), ("after", &["state"])];
const KEYS: [&str; 10] =
    ["cron", "webhook", "after", "args", "if", "paths", "zone", "overlap", "late", "state"];
const UNKNOWN_KEY_HINTS: [(&[&str], &str); 7] = [
    (&["paths-ignore", "changes"], "write paths: [src, '!**/*.md']"),
    (&["events", "types", "on"], "write if: event.name == 'push'"),
    (&["branches", "tags", "filter", "when"], "write if: body.ref == 'refs/heads/main'"),
    (&["timezone", "timeZone", "time_zone", "tz"], "write 'zone'"),
    (&["schedule", "schedules"], "write 'cron'"),
    (&["concurrencyPolicy"], "write overlap: skip, wait or together"),
    (&["startingDeadlineSeconds"], "write late: 10m"),
];
const WEBHOOK_ROOTS: [&str; 2] = ["body", "event"];
/// What `after` can wait for, with the ends of each.
const SUBJECTS: [(&str, &[&str]); 5] = [
    ("request", &["COMPLETE", "FAIL", "STOPPED"]),
    ("lrp", &["UPDATED", "REVERTED", "CRASHED"]),
    ("node", &["LOST"]),
    ("trigger", &["MISSED"]),
    ("problem", &["OPEN", "RESOLVED"]),
];

/// Reads the entries of `triggers`, and `schedule`, which is short for a cron trigger named `schedule`. Leaves out a
/// trigger with mistakes.
pub(super) fn read(
    reader: &mut SpecReader,
    request_type: &Arc<str>,
    args: &[Arg],
    schedule: Option<&Tree>,
    triggers: Option<&Tree>,
) -> Vec<TriggerSpec> {
    let example = "{nightly: {cron: \"30 2 * * *\"}}";
    let entries = triggers.map(|tree| reader.entries(tree, "triggers", example)).unwrap_or_default();
    let shorthand = schedule.map(|tree| (Text { value: "schedule".to_owned(), at: tree.at }, tree));
    if shorthand.is_some()
        && let Some((duplicate, _)) = entries.iter().find(|(name, _)| name.value == "schedule")
    {
        reader.fail(
            Rule::P2,
            duplicate.at,
            "the key 'schedule' makes a trigger of this name; rename this one",
        );
    }

    let named = entries.into_iter().map(|(name, tree)| (name.clone(), tree));
    let mut specs = Vec::new();
    for (name, tree) in shorthand.into_iter().chain(named) {
        let failures_before = reader.failures;
        let label = reader.label(&name.value, name.at, "a trigger");
        let Some((when, args)) = trigger(reader, &name, tree, args) else { continue };
        let is_webhook = matches!(when, TriggerSource::Webhook { .. });
        let condition = match tree.get("if") {
            Some(tree) if is_webhook => condition(reader, tree),
            _ => None,
        };
        let paths = tree.get("paths").map(|tree| paths(reader, tree)).unwrap_or_default();
        if reader.failures == failures_before {
            let name = format!("{request_type}/{label}").into();
            specs.push(TriggerSpec { name, when, args, condition, paths });
        }
    }
    specs
}

/// Reads what fires a trigger, and the args that it gives to its request.
fn trigger(
    reader: &mut SpecReader,
    name: &Text,
    tree: &Tree,
    declared: &[Arg],
) -> Option<(TriggerSource, Data)> {
    if matches!(tree.value, Value::List(_)) {
        reader.unexpected(
            tree,
            &name.value,
            "one cron expression; give several their own names under 'triggers'",
        );
        return None;
    }
    // A scalar is short for a cron expression.
    if !matches!(tree.value, Value::Mapping(_)) {
        let when = cron(reader, tree, &Fields::default());
        let args = args(reader, None, name.at, &[], declared);
        return Some((when?, args));
    }
    let fields = reader.fields(tree, &name.value, &KEYS, &UNKNOWN_KEY_HINTS);
    let Some((kind, other_keys, kind_value)) =
        KINDS.iter().find_map(|(kind, other_keys)| Some((*kind, *other_keys, fields.get(kind)?)))
    else {
        if !fields.has_unknown {
            reader.fail(Rule::P1, name.at, "a trigger needs one of 'cron', 'webhook' and 'after'");
        }
        return None;
    };
    let is_allowed = |key: &str| key == kind || key == "args" || other_keys.contains(&key);
    for key in fields.keys().filter(|key| !is_allowed(&key.value)) {
        reader.fail(Rule::P1, key.at, format!("'{}' has no effect beside '{kind}'; remove it", key.value));
    }

    // The names that the expressions in `args` may read.
    let roots: &[&str] = match kind {
        "cron" => &[],
        "webhook" => &WEBHOOK_ROOTS,
        _ => &["args", "event"],
    };
    let args = args(reader, fields.get("args"), name.at, roots, declared);
    let when = match kind {
        "cron" => cron(reader, kind_value, &fields)?,
        "webhook" => TriggerSource::Webhook { secret: reader.secret_name(kind_value, "webhook")? },
        _ => after(reader, kind_value, fields.get("state"), &args)?,
    };
    Some((when, args))
}

fn condition(reader: &mut SpecReader, tree: &Tree) -> Option<Expression> {
    let parsed = Expression::parse_condition(&reader.text(tree, "if")?);
    let condition = parsed.inspect_err(|reason| reader.fail(Rule::P3, tree.at, reason)).ok()?;
    for problem in reference_errors(&condition, &WEBHOOK_ROOTS) {
        reader.fail(Rule::P4, tree.at, problem);
    }
    Some(condition)
}

/// Reads the path patterns of a webhook. A pattern that begins with `!` excludes files. Reports and skips invalid ones.
fn paths(reader: &mut SpecReader, tree: &Tree) -> Vec<PathPattern> {
    let mut texts = reader.texts(tree, "paths");
    if !(1..=PATTERNS_MAX).contains(&texts.len()) {
        reader.unexpected(tree, "paths", &format!("1 to {PATTERNS_MAX} patterns, such as [src, '!**/*.md']"));
    } else if texts[0].value.starts_with('!') {
        // A list that begins with an exclusion includes all other files.
        texts.insert(0, Text { value: ".".to_owned(), at: tree.at });
    }
    let parse = |Text { value, at }: Text| {
        let pattern =
            PathPattern::try_from((value.trim_start_matches('!').to_owned(), value.starts_with('!')));
        let problem = match pattern {
            _ if value.contains(['{', '$']) => "cannot have braces, variables or expressions".to_owned(),
            _ if ["!*", "!**", "!**/*", "!."].contains(&value.as_str()) => {
                "excludes every file; list only the paths that should start a request".to_owned()
            }
            Ok(pattern) => return Some(pattern),
            Err(PatternError::Leaves) => {
                "must begin at the top of the repository, without '/' or '..'".to_owned()
            }
            Err(error) => error.to_string(),
        };
        reader.fail(Rule::P1, at, format!("the path '{}' {problem}", quote(&value)));
        None
    };
    texts.into_iter().filter_map(parse).collect()
}

/// Reads a cron expression, with its options in `fields`. The defaults are `zone: UTC`, `overlap: skip` and `late: 1h`.
fn cron(reader: &mut SpecReader, tree: &Tree, fields: &Fields<'_>) -> Option<TriggerSource> {
    let cron = reader.literal(tree, "cron");
    let zone = fields.get("zone").map_or(Some("UTC".into()), |zone| reader.literal(zone, "zone"));
    let overlaps = [("skip", Overlap::Skip), ("wait", Overlap::Wait), ("together", Overlap::Together)];
    let overlap =
        fields.get("overlap").map_or(Some(Overlap::Skip), |tree| reader.choice(tree, "overlap", &overlaps));
    let late =
        fields.get("late").map_or(Wait::try_from(Arc::from("1h")).ok(), |late| reader.duration(late, "late"));
    let (cron, zone) = cron.zip(zone)?;
    // Checks the zone alone, with a valid expression, so that its error points at `zone`.
    if let Err(reason) = Schedule::new("@daily", &zone) {
        reader.fail(Rule::P6, fields.get("zone").map_or(tree.at, |zone| zone.at), reason);
        return None;
    }
    let schedule =
        Schedule::new(&cron, &zone).inspect_err(|reason| reader.fail(Rule::P6, tree.at, reason)).ok()?;
    if let Some(warning) = schedule.interval_warning() {
        reader.note_rule(Level::Warning, Rule::P6, tree.at, warning);
    }
    Some(TriggerSource::Cron { cron, zone, overlap: overlap?, late: late? })
}

fn is_problem(name: &str) -> bool {
    matches!(name.split_once('/'), Some(("lrp" | "node", subject)) if !subject.is_empty())
        || CLUSTER_PROBLEMS.iter().any(|(known, _)| *known == name)
}

/// Reads `after: KIND/NAME` and its `state`. Notes which `args.NAME` the trigger's own `args` read.
fn after(reader: &mut SpecReader, tree: &Tree, state: Option<&Tree>, args: &Data) -> Option<TriggerSource> {
    let subject = reader.literal(tree, "after")?;
    let (kind, name) = subject.split_once('/').unwrap_or_default();
    let is_exact_name = !name.is_empty() && !name.contains('*');
    let is_name = name == "*" || is_exact_name;
    let Some((_, end_states)) = SUBJECTS.iter().find(|(known, _)| *known == kind && is_name) else {
        reader.unexpected(
            tree,
            "after",
            "request/NAME, lrp/NAME, node/NAME, problem/NAME or trigger/REQUEST/NAME; NAME may be *",
        );
        return None;
    };
    if kind == "problem" && name != "*" && !is_problem(name) {
        let cluster_problems = CLUSTER_PROBLEMS.map(|(name, _)| name).join(", ");
        let message =
            format!("there is no problem '{name}'; write *, lrp/NAME, node/NAME, {cluster_problems}");
        reader.fail(Rule::P1, tree.at, message);
    }
    if kind == "request" && name != "*" && !name.contains('@') {
        reader.mentions.awaited.push(Text { value: name.to_owned(), at: tree.at });
    }

    let states = state.map(|state| reader.texts(state, "state")).unwrap_or_default();
    for wrong in states.iter().filter(|state| !end_states.contains(&&*state.value)) {
        let message = format!("a {kind} does not end as '{}'; write {}", wrong.value, end_states.join(", "));
        reader.fail(Rule::P1, wrong.at, message);
    }

    let references = args.expressions().into_iter().flat_map(Expression::references);
    let args = references
        .filter(|path| path[0] == "args")
        .filter_map(|path| Some(Arc::from(*path.get(1)?)))
        .collect();
    Some(TriggerSource::After {
        subject,
        states: states.into_iter().map(|state| state.value.into()).collect(),
        args,
    })
}

/// Reads the `args` of a trigger, and checks them against the `declared` ones. `roots` has the names
/// that expressions may read.
fn args(
    reader: &mut SpecReader,
    tree: Option<&Tree>,
    at: Position,
    roots: &[&str],
    declared: &[Arg],
) -> Data {
    let mut check = |expression: &Expression| reference_errors(expression, roots);
    let mut given = Vec::new();
    let settable = || declared.iter().filter(|arg| arg.kind != ArgKind::Static);
    for (name, tree) in tree.map(|tree| reader.entries(tree, "args", "{NAME: VALUE}")).unwrap_or_default() {
        let value = reader.data(tree, &name.value, Some(&mut check));
        match settable().find(|arg| *arg.name == name.value) {
            None => {
                let near = did_you_mean(&name.value, settable().map(|arg| &*arg.name));
                reader.fail(Rule::P4, name.at, format!("the request has no arg '{}'{near}", name.value));
            }
            Some(Arg { rules: Some(rules), .. }) if value.expressions().is_empty() => {
                let value = value.render(&Scope::default()).map_err(|error| error.to_string());
                if let Err(problem) =
                    value.and_then(|value| check_arg(rules, &value).map_err(|e| e.to_string()))
                {
                    reader.fail(Rule::P1, tree.at, format!("arg '{}' {problem}", name.value));
                }
            }
            Some(_) => {}
        }
        given.push((Arc::from(name.value.as_str()), value));
    }
    for arg in declared.iter().filter(|arg| arg.kind == ArgKind::Required) {
        if given.iter().all(|(name, _)| *name != arg.name) {
            let message = format!("the trigger must set the required arg; add args: {{{}: …}}", arg.name);
            reader.fail(Rule::P4, at, message);
        }
    }
    Data::Mapping(given)
}

/// A message for each name outside of `roots` that an expression reads.
fn reference_errors(expression: &Expression, roots: &[&str]) -> Vec<String> {
    let problem = |path: &Vec<&str>| match path[..] {
        ["args"] => Some("name one arg, as in args.NAME".to_owned()),
        ["event", field, ..] if roots == WEBHOOK_ROOTS && field != "name" => {
            Some(format!("a webhook has only event.name; write body.{field} for a field of the call"))
        }
        _ if roots.contains(&path[0]) => None,
        _ if roots.is_empty() => {
            Some(format!("a schedule cannot read '{}'; steps can read request.scheduled_at", path[0]))
        }
        _ => Some(format!("this trigger cannot read '{}', only {}", path[0], roots.join(" and "))),
    };
    expression.references().iter().filter_map(problem).collect()
}
