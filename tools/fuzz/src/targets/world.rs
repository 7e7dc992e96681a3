//! The State of a small cluster with the rows that a store would hold, and the checks that must hold for
//! both.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use capstan_model::{
    auth::{
        Acl, AclEntry, AuthCommand, Author, CreateToken, Credential, PolicyChange,
        sign_in::CreateCode,
        token::{SecretHash, TokenId},
    },
    cluster::{
        members::{Admit, Authority, InvitationId, Invite, KeyHash, MembersCommand, Raise, Role},
        settings::{PlainHttp, Setting},
    },
    ids::{ClusterId, CommandId, DiskId, Epoch, Incarnation, JobId, NodeId, RequestId, TryNo},
    machine::{
        apply::{self, ApplyOutput},
        command::{
            Act, Command, EncodedCommand, Entry, Idempotency, IdempotencyScope, NodeJoined, WriteCondition,
        },
        invariant,
        rejection::Rejection,
        rows::{RowChange, RowReader},
        state::State,
        versions,
    },
    requests::{
        archive::{self, Filter, Page},
        build::graph::{BuildProgress, Builder, CreateOutput, CreateResponse},
        command::{CreateRequest, FinishTry, StartRetry, StopRequest, TryEnd, TryId, TryReport},
        json::{JsonMap, JsonText},
        output::{Output, Tail},
    },
    time::Timestamp,
};

const SPECS: &str = "
sequences:
  plain:
    request: true
    args:
      required: [{name: host, desc: where}]
      static: [{name: s, default: 2}]
    nodes:
      a: {category: job, type: sleep, args: [{expected: host}], retry: 2, retryWait: 3s}
      b: {category: sequence, type: part, deps: [a], retry: 1}
      c: {category: job, type: sleep}
  part: {nodes: {e: {category: job, type: sleep, retry: 1}}}
  expanded:
    request: true
    args: {required: [{name: l}]}
    nodes:
      p: {category: sequence, type: pair, each: ['l:x'], parallel: 1, retry: 2}
  pair: {nodes: {f: {category: job, type: sleep}, g: {category: job, type: sleep}}}
";

#[derive(Clone, Default)]
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) rows: BTreeMap<Bytes, Bytes>,
    /// The number of the newest command.
    seq: u64,
}

impl World {
    /// Two nodes with requests in several stages, and a third member that has not started.
    pub(crate) fn small() -> Self {
        static SMALL: OnceLock<World> = OnceLock::new();
        SMALL
            .get_or_init(|| {
                let mut world = Self::default();
                for command in scenario() {
                    world.apply_accepted(command);
                }
                let act = Act::Raise(Box::new(raise(versions::MEMBERS)));
                world.apply(&Entry::V2 { time: world.state.log_time(), act });
                for command in [MembersCommand::Invite(invite(1)), admit(3)] {
                    world.apply_accepted(Command::Members(command));
                }
                world
            })
            .clone()
    }

    /// Applies a command of the scenario.
    fn apply_accepted(&mut self, command: Command) {
        let sealed = EncodedCommand::new(self.next_id(1), None, command).expect("a small command");
        let time = Timestamp((10 + self.seq) * 1_000_000_000);
        let applied = self.apply(&Entry::V1 { time, settled: vec![], commands: vec![sealed] });
        let (_, reply) = &applied.replies[0];
        assert!(reply.is_ok(), "a command of the scenario was refused: {reply:?}");
    }

    /// The id of the next command from the newest incarnation of a node.
    pub(crate) fn next_id(&mut self, node: u64) -> CommandId {
        self.seq += 1;
        let known = self.state.nodes.get(&NodeId(node)).map(|node| node.incarnation);
        CommandId { incarnation: known.unwrap_or(incarnation(node, 1)), seq: self.seq }
    }

