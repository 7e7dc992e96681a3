//! Compares stored and sent bytes with `golden/core.txt`.
//!
//! If a line changes, nodes can no longer read old logs and disks. New variants add lines. `CAPSTAN_GOLDEN=1`
//! records the file again.

use std::{fmt::Debug, iter::successors, sync::Arc};

use capstan_model::{
    auth::{
        AuthCommand, Denial, DeniedBecause, NotAuthenticated, Operation, PolicyChange,
        projects::{ObjectKind, OutOfScope},
        token::TokenId,
    },
    backups::BackupRefusal,
    blobs::BlobError,
    cluster::{
        members::InvitationId,
        settings::{DiegoFields, PlainHttp, ReadConsistency, Setting},
    },
    ids::{ClusterId, DiskId, Epoch, JobId, NodeId, RequestId, TryNo},
    machine::{
        budget::{Budget, BudgetOverrun, StatePart},
        command::{
            Command, Entry, Idempotency, IdempotencyScope, SettledMark, StoredCommand, WriteCondition,
        },
        encoding,
        rejection::Rejection,
        reply::CommandOutput,
    },
    processes::{
        compose::{ComposeRefusal, PutCompose},
        lrp::{network_policy::MappedPorts, tag::ModificationTag},
    },
    requests::{
        ArgTerm, IndexValues,
        archive::{CompanionRows, TrimRequests, TrimmedLog, TrimmedLogs, TrimmedRequest},
        request::RequestState,
        spec_store::{PushSpecs, RevertSpecs, SpecFile, SpecsId},
    },
    time::Timestamp,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    common::{Replica, command_id, entry, incarnation, joined, sealed},
    golden_common::{compare, hex},
};

#[test]
fn stored_bytes_are_as_shipped() {
    let mut lines = vec![];
    for command in successors(Some(first_command()), command_after) {
        let stored = StoredCommand::V1 { idempotency: None, command };
        lines.push(line("command", &stored));
    }
    lines.push(line(
        "idempotent command",
        &StoredCommand::V1 { idempotency: Some(call()), command: first_command() },
    ));
    lines.push(line("entry", &sample_entry()));
    for response in successors(Some(CommandOutput::Done), answer_after) {
        lines.push(line("answer", &response));
    }
    for r in successors(Some(first_rejection()), rejection_after) {
        lines.push(line("rejection", &r));
    }
    for s in successors(Some(Setting::ArchiveDays(300)), setting_after) {
        lines.push(line("setting", &s));
    }
    for (key, value) in replica_with_every_table().rows {
        lines.push(format!("row {} = {}", hex(&key), hex(&value)));
    }
    lines.extend([CompanionRows::Result, CompanionRows::Both].map(|beside| line("beside a log", &beside)));
    lines.push(line("command", &sample_compose()));
    compare("core.txt", &(lines.join("\n") + "\n"));
}

/// `kind debug = hex`. The bytes must decode to the value again.
fn line<T: Debug + PartialEq + Serialize + DeserializeOwned>(kind: &str, value: &T) -> String {
    let bytes = encoding::encode(value);
    assert_eq!(encoding::decode_whole::<T>(&bytes).as_ref(), Ok(value));
    format!("{kind} {value:?} = {}", hex(&bytes))
}

fn call() -> Idempotency {
    let [caller, method, path, key] = ["ann", "PUT", "/cluster/v1/variables/a", "k"].map(Arc::from);
    Idempotency { scope: IdempotencyScope { caller, method, path, key }, body_hash: 0xfeed << 64 }
}

fn sample_compose() -> Command {
    let record = serde_json::json!({
        "revision": 300, "services": {"web": {"mounts": [{}]}}, "volumes": {"data": {"kind": "directory"}},
        "tasks": {"migrate": {}}, "builds": {"web": {}},
        "releases": [{"at": "2026-11-20T14:00:00Z", "result": "succeeded", "services": {"web": {}}}],
    });
    Command::PutCompose(PutCompose {
        project: "shop".into(),
        by: "ann".into(),
        record: serde_json::from_value(record).unwrap(),
        forgets_releases: false,
        found_by: None,
    })
}

fn sample_entry() -> Entry {
    let settled = vec![SettledMark { incarnation: incarnation(1, 2), below: 300 }];
    entry(1_700_000_000, settled, vec![sealed(command_id(1, 2, 301), None, first_command())])
}

