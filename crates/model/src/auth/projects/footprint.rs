//! The objects that a command changes or references.

use super::{Object, ObjectKind, authorise_in, work};
use crate::{
    auth::{Acl, AuthCommand, Caller, Denial, Operation, authorise},
    blobs::BlobCommand,
    certificates::CertificateCommand,
    machine::{command::Command, state::State},
    processes::volumes::VolumeCommand,
    requests,
    secrets::SecretsCommand,
};

/// The objects that a command changes or references. A scoped role permits it only if all lie within its project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Footprint<'a> {
    /// The object that the command changes.
    pub subject: Object<'a>,
    /// The project of the subject.
    pub project: Option<&'a str>,
    pub references: Vec<Object<'a>>,
}

/// Refuses a command that the caller has no permission for. `operation` is what the command [needs](Operation::needed).
pub fn authorise_command(
    state: &State,
    caller: &Caller,
    operation: Operation,
    acl: Option<&Acl>,
    command: &Command,
) -> Result<(), Denial> {
    let policy = state.auth.policy();
    let Err(denied) = authorise(policy, caller, operation, acl) else { return Ok(()) };
    if !policy.has_scoped_role(caller) {
        return Err(denied);
    }
    // A command for a request that has ended changes nothing, and only the archive knows its project.
    if requests::project::targets_ended_request(state, command) {
        return Ok(());
    }

    // A scoped role must cover the subject of the command, and its project must be allowed to use all references.
    let Footprint { subject, project, references } = Footprint::of(state, command).ok_or(denied)?;
    authorise_in(policy, caller, operation, acl, &subject, project)?;
    for object in &references {
        policy
            .projects
            .check_read(project.unwrap_or_default(), object)
            .map_err(|because| because.deny(caller, operation))?;
    }
    Ok(())
}

impl<'a> Footprint<'a> {
    /// For a subject whose name decides its project.
    pub fn new(state: &'a State, subject: Object<'a>, references: Vec<Object<'a>>) -> Self {
        Self { project: state.auth.policy().projects.owner(&subject), subject, references }
    }

    /// Returns the objects that a command changes or references. `None` if the command concerns the whole cluster, so
    /// that no scoped role permits it.
    pub fn of(state: &'a State, command: &'a Command) -> Option<Self> {
        let without_references = |subject| Some(Self::new(state, subject, Vec::new()));
        match command {
            Command::CreateRequest(_)
            | Command::CreateWithTerms(_)
            | Command::DecideApproval(_)
            | Command::StopRequest(_)
            | Command::PauseRequest(_)
            | Command::ResumeRequest(_)
            | Command::PushSpecs(_)
            | Command::RevertSpecs(_)
            | Command::Trigger(_) => requests::project::footprint(state, command),
            Command::PutVariable { name, .. } | Command::DeleteVariable { name, .. } => {
                without_references(ObjectKind::Variable.named(name.as_str()))
            }
            Command::PutCompose(put) => {
                let volumes = put.new_volumes(state).map(|name| ObjectKind::Volume.named(name));
                Some(Self::new(state, ObjectKind::Domain.named(&*put.project), volumes.collect()))
            }
            Command::Stack(command) => Some(work::of_stack(state, command)),
            Command::Backups(command) => {
                let (subject, reference) = command.objects(state)?;
                Some(Self::new(state, subject, Vec::from_iter(reference)))
            }
            Command::Lrp(command) => work::of_lrps(state, command),
            Command::Task(command) => work::of_tasks(state, command),
            Command::Auth(AuthCommand::RecordExec(exec)) => work::of_exec(state, &exec.key),
            Command::Volume(VolumeCommand::Create { name, node: _ } | VolumeCommand::Remove { name }) => {
                without_references(ObjectKind::Volume.named(name.as_str()))
            }
            Command::Volume(VolumeCommand::BeginTransfer { name, is_for_host, kind: _, ticket: _ }) => {
                let access =
                    is_for_host.then(|| ObjectKind::HostAccess.named("an import for a host process"));
                Some(Self::new(state, ObjectKind::Volume.named(name.as_str()), Vec::from_iter(access)))
            }
            Command::Blobs(BlobCommand::DeclareImage(new)) => {
                without_references(ObjectKind::Image.named(&*new.id.name))
            }
            Command::Blobs(BlobCommand::RemoveImage(id)) => {
                without_references(ObjectKind::Image.named(&*id.name))
            }
            Command::Secrets(SecretsCommand::Put { name, .. } | SecretsCommand::Delete { name }) => {
                without_references(ObjectKind::Secret.named(name.as_str()))
            }
            Command::Certificates(command) => match &**command {
                CertificateCommand::Retry { host } => without_references(ObjectKind::HostName.named(host)),
                _ => None,
            },
            Command::Volume(_)
            | Command::Auth(_)
            | Command::Blobs(_)
            | Command::Secrets(_)
            | Command::SetSetting(_)
            | Command::DrainNode { .. }
            | Command::UndrainNode { .. }
            | Command::Members(_)
            | Command::Workers(_)
            | Command::Release
            | Command::FoundCluster { .. }
            | Command::NodeJoined(_)
            | Command::FinishTry(_)
            | Command::StartRetry(_)
            | Command::NodeLost { .. }
            | Command::TakeOver
            | Command::StartChild(_)
            | Command::ReportBudget { .. }
            | Command::NodeLeaving { .. }
            | Command::EndSuspended { .. }
            | Command::PlaceParts(_)
            | Command::FailUnmatched(_)
            | Command::AcceptTry(_)
            | Command::Adoption(_)
            | Command::SetImpaired { .. }
            | Command::AuditForwarded { .. }
            | Command::Expire(_)
            | Command::TrimEvents { .. }
            | Command::TrimRequests(_) => None,
        }
    }
}