    /// Applies an entry to two replicas, compares them, and checks the invariants.
    pub(crate) fn apply(&mut self, entry: &Entry) -> ApplyOutput {
        let index = self.state.index() + 1;
        let before = self.state.clone();
        let applied = apply::apply(&mut self.state, index, entry);
        let mut other = before.clone();
        assert_eq!(apply::apply(&mut other, index, entry), applied, "replicas differ in their output");
        assert!(other == self.state, "replicas differ in their State");
        assert!(self.state.log_time() >= before.log_time(), "log time runs backwards");
        for (id, reply) in &applied.replies {
            assert!(!matches!(reply, Err(Rejection::Bug { .. })), "command {id}: {reply:?}");
        }
        self.write_rows(&applied.rows);
        invariant::check(&self.state).expect("every invariant holds");
        applied
    }

    /// Applies the entry without commands that opens a term.
    pub(crate) fn apply_blank(&mut self, term: u64) {
        let index = self.state.index() + 1;
        let rows = apply::apply_blank(&mut self.state, index, term);
        self.write_rows(&rows);
    }

    /// Checks that State loads from its rows, and that the archive is readable.
    pub(crate) fn check(&self) {
        let loaded = State::load(self.rows.clone()).expect("the rows load");
        assert!(loaded == self.state, "State differs after a restart");
        let listed =
            archive::requests(&self.state, &MemoryRows(&self.rows), &Filter::default(), Page::default());
        for summary in listed.expect("the archive can be read") {
            let detail = archive::request(&self.state, &MemoryRows(&self.rows), summary.id);
            let detail = detail.expect("the archive can be read").expect("a listed request exists");
            assert_eq!(detail.summary.id, summary.id);
            let logs = archive::job_logs(&MemoryRows(&self.rows), summary.id).expect("logs can be read");
            for log in &logs {
                // Decoding the output only must not panic.
                drop(log.stdout.text());
                drop(log.stderr.text());
            }
        }
    }

    fn write_rows(&mut self, changes: &[RowChange]) {
        for change in changes {
            match change {
                RowChange::Put { key, value } => {
                    self.rows.insert(key.clone(), value.clone());
                }
                RowChange::Delete { key } => {
                    self.rows.remove(key).expect("a deleted row has existed");
                }
            }
        }
    }
}

/// Reads rows in memory like the view of the store.
pub(crate) struct MemoryRows<'a>(pub(crate) &'a BTreeMap<Bytes, Bytes>);

impl MemoryRows<'_> {
    fn range(&self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = (Bytes, Bytes)> {
        let from = Bytes::copy_from_slice(from);
        let to = Bytes::copy_from_slice(to);
        // `BTreeMap::range` panics if the bounds are reversed.
        let range = (from < to).then(|| self.0.range(from..to));
        range.into_iter().flatten().map(|(key, value)| (key.clone(), value.clone()))
    }
}

impl RowReader for MemoryRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.0.get(key).cloned()
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        self.range(from, to).take(limit).collect()
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        self.range(from, to).rev().take(limit).collect()
    }
}

