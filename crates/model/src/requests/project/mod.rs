//! The pipelines of projects (ADR 66). A request belongs to the project for which its file was pushed or run.
//!
//! `names` gives a spec the names of its project. `rights` checks what its jobs use.

mod names;
mod rights;

pub use self::names::qualified;
pub(crate) use self::{names::subject_suffix, rights::check_try};
use super::{command::CreateWithTerms, triggers::TriggerCommand};
use crate::{
    auth::projects::{Footprint, Object, ObjectKind},
    ids::RequestId,
    machine::{command::Command, state::State},
};

/// Returns the object and the project that a command about requests, specs or triggers acts on. It lists no
/// references, because those of each try are checked when it starts.
pub(crate) fn footprint<'a>(state: &'a State, command: &'a Command) -> Option<Footprint<'a>> {
    let in_project = |subject: Object<'a>, project: Option<&'a str>| Footprint {
        subject,
        project,
        references: Vec::new(),
    };
    let of_new_request = |CreateWithTerms { create, policy, .. }: &'a CreateWithTerms| {
        in_project(ObjectKind::RequestType.named(&*create.request_type), policy.project.as_deref())
    };
    match command {
        Command::CreateWithTerms(create) => Some(of_new_request(create)),
        Command::Trigger(TriggerCommand::Fire(fire)) => fire.request.as_ref().ok().map(of_new_request),
        Command::Trigger(TriggerCommand::Pause { trigger, .. } | TriggerCommand::Resume { trigger, .. }) => {
            Some(Footprint::new(state, ObjectKind::Trigger.named(&**trigger), Vec::new()))
        }
        Command::PushSpecs(push) => {
            let project = push.project.as_deref()?;
            Some(in_project(ObjectKind::SpecFile.named(format!("{project}/")), Some(project)))
        }
        _ => {
            let live = state.requests.get(&changed_request(command)?)?;
            let root = state.requests.get(&live.root())?;
            Some(in_project(ObjectKind::Request.named(root.id().to_string()), root.policy.project.as_deref()))
        }
    }
}

/// Whether a command is for a request that has ended, so that it changes nothing. Only the archive has its project.
pub(crate) fn targets_ended_request(state: &State, command: &Command) -> bool {
    changed_request(command).is_some_and(|request| state.requests.get(&request).is_none())
}

fn changed_request(command: &Command) -> Option<RequestId> {
    match command {
        Command::DecideApproval(decide) => Some(decide.request),
        Command::StopRequest(stop) => Some(stop.request),
        Command::PauseRequest(pause) => Some(pause.request),
        Command::ResumeRequest(resume) => Some(resume.request),
        _ => None,
    }
}
