//! Clients that create, scale, kill and delete LRPs, refresh domains, and create tasks, by HTTP calls to any
//! node.
//!
//! Every LRP and every change has its own mark in the annotation, by which the checks find it in the log. The
//! programs are those of `guardian/program.rs`. Some LRPs never stay healthy; [`cleaner`] deletes them at the
//! end.

mod bodies;
mod calls;
pub(crate) mod cleaner;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use capstan_model::processes::lrp::cell::{Capacity, RootfsProviders};
use http::{Method, StatusCode, header::ETAG};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};

pub(crate) use self::bodies::FAULTY;
use self::calls::{Answer, Call};
use crate::{
    net::{Net, Place},
    oracle::{Observation, Oracle},
};

const DOMAINS: [&str; 3] = ["apps", "batch", "dusty"];
/// The probability that a change has a condition on the tag that was just read.
const IF_MATCH_ODDS: f64 = 0.3;
/// The longest pause between that read and the change. Others may change the LRP meanwhile.
const THINK_TIME_MAX: Duration = Duration::from_millis(300);
/// Clients kill instances below this index.
const KILLED_INDEX_END: u32 = 4;
/// The longest time for which a domain is fresh, in seconds.
const TTL_MAX: u64 = 20;

/// The load of the clients, and the size of the cells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LrpLoad {
    pub clients: u64,
    /// The number of LRPs that the clients share, and of tasks.
    pub names: u64,
    /// The most instances of an LRP.
    pub instances_max: u32,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    pub mix: Mix,
    pub cells: CellLoad,
}

/// The relative frequency of each kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mix {
    /// Creates an LRP.
    pub desire: u32,
    /// Changes an LRP.
    pub scale: u32,
    /// Kills the instance of an index.
    pub kill: u32,
    /// Deletes an LRP.
    pub remove: u32,
    /// Refreshes a domain.
    pub domain: u32,
    /// Creates, cancels or deletes a task.
    pub task: u32,
    /// Reads something.
    pub look: u32,
}

/// The resources of each cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CellLoad {
    /// The number of zones.
    pub zones: u64,
    pub memory_mb: u32,
    pub disk_mb: u32,
    /// The most instances and tasks at a time.
    pub containers: u32,
}

/// Old plans have no clients of LRPs.
impl Default for LrpLoad {
    fn default() -> Self {
        Self {
            clients: 0,
            names: 1,
            instances_max: 1,
            think_max: Duration::from_secs(1),
            mix: Mix { desire: 1, scale: 1, kill: 1, remove: 1, domain: 1, task: 1, look: 1 },
            cells: CellLoad { zones: 1, memory_mb: 1_024, disk_mb: 1_024, containers: 32 },
        }
    }
}

impl CellLoad {
    /// The zone of a node.
    pub(crate) fn zone(&self, node: Place) -> Arc<str> {
        format!("z{}", node % self.zones.max(1)).into()
    }

    pub(crate) fn capacity(&self) -> Capacity {
        Capacity { memory_mb: self.memory_mb, disk_mb: self.disk_mb, containers: self.containers }
    }

    /// Returns the root file systems that a cell provides. Only cells with an even number have `rare`.
    pub(crate) fn rootfs(&self, node: Place) -> RootfsProviders {
        let preloaded =
            if node.is_multiple_of(2) { vec!["sim".into(), "rare".into()] } else { vec!["sim".into()] };
        RootfsProviders { preloaded, schemes: vec!["docker".into()] }
    }
}

/// A completed call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Called {
    pub asked: Asked,
    pub outcome: Outcome,
    /// Whether the client sent it only once, to one node.
    pub is_sent_once: bool,
}

