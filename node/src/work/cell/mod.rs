//! The node as a host of instances and tasks.
//!
//! * `plan` lists the steps for the actor of the cell.
//! * `report` reports the events to the cluster, and `counters` has the metrics.
//! * `healing` restarts crashed instances without the servers. `preparation` pulls the images of updates.
//! * `volumes` decides when the directories of volumes are created and deleted; [`transfers`] copies them.
//! * [`captures`] reads volumes for backups.
//! * [`Shutdown`] knows which instances and tasks still run, and stops them before the node ends.
//! * [`local`] makes instances and tasks processes of this machine; `contents` translates their definitions.
//! * [`capacity`] reads the size of the machine; `group_limit` reads the memory limits of cgroups.

pub mod capacity;
pub mod captures;
mod contents;
pub(crate) mod counters;
mod group_limit;
pub(crate) mod healing;
pub mod local;
pub(crate) mod plan;
pub(crate) mod preparation;
pub(crate) mod report;
mod shutdown;
pub mod transfers;
pub(crate) mod volumes;

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_api::ports::{ResolveError, RunningUnit, UnitName};
use capstan_container::request::Bind;
use capstan_model::processes::{
    lrp::{
        actual::{ActualKey, InstanceKey, NetInfo},
        cell::{Capacity, CellNetwork, RootfsProviders},
        definition::Definition,
        isolation::Isolation,
        sandbox::Mount,
    },
    task::Task,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use self::shutdown::Shutdown;
use crate::{
    net::link::Link,
    work::{
        images::ImageQuery,
        instance::{
            driver::{Crash, Driver, DriverError, ExecProcess, RunningProcess},
            pauses::Pauses,
        },
    },
};

/// The dependencies of a node's cell actor. Cheap to clone.
#[derive(Clone)]
pub struct CellTools {
    pub zone: Arc<str>,
    /// The whole capacity, used or not.
    pub capacity: Capacity,
    pub rootfs: RootfsProviders,
    pub isolation: Isolation,
    pub drivers: Arc<dyn Drivers>,
    /// `None` if the cell takes no part in the transfers of volumes.
    pub transfers: Option<Arc<dyn transfers::Transfers>>,
    /// `None` if it takes no part in backups.
    pub readers: Option<Arc<dyn captures::VolumeReaders>>,
    pub captures: captures::Captures,
    pub pauses: Pauses,
    /// For health checks; see [`crate::work::instance::monitor::check_permits`].
    pub checks: Arc<Semaphore>,
    pub shutdown: Shutdown,
}

impl CellTools {
    /// The instances and tasks that may have processes on this machine, with or without a record.
    pub(crate) fn running(&self) -> Vec<RunningUnit> {
        // A unit that the guardian has kept moves to the tracked units when this node takes it over. It is added
        // there before it is removed here, so reading the kept units first misses none.
        let kept = self.drivers.kept().into_iter().map(|guid| RunningUnit { guid, name: UnitName::Kept });
        kept.chain(self.shutdown.tracked()).collect()
    }
}

/// Why an instance needs a container image that it is not running now. A disk that is nearly full may have no room to
/// pull it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImageUse {
    /// After a crash, or in an update.
    NextStart,
    Rollback,
}

/// Creates drivers, the objects that run the processes of one instance or task on this machine. The guardian knows each
/// instance and task by a guid, and may have kept it since an earlier incarnation of the node.
pub trait Drivers: Send + Sync {
    /// The guids of the instances and tasks that the guardian has kept, and that no driver continues yet.
    fn kept(&self) -> Vec<u128>;

    /// The last crash of a kept instance, which the earlier incarnation may have been unable to report.
    fn kept_crash(&self, _guid: u128) -> Option<Crash> {
        None
    }

    /// Ends a kept instance or task that the cluster has stopped or replaced. [`Drivers::kept`] leaves it
    /// out at once, and the future is ready when nothing of it is left. Its processes have the time `within`
    /// from SIGTERM to SIGKILL. One with ports first serves for the time `after`. The rules of
    /// [`Driver::keep_stop_rules`] override both times. Has no effect on others.
    fn end_kept(&self, guid: u128, after: Duration, within: Duration) -> BoxFuture<'static, ()>;

