//! Describes a command for the audit log.

use super::AuthCommand;
use crate::{
    auth::PolicyChange,
    blobs::BlobCommand,
    certificates::CertificateCommand,
    cluster::{
        labels::MachineNames,
        members::{MembersCommand, Role},
        workers::WorkersCommand,
    },
    ids::RequestId,
    machine::command::Command,
    processes::{
        lrp::command::LrpCommand,
        task::command::TaskCommand,
        volumes::{VolumeCommand, transfer::TransferKind},
    },
    requests::{command::CreateWithTerms, spec_store::SpecsId, triggers::TriggerCommand},
    secrets::SecretsCommand,
};

/// The request that the description of a command names.
pub(crate) fn request_of(command: &Command) -> Option<RequestId> {
    match command {
        Command::CreateRequest(create) => Some(create.id),
        Command::CreateWithTerms(with_policy) => Some(with_policy.create.id),
        Command::DecideApproval(decide) => Some(decide.request),
        Command::PauseRequest(pause) => Some(pause.request),
        Command::ResumeRequest(resume) => Some(resume.request),
        Command::StopRequest(stop) => Some(stop.request),
        Command::Trigger(TriggerCommand::Fire(fire)) => {
            fire.request.as_ref().ok().map(|request| request.create.id)
        }
        _ => None,
    }
}

/// Describes a command for the audit log, such as `set variable greeting`. Returns an empty string if only the cluster
/// itself proposes it.
pub(crate) fn subject(command: &Command, names: &MachineNames) -> String {
    match command {
        Command::PutVariable { name, .. } => format!("set variable {name}"),
        Command::DeleteVariable { name, .. } => format!("removed variable {name}"),
        Command::SetSetting(setting) => format!("set {} to {}", setting.name(), setting.value()),
        Command::CreateRequest(create) => format!("started request {} ({})", create.id, create.request_type),
        Command::CreateWithTerms(CreateWithTerms { create, policy, .. }) => {
            let retried =
                policy.retry_of.as_ref().map(|retry_of| format!(", which goes on with {}", retry_of.request));
            format!("started request {} ({}){}", create.id, create.request_type, retried.unwrap_or_default())
        }
        Command::DecideApproval(decide) => {
            let decided = if decide.approved { "approved" } else { "rejected" };
            format!("{decided} job {} of request {}", decide.job, decide.request)
        }
        Command::PauseRequest(pause) => format!("paused request {}", pause.request),
        Command::ResumeRequest(resume) => format!("resumed request {}", resume.request),
        Command::StopRequest(stop) => format!("stopped request {}", stop.request),
        Command::DrainNode { node, hold_alerts_secs: None } => format!("drained node {}", names.node(*node)),
        Command::DrainNode { node, hold_alerts_secs: Some(secs) } => {
            format!("drained node {}, and held back its alerts for {secs} s", names.node(*node))
        }
        Command::UndrainNode { node } => format!("undrained node {}", names.node(*node)),
        Command::PushSpecs(push) => {
            let files = push.files.iter().map(|file| (&*file.path, &*file.text));
            match (&push.project, push.checked) {
                (Some(project), _) => format!("pushed the specs of project {project}"),
                (None, Some(_)) => "pushed the specs outside of projects".to_owned(),
                (None, None) => format!("pushed specs {}", SpecsId::of(files).short()),
            }
        }
        Command::RevertSpecs(revert) => format!("went back to specs {}", revert.to.short()),
        Command::Lrp(command) => of_lrps(command),
        Command::Task(command) => of_tasks(command),
        Command::Auth(command) => of_auth(command),
        Command::Members(command) => of_members(command, names),
        Command::Workers(command) => of_workers(command, names),
        Command::Blobs(BlobCommand::DeclareImage(new)) => format!("pushed image {}", new.id),
        Command::Blobs(BlobCommand::RemoveImage(id)) => format!("removed image {id}"),
        Command::PutCompose(put) => format!("changed compose stack {:.256}", put.project),
        Command::Stack(command) => command.describe(),
        Command::Backups(command) => command.describe(),
        Command::Release => "released the cluster".to_owned(),
        Command::Certificates(command) => match &**command {
            CertificateCommand::Configure { config: Some(_), .. } => "configured the ingress".to_owned(),
            CertificateCommand::Configure { config: None, .. } => "disabled the ingress".to_owned(),
            CertificateCommand::Retry { host } => format!("retried the certificate of {host}"),
            _ => String::new(),
        },
        Command::Secrets(SecretsCommand::Put { name, .. }) => format!("set secret {name}"),
        Command::Secrets(SecretsCommand::Delete { name }) => format!("removed secret {name}"),
        Command::Secrets(SecretsCommand::UseKey { key, .. }) => format!("made key {key} the key of secrets"),
        Command::Secrets(SecretsCommand::Reseal { name, .. }) => format!("encrypted secret {name} again"),
        Command::Secrets(SecretsCommand::RetireKeys) => "retired unused keys of secrets".to_owned(),
        Command::Trigger(TriggerCommand::Fire(fire)) => match &fire.request {
            Ok(request) => format!("started request {} ({})", request.create.id, request.create.request_type),
            Err(reason) => format!("did not start trigger {}: {reason}", fire.trigger),
        },
        Command::Trigger(TriggerCommand::Pause { trigger, .. }) => format!("paused trigger {trigger}"),
        Command::Trigger(TriggerCommand::Resume { trigger, .. }) => format!("resumed trigger {trigger}"),
        Command::Volume(VolumeCommand::Create { name, node }) => {
            format!("created volume {name} on {}", names.cell(*node))
        }
        Command::Volume(VolumeCommand::BeginTransfer { name, kind, .. }) => match kind {
            TransferKind::Export | TransferKind::LiveExport => format!("began to export volume {name}"),
            TransferKind::Import => format!("began to import volume {name}"),
            TransferKind::Recover { to } | TransferKind::Create { to } => {
                format!("began to import volume {name} on {}", names.cell(*to))
            }
            TransferKind::Restore { .. } => format!("began to restore volume {name}"),
            TransferKind::Move { to } => format!("began to move volume {name} to {}", names.cell(*to)),
        },
        Command::Volume(VolumeCommand::Move { name, to }) => {
            format!("moved volume {name} to {}", names.cell(*to))
        }
        Command::Volume(VolumeCommand::Remove { name }) => format!("removed volume {name}"),
        Command::FoundCluster { .. }
        | Command::Trigger(TriggerCommand::NoteDelivery { .. })
        | Command::Volume(
            VolumeCommand::MarkUsed { .. }
            | VolumeCommand::Removed { .. }
            | VolumeCommand::AdvanceTransfer { .. },
        )
        | Command::StartChild(_)
        | Command::Trigger(TriggerCommand::Declare { .. } | TriggerCommand::NoteIncident { .. })
        | Command::NodeJoined(_)
        | Command::FinishTry(_)
        | Command::StartRetry(_)
        | Command::NodeLost { .. }
        | Command::TakeOver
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
        | Command::TrimRequests(_) => String::new(),
    }
}

