//! `emit_progress`: writes messages about the start and the end of its action to the output.

use capstan_model::processes::lrp::action::EmitProgress;

use super::{ActionResult, Scope, VALIDATED, perform as perform_action};
use crate::work::instance::driver::{Driver, Stream};

/// Runs the action between its start message and its end message. As in Diego, the action does not inherit the log
/// source of these messages.
pub(super) async fn perform(driver: &dyn Driver, progress: &EmitProgress, scope: Scope) -> ActionResult {
    let message_scope = scope.with_log_source(&progress.log_source);
    let say = |line_name, stream, text: &str| {
        if !text.is_empty() {
            message_scope.say(driver, stream, &format!("{text}\n"), line_name);
        }
    };
    say("start", Stream::Stdout, &progress.start_message);
    let action = progress.action.as_deref().expect(VALIDATED);
    let ended = perform_action(driver, action, scope.inside(0)).await;
    let prefix = &*progress.failure_message_prefix;
    match &ended {
        Ok(()) => say("end", Stream::Stdout, &progress.success_message),
        Err(failure) => match failure.quote() {
            Some(quote) if !prefix.is_empty() => say("end", Stream::Stderr, &format!("{prefix}: {quote}")),
            _ => say("end", Stream::Stderr, prefix),
        },
    }
    ended
}
