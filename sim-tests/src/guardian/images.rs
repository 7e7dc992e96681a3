//! Images on simulated machines. A container is an ordinary process, so only its pull is simulated.

use std::{path::PathBuf, time::Duration};

use capstan_api::ports::{ImageTags, ResolveError};
use capstan_client::cluster::ImageDefaults;
use capstan_container::request::{Egress, Launch, Store};
use capstan_model::{blobs::ImageId, ids::hex, machine::sha256, requests::steps::JobImage, sometimes};
use capstan_node::{
    net::blobs::ImageFiles,
    work::{executor::TryKey, instance::driver::DriverError, jobs::container::Containers},
};
use futures::{
    FutureExt,
    future::{BoxFuture, ready},
};
use xxhash_rust::xxh3::xxh3_64;

/// Longer than a cell needs to become silent, so that faults strike during pulls.
const PULL_MS_MAX: u64 = 4_000;
/// No pull of this image succeeds, whatever its digest.
pub(crate) const MISSING_IMAGE: &str = "docker:///missing";

/// Lets a node run jobs with an image.
pub(crate) struct SimContainers;

impl Containers for SimContainers {
    fn can_build(&self) -> bool {
        true
    }

    fn launch_for_job(&self, image: &JobImage, name: String) -> Launch {
        Launch {
            guid: String::new(),
            store: Store {
                dir: PathBuf::new(),
                bytes_max: 0,
                insecure_registries: vec![],
                auth_file: None,
                socket: None,
            },
            image: image.image.to_string(),
            dir: PathBuf::new(),
            name,
            container: Default::default(),
            extras: Default::default(),
            idle: false,
            is_of_job: true,
            step: Default::default(),
            env: vec![],
            inherit: vec![],
            mounts: vec![],
            files: vec![],
            ports: vec![],
            sockets: None,
            network: None,
            cluster_dns: None,
            link_local: false,
            range: Default::default(),
            egress: Egress::default(),
            proxy_port: None,
        }
    }
}

/// Has every image. None has volumes or ports.
pub(crate) struct SimRegistry;

impl ImageTags for SimRegistry {
    fn resolve(&self, image: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        ready(Ok(Self::defaults(&image).digest)).boxed()
    }

    fn inspect(&self, image: String) -> BoxFuture<'static, Result<ImageDefaults, ResolveError>> {
        ready(Ok(Self::defaults(&image))).boxed()
    }
}

impl SimRegistry {
    pub(crate) fn defaults(image: &str) -> ImageDefaults {
        let mut defaults = ImageDefaults::default();
        defaults.digest = format!("sha256:{}", hex(sha256::of(image)));
        defaults
    }
}

/// Returns the id and the files of the simulated image that a try of a `build` step produces.
pub(super) fn built(key: TryKey) -> (ImageId, ImageFiles) {
    let files = crate::blob_load::images::files(&key.request.to_string(), 0);
    let manifest = files("manifest.json").and_then(|file| file.read_range(0..file.size()?));
    (ImageId { name: "built".into(), sha256: sha256::of(manifest.expect("it is in memory")) }, files)
}

/// Simulates the pull of an image. `docker:///slow` takes some seconds. So does `docker:///flaky`, which then fails
/// for every second instance, and [`MISSING_IMAGE`], which always does. All other images are present. The guid
/// decides the duration and the failure.
pub(super) async fn pull(rootfs: &str, guid: u128) -> Result<(), DriverError> {
    let draw = xxh3_64(&guid.to_be_bytes());
    let fails = match rootfs {
        "docker:///slow" => false,
        "docker:///flaky" => draw.is_multiple_of(2),
        _ if rootfs.starts_with(MISSING_IMAGE) => true,
        _ => return Ok(()),
    };
    tokio::time::sleep(Duration::from_millis(draw / 2 % PULL_MS_MAX)).await;
    sometimes!("a pull fails", fails);
    if fails { Err(DriverError::Process("manifest unknown".to_owned())) } else { Ok(()) }
}
