//! Checks the name and the args of a new request, and suggests the right ones.

use std::fmt::Write as _;

use capstan_client::{
    input::search::start_command,
    spin_cycle::{ArgKind, RequestArg, RequestListEntry},
};
use capstan_model::requests::spec::did_you_mean;
use serde_json::{Map, Value};

use crate::{
    failure::{Exit, Failure},
    text::{escape, quoted},
};

/// Compares a new request with those that the cluster offers. The server ignores unknown args, so it would
/// not report a misspelt optional one.
pub(super) fn check(
    name: &str,
    args: &Map<String, Value>,
    offered: &[RequestListEntry],
) -> Result<(), Failure> {
    let Some(entry) = offered.iter().find(|entry| entry.name == name) else {
        return Err(unknown_request(name, offered));
    };
    let names = || entry.args.iter().map(|arg| arg.name.as_str());
    if let Some(unknown) = args.keys().find(|given| names().all(|known| known != given.as_str())) {
        let message = format!(
            "{name} has no arg {unknown}{}\n{}",
            did_you_mean(unknown, names()),
            describe_args(entry)
        );
        return Err(Failure::new(Exit::Usage, message, usage(entry)));
    }
    let required = entry.args.iter().filter(|arg| arg.kind == ArgKind::Required);
    let missing: Vec<&str> =
        required.map(|arg| arg.name.as_str()).filter(|arg| !args.contains_key(*arg)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let message = format!("{name} needs {}\n{}", missing.join(", "), describe_args(entry));
    Err(Failure::new(Exit::Usage, message, usage(entry)))
}

fn unknown_request(name: &str, offered: &[RequestListEntry]) -> Failure {
    let names = || offered.iter().map(|entry| entry.name.as_str());
    if offered.is_empty() {
        let next = "capstan spec push DIR";
        return Failure::new(
            Exit::NotFound,
            format!("there is no request {name}: the cluster has no specs, or none of your projects"),
            next,
        );
    }
    let message = format!("there is no request {name}{}", did_you_mean(name, names()));
    let all = names().map(quoted).collect::<Vec<_>>().join(", ");
    Failure::new(Exit::NotFound, message, format!("start one of: {all}"))
}

/// The args of a request, one a line.
fn describe_args(entry: &RequestListEntry) -> String {
    if entry.args.is_empty() {
        return format!("{} has no args", entry.name);
    }
    let width = entry.args.iter().map(|arg| arg.name.chars().count()).max().unwrap_or(0);
    let mut text = format!("args of {} (* required):", entry.name);
    for arg in &entry.args {
        let mark = if arg.kind == ArgKind::Required { '*' } else { ' ' };
        // Writing to a String cannot fail.
        let _ = write!(text, "\n  {mark} {:width$}  {}", arg.name, escape::line(&arg_help(arg)));
    }
    text
}

fn arg_help(arg: &RequestArg) -> String {
    match (&arg.default, arg.kind) {
        (_, ArgKind::Required) => arg.desc.clone(),
        (Value::String(default), _) => format!("{} (default: {default})", arg.desc),
        (default, _) => format!("{} (default: {default})", arg.desc),
    }
}

fn usage(entry: &RequestListEntry) -> String {
    let required = entry.args.iter().filter(|arg| arg.kind == ArgKind::Required);
    start_command(&entry.name, required.map(|arg| format!("{}=...", arg.name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Message;

    fn offered() -> Vec<RequestListEntry> {
        let arg = |name: &str, kind, default| RequestArg {
            pos: 0,
            name: name.to_owned(),
            desc: format!("meaning of {name}"),
            kind,
            given: false,
            default,
            value: Value::Null,
        };
        vec![
            RequestListEntry { name: "one".to_owned(), args: vec![] },
            RequestListEntry {
                name: "pack-logs".to_owned(),
                args: vec![
                    arg("dir", ArgKind::Required, Value::Null),
                    arg("pattern", ArgKind::Optional, Value::from("*.log")),
                ],
            },
        ]
    }

    /// The refusal of a request with these args.
    fn refusal(name: &str, args: &[&str]) -> Option<Message> {
        let args = args.iter().map(|name| ((*name).to_owned(), Value::from("x"))).collect();
        match check(name, &args, &offered()) {
            Ok(()) => None,
            Err(Failure::Message(message)) => Some(message),
            Err(other) => panic!("{other:?} has no message"),
        }
    }

    #[test]
    fn a_misspelled_request_gets_a_suggestion() {
        let refusal = refusal("pack-log", &[]).unwrap();
        assert_eq!(refusal.text, "there is no request pack-log; did you mean pack-logs?");
        assert_eq!((refusal.exit, refusal.next.as_str()), (Exit::NotFound, "start one of: one, pack-logs"));
    }

    #[test]
    fn a_name_like_no_other_gets_no_suggestion() {
        assert_eq!(refusal("zzzzzz", &[]).unwrap().text, "there is no request zzzzzz");
    }

    #[test]
    fn a_missing_arg_is_explained() {
        let refusal = refusal("pack-logs", &["pattern"]).unwrap();
        let expected = concat!(
            "pack-logs needs dir\n",
            "args of pack-logs (* required):\n",
            "  * dir      meaning of dir\n",
            "    pattern  meaning of pattern (default: *.log)"
        );
        assert_eq!(refusal.text, expected);
        let next = "capstan request start pack-logs dir=...";
        assert_eq!((refusal.exit, refusal.next.as_str()), (Exit::Usage, next));
    }

    #[test]
    fn a_misspelled_arg_is_refused() {
        let text = refusal("pack-logs", &["dir", "patern"]).unwrap().text;
        assert!(text.starts_with("pack-logs has no arg patern; did you mean pattern?\n"), "{text}");
    }

    #[test]
    fn a_request_with_its_required_args_passes() {
        assert_eq!(refusal("one", &[]), None);
        assert_eq!(refusal("pack-logs", &["dir"]), None);
    }
}