fn first_command() -> Command {
    Command::FoundCluster { cluster: ClusterId(0xc1) }
}

// Each `…_after` returns the next variant, so that a new variant must get its line. The commands of requests,
// LRPs, auth and members have golden files of their own.

fn command_after(command: &Command) -> Option<Command> {
    let name = "a.name".parse().unwrap();
    match command {
        Command::FoundCluster { .. } => Some(Command::NodeJoined(joined(1, 2))),
        Command::NodeJoined(_) => Some(Command::PutVariable {
            name,
            value: "\0value\u{ff}".into(),
            condition: WriteCondition::Revision(300),
        }),
        Command::PutVariable { .. } => {
            Some(Command::DeleteVariable { name, condition: WriteCondition::Absent })
        }
        Command::DeleteVariable { .. } => {
            Some(Command::SetSetting(Setting::ReadConsistency(ReadConsistency::Stale)))
        }
        Command::SetSetting(_) => Some(Command::NodeLost { incarnation: incarnation(1, 2), term: 3 }),
        Command::CreateRequest(_)
        | Command::FinishTry(_)
        | Command::StartRetry(_)
        | Command::StopRequest(_)
        | Command::CreateWithTerms(_)
        | Command::Expire(_)
        | Command::DecideApproval(_)
        | Command::PauseRequest(_)
        | Command::ResumeRequest(_)
        | Command::Lrp(_)
        | Command::Task(_)
        | Command::Auth(_)
        | Command::StartChild(_)
        | Command::PlaceParts(_)
        | Command::FailUnmatched(_)
        | Command::Blobs(_)
        | Command::AcceptTry(_)
        | Command::Adoption(_)
        | Command::SetImpaired { .. }
        | Command::Secrets(_)
        | Command::Certificates(_)
        | Command::PutCompose(_)
        | Command::Stack(_)
        | Command::Backups(_)
        | Command::Trigger(_)
        | Command::Volume(_)
        | Command::Workers(_)
        | Command::Members(_) => None,
        Command::NodeLost { .. } => Some(Command::TakeOver),
        Command::TakeOver => Some(Command::DrainNode { node: NodeId(300), hold_alerts_secs: None }),
        Command::DrainNode { .. } => Some(Command::UndrainNode { node: NodeId(300) }),
        Command::UndrainNode { .. } => Some(Command::NodeLeaving { incarnation: incarnation(1, 2) }),
        Command::NodeLeaving { .. } => Some(Command::EndSuspended { request: RequestId([0xab; 12]) }),
        Command::EndSuspended { .. } => Some(Command::TrimEvents { below: 300 }),
        Command::TrimEvents { .. } => Some(Command::TrimRequests(Box::new(sample_trim()))),
        Command::TrimRequests(_) => Some(Command::PushSpecs(Arc::new(push()))),
        Command::PushSpecs(_) => Some(Command::RevertSpecs(RevertSpecs {
            to: SpecsId([0xcd; 32]),
            expected: None,
            by: "ann".into(),
        })),
        Command::RevertSpecs(_) => Some(Command::Release),
        Command::Release => Some(Command::ReportBudget { incarnation: incarnation(1, 2), bytes_max: 300 }),
        Command::ReportBudget { .. } => Some(Command::AuditForwarded { next: 300 }),
        Command::AuditForwarded { .. } => {
            let confine = PolicyChange { confine_monitoring: Some(true), ..PolicyChange::default() };
            Some(Command::Auth(AuthCommand::ChangePolicy(confine)))
        }
    }
}

/// One request with an arg of each kind, and some logs of the next.
fn sample_trim() -> TrimRequests {
    let log = |try_no, beside| TrimmedLog { job: JobId(*b"a0B1"), try_no: TryNo(try_no), beside };
    let logs = vec![log(1, CompanionRows::Decision), log(300, CompanionRows::Nothing)];
    let args = [ArgTerm::Text("host".into(), "db7".into()), ArgTerm::Hash(1 << 127), ArgTerm::More];
    let indexed = IndexValues {
        id: RequestId([0xab; 12]),
        request_type: "R".into(),
        user: "Ann".into(),
        state: RequestState::Failed,
        created_at: Timestamp(1_700_000_000_000_000_001),
        finished_at: Timestamp(1_700_000_000_000_000_002),
        args: args.into(),
    };
    TrimRequests {
        first: 300,
        logs_removed: 301,
        whole: vec![TrimmedRequest {
            indexed,
            logs: logs.clone(),
            has_policy: true,
            has_data: false,
            retry_of: Some(RequestId([0xee; 12])),
        }],
        part: Some(TrimmedLogs { request: RequestId([0xcd; 12]), logs }),
        children: Vec::new(),
    }
}

