//! A cluster of one voter in a temporary directory, with the HTTP API and stand-ins for the rest of a node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use capstan_api::{
    Access, Api, ApiParts, HEARTBEAT_AFTER, HostNames,
    ports::{
        InstanceUsage, JobTypes, LiveStatus, MeasuredInstance, MetricsPage, NodeHealth, RpcError, TryStatus,
    },
};
use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{Admit, InvitationId, Invite, KeyHash, MembersCommand, Raise, free_id},
        settings::PlainHttp,
        workers::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::{DiskId, Incarnation, NodeId, RequestId},
    machine::{
        command::{Command, NodeJoined},
        versions,
    },
    requests::{
        build::graph::{CreateCall, CreateError, CreateOutput, CreateResponse},
        json::JsonText,
        spec::Specs,
    },
    time::Timestamp,
};
use capstan_raft_store::{
    engine::RocksDisk,
    handle::{ClusterHandle, ProposeOptions},
    ports::Clock,
};
use capstan_testing::{
    alone::{self, FixedEntropy},
    api::{self, FixedSpecs},
};
use capstan_types::cluster::{UsageHistory, UsageSample};
use futures::future::{self, BoxFuture};
use tempfile::TempDir;

use crate::output::TestOutput;

pub(crate) struct TestNode {
    pub(crate) api: Api,
    pub(crate) cluster: ClusterHandle,
    pub(crate) draining: Arc<AtomicBool>,
    pub(crate) output: TestOutput,
    /// Deletes the directory when dropped.
    _data: TempDir,
}

impl TestNode {
    /// Starts the node and waits until it serves.
    pub(crate) async fn start() -> Self {
        Self::guarded(Access::default()).await
    }

    /// As [`TestNode::start`], with a guard for `/v1`.
    pub(crate) async fn guarded(access: Access) -> Self {
        Self::build(access, HEARTBEAT_AFTER).await
    }

    /// As [`TestNode::start`], with other intervals between heartbeats.
    pub(crate) async fn with_heartbeats(every: Duration) -> Self {
        Self::build(Access::default(), every).await
    }

    /// Raises the cluster to the version that has members, as the leader's steward does.
    pub(crate) async fn raise(&self) {
        self.raise_to(versions::MEMBERS).await;
    }

    /// As [`TestNode::raise`], to any version.
    pub(crate) async fn raise_to(&self, version: u32) {
        let term = self.cluster.leadership().borrow().expect("the only node leads");
        let parts = parts_over(&self.cluster, &self.draining, &self.output);
        let raise = Raise {
            to: version,
            keys: self.cluster.keys().into_iter().collect(),
            authority: Some(Box::new(parts.authorities.make(None, Timestamp::ZERO))),
            plain_http: PlainHttp::Anywhere,
        };
        self.cluster.raise(term, raise).await.unwrap();
        let mut applied = self.cluster.watch();
        while !self.cluster.view().state().allows(version) {
            applied.changed().await.unwrap();
        }
    }

    /// Adds a member that never starts, as for a machine that joins.
    pub(crate) async fn admit(&self, address: &str) {
        let id = InvitationId([0; 8]);
        let hash = SecretHash([0; 32]);
        let invite = Invite { id, hash, lifetime_secs: 3_600, uses: 1, learner: false, replaces: None };
        let admit = Admit { invitation: id, hash, key: KeyHash([9; 32]), address: address.into() };
        for command in [MembersCommand::Invite(invite), MembersCommand::Admit(Box::new(admit))] {
            let committing = self.cluster.propose(Command::Members(command), ProposeOptions::progress());
            committing.await.unwrap().reply.unwrap();
        }
    }

    /// Adds a worker, as a gateway and the leader do.
    pub(crate) async fn add_named_worker(&self, name: &str) {
        let node = free_id(self.cluster.view().state()).unwrap();
        let id = InvitationId(node.0.to_be_bytes());
        let hash = SecretHash([0; 32]);
        let key = KeyHash([u8::try_from(node.0 + 100).unwrap(); 32]);
        let newest = versions::NEWEST;
        let invite = InviteWorkers { id, hash, lifetime_secs: 3_600, uses: 1, terms: WorkerTerms::default() };
        let joined = NodeJoined {
            incarnation: Incarnation { node, boot: 1, nonce: 1 },
            disk: DiskId(1),
            peer_address: "".into(),
            http_address: "".into(),
            slots: 4,
            job_types: vec![],
        };
        for command in [
            WorkersCommand::Invite(Box::new(invite)),
            WorkersCommand::Admit(Box::new(AdmitWorker {
                invitation: id,
                hash,
                key,
                name: name.into(),
                newest,
            })),
            WorkersCommand::Joined { joined: Box::new(joined), newest },
        ] {
            let committing = self.cluster.propose(Command::Workers(command), ProposeOptions::progress());
            committing.await.unwrap().reply.unwrap();
        }
    }

    async fn build(access: Access, heartbeat_after: Duration) -> Self {
        let data = tempfile::tempdir().unwrap();
        let disk = Arc::new(RocksDisk::open(data.path()).unwrap());
        let handle = alone::start(disk, Arc::new(HostClock(Instant::now())), &["approval", "sleep"]).await;
        let draining = Arc::new(AtomicBool::new(false));
        let output = TestOutput::default();
        let parts = ApiParts { heartbeat_after, ..parts_over(&handle, &draining, &output) };
        let api = Api::guarded(parts, access, HostNames::default());
        Self { api, cluster: handle, draining, output, _data: data }
    }
}