/// Describes an LRP command for the audit log; empty if only the cluster itself proposes it.
fn of_lrps(command: &LrpCommand) -> String {
    match command {
        LrpCommand::Desire(desire) => format!("desired LRP {}", desire.guid),
        LrpCommand::Update(update) => format!("changed LRP {}", update.guid),
        LrpCommand::Remove { guid, .. } => format!("removed LRP {guid}"),
        LrpCommand::Kill { key, .. } => format!("stopped index {} of LRP {}", key.index, key.guid),
        LrpCommand::UpsertDomain { domain, .. } => format!("made domain {domain} fresh"),
        LrpCommand::Apply(apply) => format!("applied a manifest to LRP {}", apply.guid),
        LrpCommand::RestartAll(of) => format!("restarted LRP {}", of.guid),
        LrpCommand::Promote(of) => format!("promoted the update of LRP {}", of.guid),
        LrpCommand::Revert { of, to: Some(version) } => {
            format!("reverted LRP {} to version {version}", of.guid)
        }
        LrpCommand::Revert { of, to: None } => format!("reverted LRP {}", of.guid),
        LrpCommand::Rebalance { moves, .. } => format!("rebalanced {} instances", moves.len()),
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
        | LrpCommand::AnnounceKept { .. } => String::new(),
    }
}

/// Describes a task command for the audit log; empty if only the cluster itself proposes it.
fn of_tasks(command: &TaskCommand) -> String {
    match command {
        TaskCommand::Desire(desire) => format!("desired task {}", desire.guid),
        TaskCommand::Cancel { guid } => format!("cancelled task {guid}"),
        TaskCommand::Delete { guid } => format!("removed task {guid}"),
        TaskCommand::Place(_)
        | TaskCommand::Ended { .. }
        | TaskCommand::Resolving { .. }
        | TaskCommand::Resolved { .. }
        | TaskCommand::Converge => String::new(),
    }
}

