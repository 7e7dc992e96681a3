//! The operations that take a permission, and the roles that grant them.

use std::sync::Arc;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::{AuthCommand, acl::AclOperation, projects::ObjectKind};
use crate::{
    certificates::CertificateCommand,
    cluster::{members::MembersCommand, workers::WorkersCommand},
    machine::{command::Command, state::State},
    processes::{
        lrp::command::LrpCommand,
        task::command::TaskCommand,
        volumes::{VolumeCommand, transfer::TransferKind},
    },
    requests::triggers::TriggerCommand,
};

/// An operation that requires a permission. Stored in the audit log: new variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{}", self.name())]
pub enum Operation {
    /// Reading requests, their logs and the list of request types: granted to every authenticated caller.
    ReadRequests,
    /// Starting a request: granted by its spec.
    Start,
    /// Stopping a request: granted by its spec.
    Stop,
    /// Reading everything else.
    Read,
    /// Reading a node's metrics.
    Metrics,
    /// Setting and removing variables.
    WriteVariables,
    /// Changing LRPs, tasks, images and domains.
    WriteLrps,
    /// Draining nodes and changing settings.
    WriteCluster,
    /// Creating and revoking tokens, changing the policy, reading the audit log, changing the members of the
    /// cluster, and releasing a restored one: granted to the admin roles only.
    Administer,
    /// Pushing request specs, and reverting to older ones. They define the roles that may start and stop
    /// requests.
    WriteSpecs,
    /// Reading the healthy endpoints of LRPs. The role `read` grants this too.
    Endpoints,
    /// Setting, deleting and rotating secrets. No operation reads one.
    WriteSecrets,
    /// Running commands in instances.
    ExecInLrps,
    /// Reading the configuration of the proxy, with the private keys of all sites.
    Ingress,
    /// Signing in at an issuer. No role grants it, so [`Self::ALL`] lacks it.
    SignIn,
}

/// The role that may read everything.
const READER: &str = "reader";
/// The role that may do everything except administer and push specs, which could grant it more.
pub(super) const OPERATOR: &str = "operator";

impl Operation {
    /// In the order of the documentation.
    pub const ALL: [Self; 14] = [
        Self::ReadRequests,
        Self::Start,
        Self::Stop,
        Self::Read,
        Self::Metrics,
        Self::Endpoints,
        Self::WriteVariables,
        Self::WriteLrps,
        Self::ExecInLrps,
        Self::WriteSecrets,
        Self::WriteCluster,
        Self::WriteSpecs,
        Self::Ingress,
        Self::Administer,
    ];