fn push() -> PushSpecs {
    let file = |path: &str, text: &str| SpecFile { path: path.into(), text: text.into() };
    let files = vec![file("a.yaml", "text"), file("b/c.yaml", "")];
    PushSpecs { files, expected: None, by: "ann".into(), ..Default::default() }
}

fn answer_after(response: &CommandOutput) -> Option<CommandOutput> {
    match response {
        CommandOutput::Done => Some(CommandOutput::VariablePut { revision: 300, created: true }),
        CommandOutput::VariablePut { .. } => Some(CommandOutput::VariableDeleted),
        CommandOutput::VariableDeleted => Some(CommandOutput::RequestCreated {
            id: RequestId([0xab; 12]),
            created_at: Timestamp(1_700_000_000_000_000_001),
            running: true,
        }),
        CommandOutput::RequestCreated { .. } => Some(CommandOutput::RequestStopping { ended: true }),
        CommandOutput::RequestStopping { .. } => Some(CommandOutput::TokenCreated { id: token() }),
        CommandOutput::TokenCreated { .. } => {
            Some(CommandOutput::SpecsPushed { version: SpecsId([0xcd; 32]), changed: true })
        }
        CommandOutput::SpecsPushed { .. } => Some(CommandOutput::Invited { id: InvitationId(token().0) }),
        CommandOutput::Invited { .. } => Some(CommandOutput::Admitted { node: NodeId(300) }),
        CommandOutput::Admitted { .. } => Some(CommandOutput::LrpVersion { version: 300, created: true }),
        CommandOutput::LrpVersion { .. } => Some(CommandOutput::BackupJob { number: 300 }),
        CommandOutput::BackupJob { .. } => None,
    }
}

fn first_rejection() -> Rejection {
    Rejection::Bug { message: "index out of bounds".to_owned() }
}