/// One command of each kind, with its name. After the scenario, apply accepts most of them.
pub(crate) fn commands() -> Vec<(&'static str, Command)> {
    let id = try_id(1, "0005");
    vec![
        ("found", Command::FoundCluster { cluster: ClusterId(0xc1) }),
        ("join", Command::NodeJoined(joined(1, 2))),
        ("join-third", Command::NodeJoined(joined(3, 1))),
        ("put", put("b", WriteCondition::Absent)),
        ("put-revision", put("a", WriteCondition::Revision(1))),
        ("delete", Command::DeleteVariable { name: name("a"), condition: WriteCondition::Any }),
        ("setting", Command::SetSetting(Setting::SuspendedHours(300))),
        ("create", Command::CreateRequest(create_request(9, "plain"))),
        ("create-expanded", Command::CreateRequest(create_request(9, "expanded"))),
        ("finish", finish(id, TryEnd::Complete)),
        ("fail", finish(id, TryEnd::Failed)),
        ("cut-off", finish(id, TryEnd::CutOff)),
        ("retry", Command::StartRetry(StartRetry { id: try_id(1, "0004") })),
        ("stop", Command::StopRequest(StopRequest { request: request(1), force: false })),
        ("lose", Command::NodeLost { incarnation: incarnation(1, 1), term: 0 }),
        ("take-over", Command::TakeOver),
        ("drain", Command::DrainNode { node: NodeId(1), hold_alerts_secs: None }),
        ("undrain", Command::UndrainNode { node: NodeId(1) }),
        ("leave", Command::NodeLeaving { incarnation: incarnation(1, 1) }),
        ("end-suspended", Command::EndSuspended { request: request(1) }),
        ("token", Command::Auth(AuthCommand::CreateToken(Box::new(token())))),
        ("revoke", Command::Auth(AuthCommand::RevokeToken { id: token().id })),
        (
            "policy",
            Command::Auth(AuthCommand::ChangePolicy(PolicyChange {
                required: Some(true),
                strict: Some(true),
                admin_roles: Some(vec!["root".into()]),
                confine_monitoring: None,
            })),
        ),
        ("drop-expired", Command::Auth(AuthCommand::DropExpired)),
        (
            "code",
            Command::Auth(AuthCommand::CreateCode(Box::new(CreateCode {
                id: TokenId([9; 8]),
                by: token().id,
                hash: SecretHash([9; 32]),
            }))),
        ),
        ("invite", Command::Members(MembersCommand::Invite(invite(2)))),
        ("withdraw", Command::Members(MembersCommand::Withdraw { id: invite(1).id })),
        ("admit", Command::Members(admit(4))),
        (
            "role",
            Command::Members(MembersCommand::SetRole {
                node: NodeId(1),
                role: Role::Leaving,
                seen: None,
                lose_volumes: false,
            }),
        ),
        (
            "remove",
            Command::Members(MembersCommand::Remove {
                node: NodeId(1),
                seen: None,
                by: "ann".into(),
                lose_volumes: false,
            }),
        ),
        ("authority", Command::Members(MembersCommand::ReplaceAuthority(Box::new(authority())))),
    ]
}

/// Nodes 1 and 2 become members.
pub(crate) fn raise(to: u32) -> Raise {
    let keys = [1, 2].map(|node: u8| (NodeId(u64::from(node)), KeyHash([node; 32]))).to_vec();
    Raise { to, keys, authority: Some(Box::new(authority())), plain_http: PlainHttp::Loopback }
}

fn authority() -> Authority {
    let [certificate, key, former, signed] =
        [b"new", b"key", b"old", b"x50"].map(|text| Bytes::from_static(text));
    Authority {
        certificate,
        key,
        hash: KeyHash([7; 32]),
        former: Some((former, Timestamp(300))),
        signed_by_former: Some(signed),
    }
}

fn invite(number: u8) -> Invite {
    Invite {
        id: InvitationId([number; 8]),
        hash: SecretHash([7; 32]),
        lifetime_secs: 300,
        uses: 2,
        learner: false,
        replaces: Some(NodeId(2)),
    }
}

/// The command that admits a server with the first invitation.
fn admit(key: u8) -> MembersCommand {
    let Invite { id: invitation, hash, .. } = invite(1);
    let address = "10.0.0.3:8741".into();
    MembersCommand::Admit(Box::new(Admit { invitation, hash, key: KeyHash([key; 32]), address }))
}

/// A token with a limited lifetime.
fn token() -> CreateToken {
    CreateToken {
        id: TokenId([7; 8]),
        caller: "ann".into(),
        roles: vec!["root".into(), "dba".into()],
        hash: SecretHash([7; 32]),
        created_by: "".into(),
        lifetime_secs: Some(300),
    }
}

/// The caller with this token, and the ACL of a spec for one of its roles.
pub(crate) fn author() -> Author {
    let entry = AclEntry { role: "dba".into(), admin: false, start: true, stop: false };
    Author {
        name: "ann".into(),
        credential: Credential::Token(token().id),
        acl: Some(Acl(vec![entry])),
        project: None,
    }
}

pub(crate) fn sample_idempotency() -> Idempotency {
    let [caller, method, path, key] = ["ann", "PUT", "/cluster/v1/variables/a", "k"].map(Arc::from);
    Idempotency { scope: IdempotencyScope { caller, method, path, key }, body_hash: 0xfeed << 64 }
}

