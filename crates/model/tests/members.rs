//! Members: how a cluster of the first version gets them, and how they join and leave. This file has the
//! cluster that the tests use.

mod budget;
mod golden;
mod joining;
mod labels;
mod leaving;
mod new_cluster;
mod operators;
mod properties;
mod raising;
mod workers;

use std::sync::Arc;

use capstan_model::{
    auth::{Author, token::SecretHash},
    cluster::{
        members::{Admit, Authority, InvitationId, Invite, KeyHash, MembersCommand, Raise, Role},
        settings::PlainHttp,
    },
    ids::{ClusterId, JobId, NodeId, RequestId},
    machine::{
        apply::ApplyOutput,
        command::{Act, Command, DecodedCommand, EncodedCommand, Entry},
        rejection::Rejection,
        reply::{CommandOutput, Reply},
        versions,
    },
    requests::{
        build::graph::{self, Builder, CreateOutput, CreateResponse},
        command::CreateRequest,
        json::JsonMap,
    },
    time::Timestamp,
};

use crate::common::{Replica, command_id, entry, joined, sealed};

const SECRET: SecretHash = SecretHash([7; 32]);
const HOUR: u64 = 3_600;

/// A cluster whose commands come a second apart.
struct World {
    replica: Replica,
    /// All entries.
    log: Vec<Entry>,
    secs: u64,
    /// The number of the last command.
    seq: u64,
}

impl World {
    /// Three nodes of the first release.
    fn first_version() -> Self {
        let mut world = Self { replica: Replica::default(), log: vec![], secs: 1_000, seq: 0 };
        let joins = (1..=3).map(|node| Command::NodeJoined(joined(node, 1)));
        let commands = [Command::FoundCluster { cluster: ClusterId(7) }].into_iter().chain(joins);
        let natural = |command| sealed(command_id(1, 1, 1_000_000), None, command);
        world.take(entry(1_000, vec![], commands.map(natural).collect()));
        world
    }

    /// The same nodes, as members with the keys 1 to 3.
    fn new() -> Self {
        let mut world = Self::first_version();
        world.raise(raise(versions::MEMBERS));
        world
    }

    fn take(&mut self, entry: Entry) -> ApplyOutput {
        let index = self.replica.state.index() + 1;
        self.take_at(index, entry)
    }

    fn take_at(&mut self, index: u64, entry: Entry) -> ApplyOutput {
        let applied = self.replica.apply(index, &entry);
        self.log.push(entry);
        applied
    }

    fn raise(&mut self, raise: Raise) -> ApplyOutput {
        self.secs += 1;
        let time = Timestamp(self.secs * 1_000_000_000);
        self.take(Entry::V2 { time, act: Act::Raise(Box::new(raise)) })
    }

    /// Node 1 proposes a command of the cluster itself.
    fn run(&mut self, command: MembersCommand) -> Reply {
        self.propose(1, None, Command::Members(command)).replies.remove(0).1
    }

    fn propose(&mut self, node: u64, author: Option<&Author>, command: Command) -> ApplyOutput {
        self.propose_all(node, author, [command])
    }

    /// Proposes all commands in one entry.
    fn propose_all(
        &mut self,
        node: u64,
        author: Option<&Author>,
        commands: impl IntoIterator<Item = Command>,
    ) -> ApplyOutput {
        self.secs += 1;
        let seal = |command| {
            self.seq += 1;
            let opened = DecodedCommand { author: author.cloned(), idempotency: None, command };
            EncodedCommand::seal(command_id(node, 1, self.seq), opened).unwrap()
        };
        let commands = commands.into_iter().map(seal).collect();
        self.take(entry(self.secs, vec![], commands))
    }

    /// The ids of the members that were not removed.
    fn present(&self) -> Vec<u64> {
        self.replica.state.members.present().map(|(node, _)| node.0).collect()
    }
}

fn key(number: u8) -> KeyHash {
    KeyHash([number; 32])
}

fn raise(to: u32) -> Raise {
    let keys = (1..=3).map(|node| (NodeId(u64::from(node)), key(node))).collect();
    Raise { to, keys, authority: Some(Box::new(authority(1))), plain_http: PlainHttp::Loopback }
}

fn authority(number: u8) -> Authority {
    Authority {
        certificate: vec![number; 2].into(),
        key: vec![number + 100; 2].into(),
        hash: key(number),
        former: (number > 1).then(|| (vec![number - 1; 2].into(), Timestamp(300))),
        signed_by_former: (number > 1).then(|| vec![number; 3].into()),
    }
}

fn invitation(number: u16) -> InvitationId {
    let [high, low] = number.to_be_bytes();
    InvitationId([0, 0, 0, 0, 0, 0, high, low])
}

fn invite(number: u16, uses: u32) -> Invite {
    Invite {
        id: invitation(number),
        hash: SECRET,
        lifetime_secs: 24 * HOUR,
        uses,
        learner: false,
        replaces: None,
    }
}

fn admit(number: u16, of: u8) -> MembersCommand {
    let address = Arc::from(format!("10.0.1.{of}:8741"));
    MembersCommand::Admit(Box::new(Admit {
        invitation: invitation(number),
        hash: SECRET,
        key: key(of),
        address,
    }))
}

fn set_role(node: u64, role: Role, seen: Option<u64>) -> MembersCommand {
    MembersCommand::SetRole { node: NodeId(node), role, seen, lose_volumes: false }
}

fn remove(node: u64, seen: Option<u64>) -> MembersCommand {
    MembersCommand::Remove { node: NodeId(node), seen, by: "ann".into(), lose_volumes: false }
}

fn admitted(node: u64) -> Reply {
    Ok(CommandOutput::Admitted { node: NodeId(node) })
}

fn removed(node: u64) -> Reply {
    Err(Rejection::RemovedMember { node: NodeId(node) })
}

/// A request with one job that runs.
fn request() -> Arc<CreateRequest> {
    request_with(1, "{category: job, type: sleep}")
}

/// The same with another number and job.
fn request_with(number: u8, job: &str) -> Arc<CreateRequest> {
    let text = format!("sequences: {{r: {{request: true, nodes: {{a: {job}}}}}}}");
    let specs = capstan_formats::spec::load([("specs.yaml", text)]).unwrap();
    let mut next = 0;
    let draw = move || {
        next += 1;
        format!("{next:04}").parse::<JobId>().unwrap()
    };
    let mut builder = Builder::new(Arc::new(specs), "r", &JsonMap::new(), draw);
    let mut responses = vec![];
    loop {
        match builder.step(std::mem::take(&mut responses)) {
            graph::BuildProgress::Done(built) => {
                return Arc::new(built.into_request(RequestId([number; 12]), "ann".into()));
            }
            graph::BuildProgress::Refused(error) => panic!("{error}"),
            graph::BuildProgress::Need(calls) => responses.extend(
                calls
                    .into_iter()
                    .map(|call| CreateResponse { job: call.job, result: Ok(CreateOutput::default()) }),
            ),
        }
    }
}