fn rejection_after(rejection: &Rejection) -> Option<Rejection> {
    let name = "a.name".parse().unwrap();
    let incarnation = incarnation(1, 2);
    let request = RequestId([0xab; 12]);
    let job = JobId(*b"a0B1");
    let text = || "text".to_owned();
    let guid = || "a-guid".parse().unwrap();
    let volume = || "a-volume".parse().unwrap();
    let node = NodeId(300);
    Some(match rejection {
        Rejection::Bug { .. } => Rejection::Undecodable { message: text() },
        Rejection::Undecodable { .. } => Rejection::SessionOver { incarnation },
        Rejection::SessionOver { .. } => Rejection::SessionFull { incarnation, unsettled_max: 4_096 },
        Rejection::SessionFull { .. } => Rejection::AlreadyFounded,
        Rejection::AlreadyFounded => Rejection::OldIncarnation { incarnation },
        Rejection::OldIncarnation { .. } => {
            Rejection::OtherDisk { node: NodeId(1), recorded: DiskId(1), found: DiskId(1 << 127) }
        }
        Rejection::OtherDisk { .. } => Rejection::NoSuchVariable { name },
        Rejection::NoSuchVariable { .. } => Rejection::RevisionMismatch { name, current: Some(300) },
        Rejection::RevisionMismatch { .. } => {
            Rejection::TooLarge { what: text(), bytes: 65_537, bytes_max: 65_536 }
        }
        Rejection::TooLarge { .. } => Rejection::TooMany { what: text(), count_max: 100_000 },
        Rejection::TooMany { .. } => Rejection::IdempotencyKeyReused,
        Rejection::IdempotencyKeyReused => Rejection::InvalidSetting { name: text(), reason: text() },
        Rejection::InvalidSetting { .. } => Rejection::NotLive { request },
        Rejection::NotLive { .. } => Rejection::RequestExists { request },
        Rejection::RequestExists { .. } => Rejection::NoSuchJob { request, job },
        Rejection::NoSuchJob { .. } => {
            Rejection::StaleEpoch { request, current: Epoch(300), named: Epoch(2) }
        }
        Rejection::StaleEpoch { .. } => Rejection::StaleTry { job, current: TryNo(300), named: TryNo(2) },
        Rejection::StaleTry { .. } => Rejection::NothingDue { job },
        Rejection::NothingDue { .. } => Rejection::TryOver { job, try_no: TryNo(300) },
        Rejection::TryOver { .. } => Rejection::NotOwner { request, incarnation },
        Rejection::NotOwner { .. } => Rejection::NoSuchNode { node: NodeId(300) },
        Rejection::NoSuchNode { .. } => Rejection::MayWait { request },
        Rejection::MayWait { .. } => Rejection::OtherTerm { given: 300, now: 301 },
        Rejection::OtherTerm { .. } => Rejection::LrpExists { guid: guid() },
        Rejection::LrpExists { .. } => Rejection::NoSuchLrp { guid: guid() },
        Rejection::NoSuchLrp { .. } => Rejection::LrpTagMismatch {
            guid: guid(),
            current: ModificationTag { epoch: 1 << 127, index: 300 },
        },
        Rejection::LrpTagMismatch { .. } => Rejection::NoSuchIndex { guid: guid(), index: 300 },
        Rejection::NoSuchIndex { .. } => Rejection::StaleInstance { guid: guid(), index: 300 },
        Rejection::StaleInstance { .. } => Rejection::TaskExists { guid: guid() },
        Rejection::TaskExists { .. } => Rejection::NoSuchTask { guid: guid() },
        Rejection::NoSuchTask { .. } => Rejection::TaskNotDeletable { guid: guid() },
        Rejection::TaskNotDeletable { .. } => Rejection::TaskOver { guid: guid() },
        Rejection::TaskOver { .. } => Rejection::StaleTask { guid: guid() },
        Rejection::StaleTask { .. } => Rejection::StillLive { request },
        Rejection::StillLive { .. } => NotAuthenticated::Nothing.into(),
        Rejection::NotAuthenticated(NotAuthenticated::Nothing) => NotAuthenticated::NoSuchToken.into(),
        Rejection::NotAuthenticated(NotAuthenticated::NoSuchToken) => {
            NotAuthenticated::Expired { id: token(), name: "ann".into(), at: Timestamp(300) }.into()
        }
        Rejection::NotAuthenticated(NotAuthenticated::Expired { .. }) => {
            denied(Operation::ReadRequests, DeniedBecause::Anonymous)
        }
        Rejection::Denied(Denial { operation, because, .. }) => {
            let after = |operation| Operation::ALL.into_iter().skip_while(|o| *o != operation).nth(1);
            match (because, after(*operation)) {
                (DeniedBecause::Anonymous, Some(operation)) => denied(operation, DeniedBecause::Anonymous),
                (DeniedBecause::Anonymous, None) => denied(*operation, DeniedBecause::NoSpec),
                (DeniedBecause::NoSpec, _) => denied(*operation, DeniedBecause::Strict),
                (DeniedBecause::Strict, _) => denied(*operation, DeniedBecause::NoRoleMatches),
                (DeniedBecause::NoRoleMatches, _) => denied(*operation, DeniedBecause::NotGranted),
                (DeniedBecause::NotGranted, _) => denied(*operation, DeniedBecause::NoRole(*operation)),
                (DeniedBecause::NoRole(_), _) => denied(*operation, DeniedBecause::Internal),
                (DeniedBecause::Internal, _) => denied(*operation, DeniedBecause::Confined),
                (DeniedBecause::Confined, _) => denied(*operation, DeniedBecause::Scoped(*operation)),
                (DeniedBecause::Scoped(_), _) => {
                    let object = ObjectKind::HostAccess.named("a host process");
                    let because = OutOfScope::Reference { project: "shop".into(), object, owner: None };
                    denied(*operation, DeniedBecause::OutOfScope(because.into()))
                }
                (DeniedBecause::OutOfScope(_), _) => Rejection::NoSuchToken { id: token() },
            }
        }
        Rejection::NoSuchToken { .. } => Rejection::TokenExists { id: token() },
        Rejection::TokenExists { .. } => Rejection::InvalidAuth { what: text(), reason: text() },
        Rejection::InvalidAuth { .. } => Rejection::NoAdminLeft,
        Rejection::NoAdminLeft => Rejection::InvalidTerms { reason: text() },
        Rejection::InvalidTerms { .. } => Rejection::NotFinished { request },
        Rejection::NotFinished { .. } => Rejection::NotOverdue { request },
        Rejection::NotOverdue { .. } => Rejection::NotAwaiting { request, job },
        Rejection::NotAwaiting { .. } => Rejection::Stopping { request },
        Rejection::Stopping { .. } => Rejection::OtherSpecs { current: Some(SpecsId([0xcd; 32])) },
        Rejection::OtherSpecs { .. } => Rejection::NoSuchSpecs { version: SpecsId([0xcd; 32]) },
        Rejection::NoSuchSpecs { .. } => Rejection::InvalidSpecFile { path: text(), reason: text() },
        Rejection::InvalidSpecFile { .. } => {
            Rejection::BuiltFromOtherSpecs { current: Some(SpecsId([0xcd; 32])) }
        }
        Rejection::BuiltFromOtherSpecs { .. } => Rejection::LocksOut,
        Rejection::LocksOut => Rejection::NotInvited,
        Rejection::NotInvited => Rejection::MembersChanged { revision: 300 },
        Rejection::MembersChanged { .. } => Rejection::RemovedMember { node: NodeId(300) },
        Rejection::RemovedMember { .. } => Rejection::NodeActive { node: NodeId(300) },
        Rejection::NodeActive { .. } => Rejection::NotReleased,
        Rejection::NotReleased => Rejection::AuthorityChanged,
        Rejection::AuthorityChanged => {
            Rejection::LrpVersionChanged { guid: guid(), current: 300, by: "ann".to_owned() }
        }
        Rejection::LrpVersionChanged { .. } => Rejection::NoSuchLrpVersion { guid: guid(), version: 300 },
        Rejection::NoSuchLrpVersion { .. } => Rejection::NoEarlierLrpVersion { guid: guid() },
        Rejection::NoEarlierLrpVersion { .. } => Rejection::NothingToPromote { guid: guid() },
        Rejection::NothingToPromote { .. } => Rejection::StateFull(BudgetOverrun {
            budget: Budget { bytes: 300, node: NodeId(2) },
            largest: StatePart::ALL.map(|part| (part, 1)).into(),
        }),
        Rejection::StateFull(_) => Rejection::KeysTooFast,
        Rejection::KeysTooFast => Rejection::NoSuchSecret { name: "shop/db".parse().unwrap() },
        Rejection::NoSuchSecret { .. } => Rejection::SecretsChanged,
        Rejection::SecretsChanged => Rejection::NoSuchTrigger { name: "a/b".into() },
        Rejection::NoSuchTrigger { .. } => Rejection::TriggerNotDue { name: "a/b".into() },
        Rejection::TriggerNotDue { .. } => Rejection::TriggerPaused { name: "a/b".into() },
        Rejection::TriggerPaused { .. } => Rejection::WebhookTooFast { name: "a/b".into() },
        Rejection::WebhookTooFast { .. } => Rejection::NoSuchVolume { name: volume() },
        Rejection::NoSuchVolume { .. } => Rejection::VolumeExists { name: volume(), node },
        Rejection::VolumeExists { .. } => Rejection::VolumeRemoving { name: volume() },
        Rejection::VolumeRemoving { .. } => Rejection::VolumeInUse { name: volume(), user: text() },
        Rejection::VolumeInUse { .. } => Rejection::VolumeMounted { name: volume(), user: text() },
        Rejection::VolumeMounted { .. } => Rejection::VolumeUnreachable { name: volume(), node },
        Rejection::VolumeUnreachable { .. } => {
            Rejection::VolumeElsewhere { name: volume(), node, pinned_to: NodeId(2) }
        }
        Rejection::VolumeElsewhere { .. } => Rejection::NoSuchCell { node },
        Rejection::NoSuchCell { .. } => Rejection::OneInstanceOnly { guid: guid() },
        Rejection::OneInstanceOnly { .. } => {
            Rejection::NodeHasVolumes { node, volumes: vec![volume()], count: 300 }
        }
        Rejection::NodeHasVolumes { .. } => Rejection::TooManyServers,
        Rejection::TooManyServers => Rejection::OtherKind,
        Rejection::OtherKind => Rejection::BeingRemoved { node },
        Rejection::BeingRemoved { .. } => Rejection::InvalidLabels { reason: text() },
        Rejection::InvalidLabels { .. } => Rejection::NameTaken { name: "db-7".into(), node },
        Rejection::NameTaken { .. } => Rejection::SystemLrpScaled { guid: guid() },
        Rejection::SystemLrpScaled { .. } => Rejection::LrpKindChanged { guid: guid() },
        Rejection::LrpKindChanged { .. } => Rejection::VolumeTransfer {
            name: "data".parse().unwrap(),
            refusal: capstan_model::processes::volumes::transfer::TransferRefusal::OldWorker,
        },
        Rejection::VolumeTransfer { .. } => Rejection::InvalidRoute { guid: guid(), reason: "taken".into() },
        Rejection::InvalidRoute { .. } => Rejection::Blobs(BlobError::NoSuchImage(text())),
        Rejection::Blobs(_) => Rejection::NoSuchProject { name: "shop".into() },
        Rejection::NoSuchProject { .. } => Rejection::ProjectExists { name: "shop".into() },
        Rejection::ProjectExists { .. } => ComposeRefusal::Rollback { to: 300, reason: text() }.into(),
        Rejection::Compose(_) => BackupRefusal::NoSuchJob(300).into(),
        Rejection::Backups(_) => return None,
    })
}