/// Describes an auth command for the audit log; empty if only the cluster itself proposes it.
fn of_auth(command: &AuthCommand) -> String {
    match command {
        AuthCommand::CreateToken(create) => {
            format!("made token {} for {} with {}", create.id, create.caller, create.roles.join(", "))
        }
        AuthCommand::ChangeProject(change) => change.describe(),
        AuthCommand::SetIssuers(issuers) => {
            let names: Vec<_> = issuers.iter().map(|issuer| &*issuer.name).collect();
            format!("set the issuers to [{}]", names.join(", "))
        }
        AuthCommand::Exchange(exchange) => format!("signed in at {}", exchange.issuer),
        AuthCommand::RevokeToken { id } => format!("revoked token {id}"),
        AuthCommand::RecordExec(exec) => {
            let user = exec.user.as_ref().map(|user| format!(" as {user}")).unwrap_or_default();
            format!("ran in index {} of LRP {}{user}: {}", exec.key.index, exec.key.guid, exec.command)
        }
        AuthCommand::DropExpired
        | AuthCommand::RecordDenial(_)
        | AuthCommand::CreateCode(_)
        | AuthCommand::OpenSession(_) => String::new(),
        AuthCommand::ChangePolicy(PolicyChange { required, strict, admin_roles, confine_monitoring }) => {
            let switch = |name: &str, on: &Option<bool>| on.map(|on| format!("{name} to {on}"));
            let roles = admin_roles.as_ref().map(|roles| format!("admin_roles to {}", roles.join(", ")));
            let parts = [
                switch("required", required),
                switch("strict", strict),
                roles,
                switch("confine_monitoring", confine_monitoring),
            ];
            format!("set auth {}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
        }
    }
}

/// Describes a membership command for the audit log; empty if only the cluster itself proposes it.
fn of_members(command: &MembersCommand, names: &MachineNames) -> String {
    match command {
        MembersCommand::Invite(invite) => {
            let replaced = invite.replaces.map(|node| format!(" to replace node {}", names.node(node)));
            format!("made join token {}{}", invite.id, replaced.unwrap_or_default())
        }
        MembersCommand::Withdraw { id } => format!("withdrew join token {id}"),
        MembersCommand::SetRole { node, role, .. } => match role {
            Role::Any => format!("let node {} vote", names.node(*node)),
            Role::Learner => format!("made node {} a learner", names.node(*node)),
            Role::Leaving => format!("asked node {} to leave", names.node(*node)),
        },
        MembersCommand::Remove { node, .. } => format!("removed node {}", names.node(*node)),
        MembersCommand::ReplaceAuthority(authority) => {
            format!("replaced the certificate authority by {}", authority.hash)
        }
        MembersCommand::Admit(_) => String::new(),
    }
}

/// Describes a worker command for the audit log; empty if only the cluster itself proposes it.
fn of_workers(command: &WorkersCommand, names: &MachineNames) -> String {
    let reserved = |is_reserved| if is_reserved { " reserved" } else { " unreserved" };
    match command {
        WorkersCommand::Invite(invite) => {
            let labels: String =
                invite.terms.labels.iter().map(|(key, value)| format!(" {key}={value}")).collect();
            format!("made join token {} for{} workers{labels}", invite.id, reserved(invite.terms.is_reserved))
        }
        WorkersCommand::Remove { node, revoke: false, .. } => {
            format!("asked node {} to leave", names.node(*node))
        }
        WorkersCommand::Remove { node, revoke: true, .. } => {
            format!("revoked the key of node {}", names.node(*node))
        }
        WorkersCommand::SetLabels(set) => {
            let name = set.name.iter().map(|name| format!(" name={name}"));
            let labels = set.values.iter().map(|(key, value)| match value {
                Some(value) => format!(" {key}={value}"),
                None => format!(" {key}-"),
            });
            let changes: String = name.chain(labels).collect();
            format!(
                "labelled node {}:{}{changes}",
                names.node(set.node),
                set.is_reserved.map_or("", reserved)
            )
        }
        WorkersCommand::Admit(_)
        | WorkersCommand::Joined { .. }
        | WorkersCommand::Forget
        | WorkersCommand::NameServer { .. } => String::new(),
    }
}