    /// The name in messages and in the audit log, and of the role that grants the operation.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadRequests => "requests:read",
            Self::Start => "requests:start",
            Self::Stop => "requests:stop",
            Self::Read => "read",
            Self::Metrics => "metrics",
            Self::WriteVariables => "variables:write",
            Self::WriteLrps => "lrps:write",
            Self::WriteCluster => "cluster:write",
            Self::Administer => "auth:admin",
            Self::SignIn => "auth:sign-in",
            Self::WriteSpecs => "specs:write",
            Self::Endpoints => "endpoints",
            Self::WriteSecrets => "secrets:write",
            Self::ExecInLrps => "lrps:exec",
            Self::Ingress => "ingress:keys",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::SignIn]).find(|operation| operation.name() == name)
    }

    /// The same operation in the ACL of a spec; `None` if ACLs do not have it.
    pub(super) fn as_acl_operation(self) -> Option<AclOperation> {
        match self {
            Self::Start => Some(AclOperation::Start),
            Self::Stop => Some(AclOperation::Stop),
            Self::ReadRequests
            | Self::Read
            | Self::Metrics
            | Self::WriteVariables
            | Self::WriteLrps
            | Self::WriteCluster
            | Self::WriteSpecs
            | Self::Administer
            | Self::WriteSecrets
            | Self::ExecInLrps
            | Self::Ingress
            | Self::SignIn
            | Self::Endpoints => None,
        }
    }

    /// Whether a role that is scoped to a project can grant this operation on that project's objects. The other
    /// operations concern the whole cluster. For [`Self::Administer`], a scoped role covers only the removal of a
    /// volume.
    pub fn can_be_scoped(self) -> bool {
        match self {
            Self::ReadRequests
            | Self::Start
            | Self::Stop
            | Self::Read
            | Self::Endpoints
            | Self::WriteVariables
            | Self::WriteLrps
            | Self::ExecInLrps
            | Self::WriteSecrets
            | Self::WriteSpecs
            | Self::Administer => true,
            Self::Metrics | Self::WriteCluster | Self::Ingress | Self::SignIn => false,
        }
    }

    /// The operation that a command needs in this state.
    pub fn needed(state: &State, command: &Command) -> Option<Self> {
        match command {
            Command::Volume(VolumeCommand::Remove { name }) => {
                Some(Self::to_remove_volume(state, name.as_str()))
            }
            _ => Self::of(command),
        }
    }

    /// The operation that the removal of a volume needs. An admin may let everybody who deploys the stacks of a project
    /// remove their volumes.
    pub fn to_remove_volume(state: &State, volume: &str) -> Self {
        let projects = &state.auth.policy().projects;
        let owner = projects.owner(&ObjectKind::Volume.named(volume));
        let project_allows_removal =
            owner.and_then(|name| projects.get(name)).is_some_and(|project| project.allow_volume_removal);
        // A removal may be repeated, and by then no stack lists the volume as its own any more.
        let is_gone = state.volumes.get(volume).is_none_or(|volume| volume.is_removing);
        let is_stack_of_project = |stack: &str| projects.owner(&ObjectKind::Domain.named(stack)) == owner;
        if project_allows_removal && (is_gone || state.compose.owners_of(volume).any(is_stack_of_project)) {
            Self::WriteLrps
        } else {
            Self::Administer
        }
    }

    /// The operation that a command needs by default; `None` if only the cluster itself proposes it.
    pub fn of(command: &Command) -> Option<Self> {
        Some(match command {
            Command::PutVariable { .. } | Command::DeleteVariable { .. } => Self::WriteVariables,
            Command::SetSetting(_) | Command::DrainNode { .. } | Command::UndrainNode { .. } => {
                Self::WriteCluster
            }
            // Deciding how a request continues takes the same permission as starting it.
            Command::CreateRequest(_) | Command::CreateWithTerms(_) | Command::DecideApproval(_) => {
                Self::Start
            }
            Command::StopRequest(_) | Command::PauseRequest(_) | Command::ResumeRequest(_) => Self::Stop,
            Command::PushSpecs(_) | Command::RevertSpecs(_) => Self::WriteSpecs,
            Command::Lrp(command) => return of_lrps(command),
            Command::Task(command) => return of_tasks(command),
            Command::Auth(command) => return of_auth(command),
            Command::Members(command) => return of_members(command),
            Command::Workers(command) => return of_workers(command),
            Command::Stack(command) => return command.operation(),
            Command::Backups(command) => return command.operation(),
            Command::Blobs(command) if command.is_of_user() => Self::WriteLrps,
            Command::Release => Self::Administer,
            Command::Secrets(_) => Self::WriteSecrets,
            Command::Certificates(command) => match **command {
                CertificateCommand::Configure { .. } => Self::Administer,
                CertificateCommand::Retry { .. } => Self::WriteLrps,
                _ => return None,
            },
            Command::Trigger(
                TriggerCommand::Fire(_) | TriggerCommand::Pause { .. } | TriggerCommand::Resume { .. },
            ) => Self::Start,
            Command::Volume(VolumeCommand::Create { .. }) | Command::PutCompose(_) => Self::WriteLrps,
            Command::Volume(VolumeCommand::BeginTransfer { kind, .. }) => match kind {
                TransferKind::Export
                | TransferKind::LiveExport
                | TransferKind::Import
                | TransferKind::Create { .. } => Self::WriteLrps,
                TransferKind::Recover { .. } | TransferKind::Move { .. } => Self::WriteCluster,
                TransferKind::Restore { .. } => Self::Administer,
            },
            Command::Volume(VolumeCommand::Move { .. }) => Self::WriteCluster,
            Command::Volume(VolumeCommand::Remove { .. }) => Self::Administer,
            Command::FoundCluster { .. }
            | Command::Trigger(TriggerCommand::NoteDelivery { .. })
            | Command::Volume(
                VolumeCommand::MarkUsed { .. }
                | VolumeCommand::Removed { .. }
                | VolumeCommand::AdvanceTransfer { .. },
            )
            | Command::NodeJoined(_)
            | Command::FinishTry(_)
            | Command::StartRetry(_)
            | Command::NodeLost { .. }
            | Command::TakeOver
            | Command::StartChild(_)
            | Command::Trigger(TriggerCommand::Declare { .. } | TriggerCommand::NoteIncident { .. })
            | Command::ReportBudget { .. }
            | Command::NodeLeaving { .. }
            | Command::EndSuspended { .. }
            | Command::PlaceParts(_)
            | Command::FailUnmatched(_)
            | Command::Blobs(_)
            | Command::AcceptTry(_)
            | Command::Adoption(_)
            | Command::SetImpaired { .. }
            | Command::AuditForwarded { .. }
            | Command::Expire(_)
            | Command::TrimEvents { .. }
            | Command::TrimRequests(_) => return None,
        })
    }
}

