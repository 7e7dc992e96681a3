//! Checks actions, in Diego's order.

use super::variable;
use crate::{
    processes::lrp::action::{Action, ActionKind, EnvVar, List},
    requests::json,
};

/// The deepest nesting of actions. In JSON, an action in a list takes three levels.
pub(super) const DEPTH_MAX: usize = json::DEPTH_MAX / 3;

/// A fault of an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    /// The path to the action, such as `action.serial.actions[1].run`.
    pub(super) place: String,
    pub(super) what: ActionProblem,
}

/// Why an action of an LRP or a task is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ActionProblem {
    /// Actions are nested more than [`DEPTH_MAX`] deep.
    TooDeep,
    /// No field names the kind of the action.
    NoKind,
    /// A field is missing, empty, or not above zero.
    Member(&'static str),
    /// The list of actions has a null at this place.
    Null(usize),
    /// A variable of the environment is wrong.
    Variable(variable::VariableFault),
}

/// The faults of the action in this field.
pub(super) fn faults(field: &str, action: &Action) -> Vec<Fault> {
    if is_deeper(action, DEPTH_MAX) {
        return vec![Fault { place: field.to_owned(), what: ActionProblem::TooDeep }];
    }
    collect_faults(field, action)
}

/// Whether an action has more than `levels` levels of nesting, including its own.
fn is_deeper(action: &Action, levels: usize) -> bool {
    if levels == 0 {
        return true;
    }
    let is_too_deep = |inner: &Action| is_deeper(inner, levels - 1);
    match action.kind() {
        Some(ActionKind::Timeout(timeout)) => timeout.action.as_deref().is_some_and(is_too_deep),
        Some(ActionKind::EmitProgress(progress)) => progress.action.as_deref().is_some_and(is_too_deep),
        Some(ActionKind::Try(r#try)) => r#try.action.as_deref().is_some_and(is_too_deep),
        Some(ActionKind::Parallel(list) | ActionKind::Serial(list) | ActionKind::Codependent(list)) => {
            list.actions.iter().flatten().any(is_too_deep)
        }
        Some(ActionKind::Download(_) | ActionKind::Upload(_) | ActionKind::Run(_)) | None => false,
    }
}

/// The faults of the action at this place, inner ones first. If an action has several kinds, only the first
/// is checked.
fn collect_faults(place: &str, action: &Action) -> Vec<Fault> {
    let Some(kind) = action.kind() else {
        return vec![Fault { place: place.to_owned(), what: ActionProblem::NoKind }];
    };
    let mut collector = FaultCollector { place: format!("{place}.{}", kind.name()), faults: vec![] };
    match kind {
        ActionKind::Download(download) => {
            collector.require_non_empty("from", &download.from);
            collector.require_non_empty("to", &download.to);
            collector.require_non_empty("user", &download.user);
        }
        ActionKind::Upload(upload) => {
            collector.require_non_empty("to", &upload.to);
            collector.require_non_empty("from", &upload.from);
            collector.require_non_empty("user", &upload.user);
        }
        ActionKind::Run(run) => {
            collector.require_non_empty("path", &run.path);
            collector.require_non_empty("user", &run.user);
            collector.check_env(&run.env);
        }
        ActionKind::Timeout(timeout) => {
            collector.check_inner(timeout.action.as_deref());
            collector.require("timeout", timeout.timeout_ns > 0);
        }
        ActionKind::EmitProgress(progress) => collector.check_inner(progress.action.as_deref()),
        ActionKind::Try(r#try) => collector.check_inner(r#try.action.as_deref()),
        ActionKind::Parallel(list) | ActionKind::Serial(list) | ActionKind::Codependent(list) => {
            collector.check_list(list);
        }
    }
    collector.faults
}

struct FaultCollector {
    place: String,
    faults: Vec<Fault>,
}

impl FaultCollector {
    fn add(&mut self, what: ActionProblem) {
        self.faults.push(Fault { place: self.place.clone(), what });
    }

    fn require(&mut self, name: &'static str, holds: bool) {
        if !holds {
            self.add(ActionProblem::Member(name));
        }
    }

    fn require_non_empty(&mut self, name: &'static str, text: &str) {
        self.require(name, !text.is_empty());
    }

    fn check_env(&mut self, env: &[EnvVar]) {
        for fault in env.iter().filter_map(variable::fault) {
            self.add(ActionProblem::Variable(fault));
        }
    }

    fn check_inner(&mut self, action: Option<&Action>) {
        match action {
            Some(action) => {
                self.faults.append(&mut collect_faults(&format!("{}.action", self.place), action));
            }
            None => self.add(ActionProblem::Member("action")),
        }
    }

    fn check_list(&mut self, list: &List) {
        self.require("actions", !list.actions.is_empty());
        for (index, action) in list.actions.iter().enumerate() {
            match action {
                Some(action) => {
                    let place = format!("{}.actions[{index}]", self.place);
                    self.faults.append(&mut collect_faults(&place, action));
                }
                None => self.add(ActionProblem::Null(index)),
            }
        }
    }
}
