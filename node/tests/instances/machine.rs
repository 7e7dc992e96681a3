//! A cell with one instance.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::Arc,
};

use capstan_guardian::{
    output::{Cursor, read_from},
    protocol::instance::{InstanceId, Resources},
};
use capstan_model::processes::lrp::{
    action::{Action, ActionKind, Run},
    definition::Definition,
    version::Health,
};
use capstan_node::{
    os::work_user::WorkUser,
    work::instance::{
        driver::{Driver, Secrets},
        environment::{Environment, Identity},
        monitor::check_permits,
        network::{ADDRESS, Networks},
        observation::Observation,
        ports::{HostPorts, PortLease, PortMapping},
        processes::{CellDirectories, Contents, HostCell, HostDriver, Instance, Volumes, output_name},
        run::InstanceRun,
        stop::StopRules,
    },
};
use nix::unistd::geteuid;
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::guardian_world::{PATIENCE, World};

/// The id of the instance in all tests.
pub(crate) const ID: InstanceId = InstanceId(0x0123_4567_89ab_4def_8123_4567_89ab_cdef);

/// More processes than any instance of these tests has.
const PROCESSES_MAX: u32 = 1 << 20;

/// A cell with one instance.
pub(crate) struct Machine {
    pub(crate) world: World,
    pub(crate) cell: Arc<HostCell>,
    pub(crate) stop: CancellationToken,
    observations: mpsc::UnboundedReceiver<Observation>,
    run: JoinHandle<()>,
    given: Given,
    ports: Vec<PortMapping>,
}

/// The parts of an instance that stay the same when its node restarts.
#[derive(Clone)]
struct Given {
    networks: Networks,
    definition: Arc<Definition>,
    health: Option<Health>,
}

/// A script for /bin/sh. Without root, the name of the user has no effect.
pub(crate) fn script(text: &str) -> Action {
    script_of(if geteuid().is_root() { "root" } else { "anybody" }, text)
}

pub(crate) fn script_of(user: &str, text: &str) -> Action {
    action(ActionKind::Run(Run {
        path: "/bin/sh".into(),
        args: vec!["-c".into(), text.into()],
        user: user.into(),
        ..Run::default()
    }))
}

pub(crate) fn action(kind: ActionKind) -> Action {
    Action { kinds: vec![kind] }
}

pub(crate) fn unwatched(action: Action) -> Definition {
    Definition { action, log_source: "APP".into(), ports: vec![8080], ..Definition::default() }
}

impl Machine {
    /// Starts an instance on a new cell.
    pub(crate) async fn new(definition: Definition) -> Self {
        Self::on(World::new().await, definition)
    }

    /// Starts an instance on a cell.
    pub(crate) fn on(world: World, definition: Definition) -> Self {
        Self::in_networks(Networks::Machine, world, definition)
    }

    /// Starts an instance on a cell with these networks.
    pub(crate) fn in_networks(networks: Networks, world: World, definition: Definition) -> Self {
        Self::checked(networks, world, definition, None)
    }

    /// The same with a health check that the cell makes.
    pub(crate) fn checked(
        networks: Networks,
        world: World,
        definition: Definition,
        health: Option<Health>,
    ) -> Self {
        let ports = host_ports().lease(&definition.ports).unwrap();
        Self::run(world, Given { networks, definition: Arc::new(definition), health }, ports, None)
    }

    /// Drops the run of the instance, and continues it as the next incarnation of a node does.
    pub(crate) async fn restart(self) -> Self {
        self.run.abort();
        assert!(self.run.await.unwrap_err().is_cancelled());
        Self::run(self.world, self.given, host_ports().retake(self.ports), Some(PROCESSES_MAX))
    }

    fn run(world: World, given: Given, ports: PortLease, last_number: Option<u32>) -> Self {
        let stop = CancellationToken::new();
        let mappings = ports.ports().to_vec();
        let (sender, observations) = mpsc::unbounded_channel();
        let cell = cell(&world, &given);
        let run = InstanceRun {
            definition: Arc::clone(&given.definition),
            health: given.health.clone(),
            version: None,
            driver: driver(Arc::clone(&cell), &given, ports, last_number),
            continues: last_number.is_some(),
            was_healthy: false,
            checks: check_permits(),
            pauses: Default::default(),
            stop: stop.clone(),
            stop_rules: StopRules::default(),
            observations: sender,
        };
        let run = tokio::spawn(run.finish(Box::pin(async { Ok(Secrets::default()) })));
        Self { world, cell, stop, observations, run, given, ports: mappings }
    }

    pub(crate) async fn next(&mut self) -> Observation {
        let seen = timeout(PATIENCE, self.observations.recv()).await.expect("no observation in time");
        seen.expect("the last observation was made")
    }

    /// Waits until it is running.
    pub(crate) async fn running(&mut self) {
        assert_eq!(self.next().await, Observation::Running);
    }

    /// Waits until it has crashed, and returns the reason.
    pub(crate) async fn crashed(&mut self) -> String {
        match self.next().await {
            Observation::Crashed { reason } => reason.unwrap_or_default(),
            other => panic!("{other:?}"),
        }
    }

    /// The lines of its output, as `SOURCE TEXT`. Stops the guardian first, which then writes the rest.
    pub(crate) async fn output(self) -> Vec<String> {
        self.world.executor.shut_down().await.unwrap();
        let records = read_from(&output_directory(&self.world), Cursor::default(), u64::MAX).unwrap().records;
        records.into_iter().map(|record| format!("{} {}", record.source, record.text)).collect()
    }
}

pub(crate) fn output_directory(world: &World) -> PathBuf {
    world.file("outputs").join(output_name("some-app", 3))
}

/// Relays listen on other addresses, so a test can occupy ports there.
fn host_ports() -> HostPorts {
    HostPorts::new(Ipv4Addr::LOCALHOST.into(), 20_300..=20_400)
}

fn cell(world: &World, given: &Given) -> Arc<HostCell> {
    let directories = CellDirectories {
        instances: world.file("instances"),
        outputs: world.file("outputs"),
        downloads: world.file("downloads"),
        ..CellDirectories::of(&world.file("data"))
    };
    let user = WorkUser { guardian: world.executor.instances(), name: None };
    let volumes = Volumes { directory: world.file("volumes"), allowed: vec![], user };
    Arc::new(HostCell::new(world.executor.instances(), directories, true, given.networks, volumes, None))
}

/// The real driver for the instance.
fn driver(cell: Arc<HostCell>, given: &Given, ports: PortLease, last_number: Option<u32>) -> Arc<dyn Driver> {
    let Given { networks, definition, .. } = given;
    let address: IpAddr = match networks {
        Networks::Machine => Ipv4Addr::LOCALHOST.into(),
        Networks::Own { listen } => *listen,
    };
    let environment = Environment {
        identity: Some(Identity { guid: ID.to_string(), index: 3 }),
        env: definition.env.clone(),
        address,
        ports: ports.ports().to_vec(),
        inside: (*networks != Networks::Machine).then_some(ADDRESS),
    };
    let resources = Resources {
        memory_bytes: u64::from(definition.memory_mb) * 1024 * 1024,
        cpu_weight: definition.cpu_weight,
        cpu_millis: 0,
    };
    let output = output_name("some-app", 3);
    let contents = Contents { user: "root".into(), ..Contents::default() };
    let instance = Instance {
        id: ID,
        output,
        environment,
        resources,
        contents: contents.into(),
        ports: ports.into(),
        last_number,
    };
    Arc::new(HostDriver::new(cell, instance))
}
