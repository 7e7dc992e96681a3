//! Checks tasks, and reports errors in the words that Diego's clients know.

use capstan_types::{Extras, TaskCreate};

use super::definition::TaskDefinition;
use crate::processes::lrp::{
    convert::Convert,
    guid::Guid,
    validate::{Faults, has_scheme, is_request_uri},
};

/// Checks a new task. Returns its name and its stored form.
///
/// # Errors
/// Only the callback, if it is not a URI; otherwise all faults.
pub fn task(task: &TaskCreate) -> Result<(Guid, TaskDefinition), Faults> {
    extended_task(task, &Extras::default())
}

/// Checks a new task together with its [`Extras`], and returns its guid and its stored form. An invalid callback
/// is reported alone; otherwise the error has all faults.
pub fn extended_task(task: &TaskCreate, extras: &Extras) -> Result<(Guid, TaskDefinition), Faults> {
    let callback = &task.completion_callback_url;
    if !callback.is_empty() && !is_request_uri(callback) {
        return Err(Faults::only(format!("parse {callback}: invalid URI for request")));
    }
    let mut definition: TaskDefinition = task.convert();
    definition.sandbox.set_extras(extras);
    let mut faults = Faults::default();
    let guid = faults.guid("task_guid", &task.task_guid);
    faults.field_unless("domain", !task.domain.is_empty());
    faults.field_unless("rootfs", has_scheme(&task.rootfs));
    faults.required_action(task.action.is_some().then_some(&definition.action), &task.rootfs);
    faults.cpu_weight(task.cpu_weight);
    faults.annotation(&task.annotation);
    for rule in &definition.egress_rules {
        faults.egress_rule_of_task(rule);
    }
    faults.count("memory_mb", task.memory_mb);
    faults.count("disk_mb", task.disk_mb);
    faults.env(&definition.env);
    faults.secrets(&task.secrets, &task.secret_files);
    faults.sandbox_of_task(task, extras, &definition);
    faults.downloads("action", Some(&definition.action), &task.secrets);
    faults.none()?;
    Ok((guid.expect("a text that is not a guid is a fault"), definition))
}

#[cfg(test)]
mod tests {
    use capstan_types::{Action, EgressRule, EnvironmentVariable, Run};

    use super::*;

    fn valid() -> TaskCreate {
        let run = Run { path: "p".into(), user: "u".into(), ..Run::default() };
        TaskCreate {
            task_guid: "t".into(),
            domain: "d".into(),
            rootfs: "preloaded:x".into(),
            action: Some(Action { run: Some(run), ..Action::default() }),
            ..TaskCreate::default()
        }
    }

    #[test]
    fn a_valid_task_keeps_what_was_sent() {
        let (guid, definition) = task(&TaskCreate { memory_mb: 7, ..valid() }).unwrap();
        assert_eq!((guid.as_str(), &*definition.domain, definition.memory_mb), ("t", "d", 7));
    }

    #[test]
    fn faults_are_listed_in_order() {
        let blank = EnvironmentVariable { name: "".into(), value: "v".into() };
        let cases: [(TaskCreate, &str); 11] = [
            (
                TaskCreate { task_guid: "t2".into(), ..TaskCreate::default() },
                "Invalid field: domain, Invalid field: rootfs, invalid action type",
            ),
            (TaskCreate { task_guid: "a b".into(), ..valid() }, "Invalid field: task_guid"),
            (TaskCreate { rootfs: "ploop".into(), ..valid() }, "Invalid field: rootfs"),
            (
                TaskCreate { action: Some(Action::default()), ..valid() },
                "Invalid field: action, Invalid field: inner-action",
            ),
            (TaskCreate { cpu_weight: 101, ..valid() }, "Invalid field: cpu_weight"),
            (TaskCreate { annotation: "x".repeat(10_241), ..valid() }, "Invalid field: annotation"),
            (
                TaskCreate { egress_rules: vec![EgressRule::default(); 2], ..valid() },
                "Invalid field: egress_rules, Invalid field: egress_rules",
            ),
            (TaskCreate { memory_mb: -1, ..valid() }, "Invalid field: memory_mb"),
            (TaskCreate { disk_mb: 1 << 31, ..valid() }, "Invalid field: disk_mb"),
            (TaskCreate { env: vec![blank], ..valid() }, "invalid field: name cannot be blank"),
            (
                TaskCreate { completion_callback_url: "x".into(), ..TaskCreate::default() },
                "parse x: invalid URI for request",
            ),
        ];
        for (wrong, expected) in cases {
            assert_eq!(task(&wrong).unwrap_err().to_string(), expected);
        }
    }
}