/// The HTTP API of a running node.
pub(crate) fn api_family(cluster: &ClusterHandle) -> Api {
    Api::new(parts(cluster))
}

/// The parts of [`api_family`], for tests that replace some.
pub(crate) fn parts(cluster: &ClusterHandle) -> ApiParts {
    parts_over(cluster, &Arc::default(), &TestOutput::default())
}

/// As [`api_family`], with other job types.
pub(crate) fn api_config_with(cluster: &ClusterHandle, job_types: Arc<dyn JobTypes>) -> Api {
    Api::new(ApiParts { job_types, ..parts(cluster) })
}

/// The store, and stand-ins for the rest of a node.
fn parts_over(cluster: &ClusterHandle, draining: &Arc<AtomicBool>, output: &TestOutput) -> ApiParts {
    ApiParts {
        workflows: Arc::new(FixedSpecs(Arc::new(specs()))),
        job_types: Arc::new(TestTypes),
        live_status: Arc::new(Talkative(cluster.clone())),
        output: Arc::new(output.clone()),
        job_output: Arc::new(output.tries.clone()),
        instance_usage: Arc::new(SameUsage),
        health: Arc::new(TestHealth(Arc::clone(draining))),
        metrics: Arc::new(OneMetric),
        ..api::parts(cluster, Arc::new(StoppedClock), Arc::new(FixedEntropy::default()))
    }
}

/// Every running try has the same status.
struct Talkative(ClusterHandle);

impl LiveStatus for Talkative {
    fn statuses(&self, owners: Vec<NodeId>, _: Option<RequestId>) -> BoxFuture<'static, Vec<TryStatus>> {
        assert_eq!(owners, [NodeId(1)], "only owners are asked");
        let view = self.0.view();
        let running = view.state().running_under(self.0.incarnation());
        let statuses = running.map(|running| TryStatus {
            request: running.id.request,
            job: running.id.job,
            try_no: running.id.try_no,
            status: "half done".to_owned(),
        });
        Box::pin(future::ready(statuses.collect()))
    }
}

/// Reports the same use of resources for every instance.
struct SameUsage;

impl InstanceUsage for SameUsage {
    fn measure(&self, _: NodeId, instances: Vec<u128>) -> BoxFuture<'static, Vec<MeasuredInstance>> {
        let measured = instances.into_iter().map(|instance_guid| MeasuredInstance {
            instance_guid,
            memory_bytes: 41 << 20,
            cpu_ms: 1_500,
        });
        Box::pin(future::ready(measured.collect()))
    }

    fn history(&self, _: NodeId, _: Option<u128>) -> BoxFuture<'static, Result<UsageHistory, RpcError>> {
        let samples = vec![None, Some(UsageSample { cpu_millicores: 75, memory_bytes: 41 << 20 })];
        Box::pin(future::ready(Ok(UsageHistory { interval_seconds: 20, samples, ..UsageHistory::default() })))
    }
}

fn specs() -> Specs {
    capstan_formats::spec::load([("specs.yaml", include_str!("specs.yaml"))])
        .unwrap_or_else(|errors| panic!("{errors:?}"))
}

pub(crate) struct HostClock(pub(crate) Instant);

impl Clock for HostClock {
    fn wall(&self) -> Timestamp {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        Timestamp(u64::try_from(since_epoch.as_nanos()).unwrap())
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Makes the ids of requests the same in every run.
struct StoppedClock;

impl Clock for StoppedClock {
    fn wall(&self) -> Timestamp {
        Timestamp(1_795_184_210_000_000_000)
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

/// Knows `sleep`, whose duration must be a number, `approval`, and `slow`, which never finishes creating.
struct TestTypes;

impl JobTypes for TestTypes {
    fn create(&self, calls: Vec<CreateCall>) -> BoxFuture<'static, Vec<CreateResponse>> {
        if calls.iter().any(|call| &*call.job_type == "slow") {
            return Box::pin(future::pending());
        }
        let created =
            calls.iter().map(|call| CreateResponse { job: call.job, result: create_sleep(call) }).collect();
        Box::pin(future::ready(created))
    }
}

fn create_sleep(call: &CreateCall) -> Result<CreateOutput, CreateError> {
    if &*call.job_type == "approval" {
        return Ok(CreateOutput::default());
    }
    if &*call.job_type != "sleep" {
        return Err(CreateError::UnknownType);
    }
    let text = call.args.get("duration").and_then(JsonText::to_text).unwrap_or_default();
    let millis: u64 =
        text.parse().map_err(|_| CreateError::Failed(format!("time: invalid duration \"{text}ms\"")))?;
    let bytes = format!("{{\"duration\":{}}}", millis * 1_000_000);
    Ok(CreateOutput { bytes: bytes.into(), ..CreateOutput::default() })
}

struct TestHealth(Arc<AtomicBool>);

impl NodeHealth for TestHealth {
    fn not_ready(&self) -> Vec<String> {
        if self.draining() { vec!["this node is draining".to_owned()] } else { vec![] }
    }

    fn alarms(&self) -> Vec<String> {
        vec![]
    }

    fn draining(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct OneMetric;

impl MetricsPage for OneMetric {
    fn render(&self) -> String {
        "capstan_up 1\n".to_owned()
    }
}