/// The effect that a call should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Asked {
    /// Creates an LRP with this mark in its annotation.
    Desire(String),
    /// Changes an LRP, and puts this mark into its annotation.
    Update(String),
    /// Deletes an LRP.
    Remove(String),
    /// Kills the instance of an index.
    Kill(String, u32),
    /// Keeps a domain fresh for this many seconds, or for ever.
    Domain(String, Option<u64>),
    /// Creates a task with this mark in its annotation.
    Task(String),
    /// Cancels a task.
    Cancel(String),
    /// Deletes a task.
    Delete(String),
}

/// The outcome of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It succeeded, at this index of the log.
    Done(u64),
    /// It was refused, and never has an effect.
    Refused,
    /// It had no effect, and never has one.
    NotDone,
    /// The outcome is unknown.
    Unknown,
}

/// The state that all clients of LRPs share.
#[derive(Clone)]
pub struct Lrps {
    net: Arc<Net>,
    oracle: Arc<Oracle>,
    calls: Rc<Cell<u64>>,
    is_closed: Rc<Cell<bool>>,
}

impl Lrps {
    pub fn new(net: Arc<Net>, oracle: Arc<Oracle>) -> Self {
        Self { net, oracle, calls: Rc::default(), is_closed: Rc::default() }
    }

    pub fn calls(&self) -> u64 {
        self.calls.get()
    }

    /// Each client stops after its current call.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }

    /// A client whose choices follow from the seed.
    pub fn client(&self, id: u64, seed: u64, load: &LrpLoad) -> LrpClient {
        let rng = RefCell::new(SmallRng::seed_from_u64(seed));
        LrpClient { id, rng, load: load.clone(), lrps: self.clone() }
    }
}

pub struct LrpClient {
    id: u64,
    rng: RefCell<SmallRng>,
    load: LrpLoad,
    lrps: Lrps,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Desire,
    Scale,
    Kill,
    Remove,
    Domain,
    Task,
    Read,
}

impl LrpClient {
    /// Calls until the workload is closed.
    pub async fn run(self) {
        while !self.lrps.is_closed.get() {
            let pause = self.rng.borrow_mut().random_range(Duration::ZERO..=self.load.think_max);
            tokio::time::sleep(pause).await;
            match self.random_kind() {
                Some(Kind::Desire) => self.desire().await,
                Some(Kind::Scale) => self.scale().await,
                Some(Kind::Kill) => self.kill().await,
                Some(Kind::Remove) => self.remove().await,
                Some(Kind::Domain) => self.domain().await,
                Some(Kind::Task) => self.task().await,
                Some(Kind::Read) => self.read_any_list().await,
                None => return,
            }
        }
    }

    /// Chooses the kind of the next call by the weights of the mix; `None` if all are zero.
    fn random_kind(&self) -> Option<Kind> {
        let Mix { desire, scale, kill, remove, domain, task, look } = self.load.mix;
        let kinds = [
            (Kind::Desire, desire),
            (Kind::Scale, scale),
            (Kind::Kill, kill),
            (Kind::Remove, remove),
            (Kind::Domain, domain),
            (Kind::Task, task),
            (Kind::Read, look),
        ];
        let sum: u32 = kinds.iter().map(|(_, weight)| weight).sum();
        if sum == 0 {
            return None;
        }
        let mut left = self.random_below(u64::from(sum));
        for (kind, weight) in kinds {
            if left < u64::from(weight) {
                return Some(kind);
            }
            left -= u64::from(weight);
        }
        None
    }