/// The commands that build the state of [`World::small`]: two nodes, a variable, and four requests in different stages.
fn scenario() -> Vec<Command> {
    vec![
        Command::FoundCluster { cluster: ClusterId(0xc1) },
        Command::NodeJoined(joined(1, 1)),
        put("a", WriteCondition::Any),
        Command::SetSetting(Setting::VariablesMax(300)),
        Command::CreateRequest(create_request(1, "plain")),
        finish(try_id(1, "0004"), TryEnd::Failed),
        Command::CreateRequest(create_request(2, "plain")),
        Command::StopRequest(StopRequest { request: request(2), force: false }),
        finish(try_id(2, "0004"), TryEnd::Stopped),
        finish(try_id(2, "0005"), TryEnd::Stopped),
        Command::CreateRequest(create_request(3, "expanded")),
        Command::NodeJoined(joined(2, 1)),
        Command::CreateRequest(create_request(4, "plain")),
    ]
}

fn put(name: &str, condition: WriteCondition) -> Command {
    Command::PutVariable { name: self::name(name), value: "value".into(), condition }
}

fn name(text: &str) -> capstan_model::ids::VariableName {
    text.parse().expect("a legal name")
}

fn incarnation(node: u64, boot: u64) -> Incarnation {
    Incarnation { node: NodeId(node), boot, nonce: 0 }
}

fn joined(node: u64, boot: u64) -> NodeJoined {
    NodeJoined {
        incarnation: incarnation(node, boot),
        disk: DiskId(u128::from(node)),
        peer_address: Arc::from(format!("10.0.0.{node}:8741")),
        http_address: Arc::from(format!("10.0.0.{node}:8641")),
        slots: 4,
        job_types: ["noop", "sleep"].map(Arc::from).to_vec(),
    }
}

fn request(number: u8) -> RequestId {
    RequestId([number; 12])
}

fn try_id(number: u8, job: &str) -> TryId {
    TryId {
        request: request(number),
        job: job.parse().expect("a legal id"),
        try_no: TryNo(1),
        epoch: Epoch(1),
        incarnation: incarnation(1, 1),
    }
}

fn finish(id: TryId, end: TryEnd) -> Command {
    let report = TryReport {
        end,
        exit: -7,
        error: "no luck".into(),
        stdout: Output::new(Tail { bytes: b"short", dropped: 300 }, 100),
        stderr: Output::Deflated(Bytes::from_static(&[0x4b, 0x04, 0x00])),
        started_at: Timestamp(1_700_000_000_000_000_001),
        finished_at: Timestamp(1_700_000_001_000_000_001),
        job_data: JsonMap::from([("k".into(), JsonText::string("v"))]),
        skipped: false,
        artifact: None,
    };
    Command::FinishTry(Box::new(FinishTry { id, report }))
}

/// Builds a request of a type in [`SPECS`] for the user Ann. `number` determines its id, and its jobs get the ids
/// `0000`, `0001` and so on.
fn create_request(number: u8, request_type: &str) -> Arc<CreateRequest> {
    let specs =
        Arc::new(capstan_formats::spec::load([("specs.yaml", SPECS)]).expect("these specs are valid"));
    let args = match request_type {
        "expanded" => JsonMap::from([("l".into(), JsonText::try_from(Arc::from("[1,2]")).expect("a list"))]),
        _ => JsonMap::from([("host".into(), JsonText::string("db7"))]),
    };
    let mut next = 0_u32;
    let next_job_id = move || {
        next += 1;
        format!("{:04}", next - 1).parse::<JobId>().expect("four digits")
    };

    let mut builder = Builder::new(specs, request_type, &args, next_job_id);
    let mut responses = Vec::new();
    loop {
        match builder.step(std::mem::take(&mut responses)) {
            BuildProgress::Done(built) => return Arc::new(built.into_request(request(number), "Ann".into())),
            BuildProgress::Refused(error) => panic!("cannot build a request of the scenario: {error}"),
            BuildProgress::Need(calls) => responses.extend(
                calls
                    .into_iter()
                    .map(|call| CreateResponse { job: call.job, result: Ok(CreateOutput::default()) }),
            ),
        }
    }
}