/// Returns the permission that an LRP command needs; `None` if only the cluster itself proposes it.
fn of_lrps(command: &LrpCommand) -> Option<Operation> {
    match command {
        LrpCommand::Desire(_)
        | LrpCommand::Update(_)
        | LrpCommand::Remove { .. }
        | LrpCommand::Kill { .. }
        | LrpCommand::UpsertDomain { .. }
        | LrpCommand::Apply(_)
        | LrpCommand::RestartAll(_)
        | LrpCommand::Promote(_)
        | LrpCommand::Rebalance { .. }
        | LrpCommand::Revert { .. } => Some(Operation::WriteLrps),
        LrpCommand::AnnounceCell(_)
        | LrpCommand::CellSilent { .. }
        | LrpCommand::CellHeard { .. }
        | LrpCommand::Place(_)
        | LrpCommand::Attach { .. }
        | LrpCommand::Healed { .. }
        | LrpCommand::SetCellNetwork { .. }
        | LrpCommand::Prepared { .. }
        | LrpCommand::Running { .. }
        | LrpCommand::Crashed { .. }
        | LrpCommand::Stopped { .. }
        | LrpCommand::Converge { .. }
        | LrpCommand::CellAway { .. }
        | LrpCommand::AnnounceKept { .. } => None,
    }
}

/// Returns the permission that a task command needs; `None` if only the cluster itself proposes it.
fn of_tasks(command: &TaskCommand) -> Option<Operation> {
    match command {
        TaskCommand::Desire(_) | TaskCommand::Cancel { .. } | TaskCommand::Delete { .. } => {
            Some(Operation::WriteLrps)
        }
        TaskCommand::Place(_)
        | TaskCommand::Ended { .. }
        | TaskCommand::Resolving { .. }
        | TaskCommand::Resolved { .. }
        | TaskCommand::Converge => None,
    }
}

/// Returns the permission that an auth command needs; `None` if only the cluster itself proposes it.
fn of_auth(command: &AuthCommand) -> Option<Operation> {
    match command {
        AuthCommand::CreateToken(_)
        | AuthCommand::RevokeToken { .. }
        | AuthCommand::ChangePolicy(_)
        | AuthCommand::ChangeProject(_)
        | AuthCommand::SetIssuers(_) => Some(Operation::Administer),
        AuthCommand::Exchange(_) => Some(Operation::SignIn),
        AuthCommand::RecordExec(_) => Some(Operation::ExecInLrps),
        AuthCommand::DropExpired
        | AuthCommand::RecordDenial(_)
        | AuthCommand::CreateCode(_)
        | AuthCommand::OpenSession(_) => None,
    }
}

/// Returns the permission that a membership command needs; `None` if only the cluster itself proposes it.
fn of_members(command: &MembersCommand) -> Option<Operation> {
    match command {
        MembersCommand::Invite(_)
        | MembersCommand::Withdraw { .. }
        | MembersCommand::SetRole { .. }
        | MembersCommand::Remove { .. }
        | MembersCommand::ReplaceAuthority(_) => Some(Operation::Administer),
        MembersCommand::Admit(_) => None,
    }
}

/// Returns the permission that a command about workers needs; `None` if only the cluster itself proposes it.
/// Labels decide which machine gets the secrets of a piece of work, so they need an administrator too.
fn of_workers(command: &WorkersCommand) -> Option<Operation> {
    match command {
        WorkersCommand::Invite(_) | WorkersCommand::Remove { .. } | WorkersCommand::SetLabels(_) => {
            Some(Operation::Administer)
        }
        WorkersCommand::Admit(_)
        | WorkersCommand::Joined { .. }
        | WorkersCommand::Forget
        | WorkersCommand::NameServer { .. } => None,
    }
}

/// Whether these are only the roles of monitoring systems and proxies.
pub(super) fn are_only_monitoring_roles(roles: &[Arc<str>]) -> bool {
    let monitors = [Operation::Metrics.name(), Operation::Endpoints.name(), Operation::Ingress.name()];
    !roles.is_empty() && roles.iter().all(|role| monitors.contains(&&**role))
}

/// The roles that grant an operation everywhere, beside the admin roles: `reader`, `operator`, and the
/// operation's own name. Empty if roles do not decide, or only the admin roles do.
pub fn roles_that_grant(operation: Operation) -> &'static [&'static str] {
    match operation {
        Operation::ReadRequests
        | Operation::Start
        | Operation::Stop
        | Operation::Administer
        | Operation::SignIn => &[],
        Operation::Read => &[READER, OPERATOR, "read"],
        Operation::Metrics => &[READER, OPERATOR, "metrics"],
        Operation::Endpoints => &[READER, OPERATOR, "read", "endpoints"],
        Operation::WriteVariables => &[OPERATOR, "variables:write"],
        Operation::WriteLrps => &[OPERATOR, "lrps:write"],
        Operation::ExecInLrps => &[OPERATOR, "lrps:exec"],
        Operation::WriteCluster => &[OPERATOR, "cluster:write"],
        Operation::WriteSecrets => &[OPERATOR, "secrets:write"],
        Operation::WriteSpecs => &["specs:write"],
        Operation::Ingress => &["ingress:keys"],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_found_under_its_name_and_is_a_role_of_that_name() {
        for operation in Operation::ALL {
            assert_eq!(Operation::named(operation.name()), Some(operation));
            let roles = roles_that_grant(operation);
            assert!(roles.is_empty() || roles.contains(&operation.name()), "{operation}");
        }
        assert_eq!(Operation::named("requests"), None);
    }
}