fn token() -> TokenId {
    TokenId([0xab, 0, 0, 0, 0, 0, 0, 1])
}

fn denied(operation: Operation, because: DeniedBecause) -> Rejection {
    Denial { caller: "ann".into(), operation, because }.into()
}

fn setting_after(setting: &Setting) -> Option<Setting> {
    match setting {
        Setting::ArchiveDays(_) => Some(Setting::ArchiveRequestsMax(300)),
        Setting::ArchiveRequestsMax(_) => Some(Setting::EventDays(300)),
        Setting::EventDays(_) => Some(Setting::EventsMax(300)),
        Setting::EventsMax(_) => Some(Setting::ReadConsistency(ReadConsistency::Linearizable)),
        Setting::ReadConsistency(_) => Some(Setting::IdempotencyHours(300)),
        Setting::IdempotencyHours(_) => Some(Setting::VariablesMax(300)),
        Setting::VariablesMax(_) => Some(Setting::SuspendedHours(300)),
        Setting::SuspendedHours(_) => Some(Setting::Voters(7)),
        Setting::Voters(_) => Some(Setting::VoterSilentMinutes(300)),
        Setting::VoterSilentMinutes(_) => Some(Setting::ForgetAfterHours(300)),
        Setting::ForgetAfterHours(_) => Some(Setting::PlainHttp(PlainHttp::Loopback)),
        Setting::PlainHttp(_) => Some(Setting::ArtifactDays(300)),
        Setting::ArtifactDays(_) => Some(Setting::BlobQuotaMb(300)),
        Setting::BlobQuotaMb(_) => Some(Setting::UnusedImageMinutes(300)),
        Setting::UnusedImageMinutes(_) => Some(Setting::InstanceVolumeMinutes(300)),
        Setting::InstanceVolumeMinutes(_) => Some(Setting::DiegoFields(DiegoFields::Enforce)),
        Setting::DiegoFields(_) => Some(Setting::MappedPorts(MappedPorts::Closed)),
        Setting::MappedPorts(_) => Some(Setting::LogCollector("http://a:4318".parse().unwrap())),
        Setting::LogCollector(_) => None,
    }
}

fn replica_with_every_table() -> Replica {
    let mut replica = Replica::default();
    let put = |name: &str| Command::PutVariable {
        name: name.parse().unwrap(),
        value: "value".into(),
        condition: WriteCondition::Any,
    };
    let commands = vec![
        sealed(command_id(1, 1, 1), None, first_command()),
        sealed(command_id(1, 1, 2), None, Command::NodeJoined(joined(1, 1))),
        sealed(command_id(1, 1, 3), None, Command::SetSetting(Setting::VariablesMax(300))),
        sealed(command_id(1, 1, 4), Some(call()), put("a")),
        sealed(command_id(1, 1, 5), None, Command::PushSpecs(Arc::new(push()))),
    ];
    replica.apply(300, &entry(1_700_000_000, vec![], commands));
    replica
}