    /// Starts nothing yet. If the guardian has kept the instance, the driver continues it. `has_tls` is
    /// [`has_private_network`](capstan_model::placement::assignment::IncarnationStatus::has_private_network).
    ///
    /// # Errors
    /// The cell lacks something that the instance needs.
    fn instance(
        &self,
        key: &ActualKey,
        instance: InstanceKey,
        definition: &Definition,
        has_tls: bool,
    ) -> Result<DrivenUnit, DriverError>;

    /// The same for a task. Its guid is [`Task::instance_guid`].
    ///
    /// # Errors
    /// As for an instance.
    fn task(&self, task: &Task) -> Result<Arc<dyn Driver>, DriverError>;

    /// The driver for another run of an instance that has ended, with the same ports.
    fn renew(&self, _guid: u128, ended: Arc<dyn Driver>) -> Arc<dyn Driver> {
        ended
    }

    /// Pulls the images of a version, and checks its host paths and devices. It returns early after `stop`.
    fn prepare(
        &self,
        _key: &ActualKey,
        _version: u32,
        _definition: &Definition,
        _stop: CancellationToken,
    ) -> BoxFuture<'static, Result<(), DriverError>> {
        ready(Ok(())).boxed()
    }

    /// Whether a volume has a directory.
    fn has_volume(&self, name: &str) -> BoxFuture<'static, Result<bool, DriverError>>;

    /// Creates the directory of a volume durably. An existing one stays as it is.
    fn create_volume(&self, name: &str) -> BoxFuture<'static, Result<(), DriverError>>;

    /// Deletes the directory of a volume, if it has one.
    fn delete_volume(&self, name: &str) -> BoxFuture<'static, Result<(), DriverError>>;

    /// Finds the source of a step's mount on this machine.
    fn bind(&self, _mount: Mount) -> BoxFuture<'static, Result<Bind, DriverError>> {
        ready(Err(io::Error::from(io::ErrorKind::Unsupported).into())).boxed()
    }

    /// Looks up the digest that an image's tag currently points to, or the image's configuration, depending on the
    /// query.
    fn resolve_image(
        &self,
        _query: ImageQuery,
        _image: String,
    ) -> BoxFuture<'static, Result<String, ResolveError>> {
        ready(Err(ResolveError::NoCell)).boxed()
    }

    /// Starts one more process in an instance or a task, with its user, environment, secrets and limits. The
    /// process ends with the node.
    fn exec(
        &self,
        _guid: u128,
        _process: ExecProcess,
    ) -> BoxFuture<'static, Result<RunningProcess, DriverError>> {
        ready(Err(DriverError::NoExec)).boxed()
    }

    /// Ends the instance or the task with this directory, which fails for this reason. Returns whether it does.
    fn evict(&self, _directory: &Path, _reason: &str) -> bool {
        false
    }

    /// The directories of the instances and tasks whose `disk_mb` is enforced, with that limit.
    fn disk_limits(&self) -> Vec<(PathBuf, u32)> {
        Vec::new()
    }

    /// The network of this machine as it is now.
    fn network(&self) -> CellNetwork {
        CellNetwork::default()
    }

    /// Counts the images of the instance with this guid as needed for a while, also after its end.
    fn hold_images(&self, _key: &ActualKey, _guid: u128, _purpose: ImageUse) {}

    /// The images of running instances, those that were pulled for updates, and the held ones.
    fn needed_images(&self) -> Vec<String> {
        Vec::new()
    }

    /// Deletes the output of ended instances and tasks that has no younger line. Blocks.
    ///
    /// # Errors
    /// A file cannot be deleted.
    fn expire_output(&self, _age_max: Duration) -> io::Result<()> {
        Ok(())
    }

    /// The addresses that instances may get in their networks.
    fn address_pool(&self) -> Range<u32> {
        0..0
    }

    /// Keeps the files in which containers find the members of their networks, and serves the images of the
    /// cluster to pulls, as long as the future is polled.
    fn serve_containers(&self, _link: Arc<dyn Link>) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }

    /// Leaves all instances and tasks to the next incarnation of the node. Those that end from now on stay
    /// with the guardian, and the next incarnation reports their ends. Ready when the ends so far are
    /// reported: a driver exists until then.
    fn leave(&self) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

/// The driver of an instance or a task, with its network addresses.
pub struct DrivenUnit {
    pub driver: Arc<dyn Driver>,
    /// The address and the ports for callers of the instance.
    pub net: Arc<NetInfo>,
}
