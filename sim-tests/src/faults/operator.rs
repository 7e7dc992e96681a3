//! Operators that drain or stop nodes, or change settings, at awkward moments.

use std::time::Duration;

use bytes::Bytes;
use capstan_model::{
    cluster::{
        members::{Member, Role},
        settings::{Bounds, DEFINITIONS, Definition, Setting},
    },
    machine::command::Command,
};
use http::{Request, header::CONTENT_TYPE};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strum::{EnumMessage, IntoStaticStr};

use super::{Draw, Fault, Kind, Strike, Target};
use crate::{
    console,
    net::Place,
    restart_load::{self, Mishap, Restart},
    world::World,
};

/// An operator waits this long for a response.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum OperatorFault {
    /// A node gets SIGTERM: it hands over its work and ends. It starts again at the end of the fault.
    Leave(Target),
    /// A node is drained, and undrained at the end.
    Drain(Target),
    /// A node is drained for this many milliseconds.
    LongDrain(Target, u64),
    /// A node gets SIGUSR1, and is down for this many milliseconds. If its guardian is a service, that keeps
    /// the instances meanwhile.
    Restart(Target, u64, Mishap),
    /// The setting of the cluster with this name gets this value, and keeps it.
    Set(String, String),
}

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| Fault::Operator(OperatorFault::Leave(draw.target()))),
    Kind::new(|draw| Fault::Operator(OperatorFault::Drain(draw.target()))),
    Kind::new(long_drain),
    Kind::new(restart),
];

/// Most clients expect the defaults, so only scenarios and plans about one setting have this kind.
pub(super) const SETTING_KINDS: &[Kind] = &[Kind::new(|draw| set(draw, &DEFINITIONS[0]))];

/// Generates a fault that changes this setting. It picks small numbers, because only those take effect within a run.
pub(super) fn set(draw: &mut Draw, definition: &Definition) -> Fault {
    let value = match &definition.bounds {
        Bounds::Numbers(range) => (range.start() + draw.rng.random_range(0..3)).min(*range.end()).to_string(),
        Bounds::Words(words) => words[draw.rng.random_range(0..words.len())].to_owned(),
        // Simulated nodes forward nothing, but their assignments have the setting.
        Bounds::UrlOrOff => "http://collector:4318".to_owned(),
    };
    Fault::Operator(OperatorFault::Set(definition.name.to_owned(), value))
}

/// A drain that lasts for several steps of an update.
pub(super) fn long_drain(draw: &mut Draw) -> Fault {
    let ms = draw.rng.random_range(15_000..25_000);
    Fault::Operator(OperatorFault::LongDrain(draw.target(), ms))
}

/// Generates a restart, in half of the cases without a mishap. A node that is down for more than three seconds
/// returns after others have replaced its instances, unless it has announced the restart.
pub(super) fn restart(draw: &mut Draw) -> Fault {
    let mishap = if draw.rng.random_bool(0.5) { Mishap::None } else { Mishap::draw(&mut draw.rng) };
    let down_ms = draw.log_uniform(200.0, 20_000.0) as u64;
    Fault::Operator(OperatorFault::Restart(draw.target(), down_ms, mishap))
}

/// A node announces its restart, and does not return before its guardian gives it up.
pub(super) fn stays_away(draw: &mut Draw) -> Fault {
    let down_ms = draw.rng.random_range(61_000..90_000);
    Fault::Operator(OperatorFault::Restart(draw.target(), down_ms, Mishap::None))
}

impl OperatorFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        match self {
            // This task outlives the fault, because a node that has begun to leave must not stay.
            Self::Leave(target) => {
                let node = strike.resolve(target);
                drop(tokio::task::spawn_local(leave(strike, node)));
            }
            Self::Drain(target) => drain(&strike, target, strike.lasts).await,
            Self::LongDrain(target, ms) => drain(&strike, target, Duration::from_millis(ms)).await,
            Self::Set(name, value) => match Setting::parse(&name, &value) {
                Ok(setting) => set_setting(&strike.world, setting).await,
                Err(rejection) => {
                    strike.world.machines.oracle.violated("a plan is valid", rejection.to_string());
                }
            },
            // This task outlives the fault too.
            Self::Restart(target, down_ms, mishap) => {
                let node = strike.resolve(target);
                let down = Duration::from_millis(down_ms);
                let how = Restart { down, mishap, newest: None };
                drop(tokio::task::spawn_local(async move {
                    restart_load::restart(&strike.world, node, &how).await;
                }));
            }
        }
    }
}

async fn drain(strike: &Strike, target: Target, lasts: Duration) {
    let node = strike.resolve(target);
    set_drained(&strike.world, node, true).await;
    tokio::time::sleep(lasts).await;
    set_drained(&strike.world, node, false).await;
}

/// Stops a node as SIGTERM does. The node then stays down for as long as the fault was planned to last.
pub(super) async fn leave(strike: Strike, node: Place) {
    restart_load::leave(&strike.world, node, strike.lasts).await;
}

/// Undrains all drained nodes, for as long as the world exists. A drain without a response may be committed
/// late. Nodes that are to leave the cluster stay drained.
pub(crate) async fn keep_undrained(world: World) {
    loop {
        let state = world.machines.oracle.committed_state();
        for record in state.records() {
            let node = record.incarnation.node;
            let is_leaving_cluster = match state.members.get(node) {
                Some(Member::Present(member)) => member.role == Role::Leaving,
                // The record of a removed node stays as it was.
                Some(Member::Removed(_)) => continue,
                None => state.workers.get(node).is_some_and(|worker| worker.is_leaving),
            };
            if record.draining != is_leaving_cluster {
                set_drained(&world, node.0, is_leaving_cluster).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Starts one request for each node, so that all have a process that runs for a while.
pub(super) async fn start_work_on_all_nodes(world: &World) {
    for _ in world.machines.net.nodes() {
        let body = json!({ "type": "once", "args": { "cmd": "work", "args": "6000 0" } });
        post_to_any_node(world, "/api/v1/requests", &Bytes::from(body.to_string())).await;
    }
}

/// Proposes a setting to the leader until the cluster has it.
pub(crate) async fn set_setting(world: &World, setting: Setting) {
    while !world.machines.oracle.committed_state().settings.all().contains(&setting) {
        if let Some(leader) = world.machines.leader() {
            console::propose(world, leader, Command::SetSetting(setting.clone())).await;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Drains or undrains a node. A fault may keep the call from reaching any node.
pub(crate) async fn set_drained(world: &World, node: Place, is_drained: bool) {
    let path = format!("/cluster/v1/nodes/{node}/{}", if is_drained { "drain" } else { "undrain" });
    post_to_any_node(world, &path, &Bytes::new()).await;
}

/// Sends a POST request to one node after another, until one responds with success.
async fn post_to_any_node(world: &World, path: &str, body: &Bytes) {
    let net = &world.machines.net;
    for node in net.nodes() {
        let call = Request::post(path).header(CONTENT_TYPE, "application/json").body(body.clone());
        let call = call.expect("its parts are legal");
        if net.http(node, call, PATIENCE).await.is_ok_and(|response| response.status().is_success()) {
            return;
        }
    }
}