    /// A random number below a bound.
    fn random_below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().random_range(0..bound.max(1))
    }

    fn random_guid(&self) -> String {
        format!("lrp-{}", self.random_below(self.load.names))
    }

    /// A unique mark.
    fn mark(&self) -> String {
        format!("mark-{}-{}", self.id, self.lrps.calls.get())
    }

    fn random_instance_count(&self) -> u32 {
        self.rng.borrow_mut().random_range(0..=self.load.instances_max)
    }

    async fn desire(&self) {
        let guid = self.random_guid();
        let mark = self.mark();
        let instances = self.random_instance_count();
        let body = bodies::lrp(&mut self.rng.borrow_mut(), &guid, &mark, instances, &self.load);
        let call = Call::new(Method::POST, "/v1/desired_lrps".to_owned()).with_body(body);
        self.write(Asked::Desire(mark), call).await;
    }

    /// Changes the instance count of a random LRP. Sometimes it first reads the tag, waits, and sends the tag as
    /// `If-Match`.
    async fn scale(&self) {
        let guid = self.random_guid();
        let mark = self.mark();
        let instances = self.random_instance_count();
        let path = format!("/v1/desired_lrps/{guid}");
        let mut call = Call::new(Method::PUT, path.clone()).with_body(bodies::update(&mark, instances));
        let has_condition = self.rng.borrow_mut().random_bool(IF_MATCH_ODDS);
        if has_condition && let Answer::Response(response) = self.read(path).await {
            call.if_match = response.headers().get(ETAG).cloned();
            let think_time = self.rng.borrow_mut().random_range(Duration::ZERO..=THINK_TIME_MAX);
            tokio::time::sleep(think_time).await;
        }
        self.write(Asked::Update(mark), call).await;
    }

    async fn kill(&self) {
        let guid = self.random_guid();
        let index = self.rng.borrow_mut().random_range(0..KILLED_INDEX_END);
        let call = Call::new(Method::DELETE, format!("/v1/actual_lrps/{guid}/index/{index}"));
        self.write(Asked::Kill(guid, index), call).await;
    }

    async fn remove(&self) {
        let guid = self.random_guid();
        let call = Call::new(Method::DELETE, format!("/v1/desired_lrps/{guid}"));
        self.write(Asked::Remove(guid), call).await;
    }

    async fn domain(&self) {
        let domain = DOMAINS[self.random_below(DOMAINS.len() as u64) as usize].to_owned();
        let ttl = Some(self.random_below(TTL_MAX)).filter(|ttl| *ttl > 0);
        let mut call = Call::new(Method::PUT, format!("/v1/domains/{domain}"));
        call.max_age = ttl;
        self.write(Asked::Domain(domain, ttl), call).await;
    }

    async fn task(&self) {
        let guid = format!("task-{}", self.random_below(self.load.names));
        let (asked, call) = match self.random_below(4) {
            0 => (Asked::Cancel(guid.clone()), Call::new(Method::POST, format!("/v1/tasks/{guid}/cancel"))),
            1 => (Asked::Delete(guid.clone()), Call::new(Method::DELETE, format!("/v1/tasks/{guid}"))),
            _ => {
                let mark = self.mark();
                let body = bodies::task(&mut self.rng.borrow_mut(), &guid, &mark, &self.load);
                (Asked::Task(mark), Call::new(Method::POST, "/v1/tasks".to_owned()).with_body(body))
            }
        };
        self.write(asked, call).await;
    }

    async fn read_any_list(&self) {
        let path = match self.random_below(6) {
            0 => "/v1/desired_lrps".to_owned(),
            1 => "/v1/actual_lrps".to_owned(),
            2 => format!("/v1/actual_lrps/{}", self.random_guid()),
            3 => "/v1/domains".to_owned(),
            4 => "/v1/tasks".to_owned(),
            _ => "/v1/cells".to_owned(),
        };
        if let Answer::Response(response) = self.read(path.clone()).await
            && response.status() != StatusCode::OK
        {
            self.misunderstood(&path, &response);
        }
    }

    /// Makes a call that changes something, and reports its outcome.
    async fn write(&self, asked: Asked, call: Call) {
        let (answer, is_sent_once) = self.call(&call).await;
        let outcome = match answer {
            Answer::Response(response) => self.outcome(&call, &response),
            Answer::NotDone => Outcome::NotDone,
            Answer::Unknown => Outcome::Unknown,
        };
        self.lrps.oracle.observe(&Observation::LrpCalled(&Called { asked, outcome, is_sent_once }));
    }
}
