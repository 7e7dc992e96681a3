//! `capstan __image`: pulls, unpacks and deletes images.
//!
//! skopeo downloads an image from a registry, and `cluster` one from the node. [`unpack()`] turns each layer into a
//! directory for overlayfs. An image appears in the [`store`] whole or not at all.
//! Any number of processes may use one store at the same time.

pub(crate) mod archive;
mod cluster;
mod export;
mod inspect;
mod pull;
mod skopeo;
mod store;
mod tag;
pub(crate) mod unpack;

use std::{
    fs::OpenOptions,
    io::{self, BufRead, BufReader, ErrorKind, Write},
    path::Path,
    process::{Command, ExitCode, Stdio},
    time::Duration,
};

use capstan_types::Image;
pub use capstan_types::ImageConfig;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

pub(crate) use self::export::export;
pub use capstan_os::dockerfile::go_architecture;

pub use self::{store::LocalImage, unpack::unpack};
use crate::{
    PROGRAM,
    launcher::reclaim,
    request::{ImageRequest, PulledImage, Store},
    userns::enter_image_namespace,
};

/// The exit code if repeating the request will not help: an unknown image, a wrong login, a damaged layer.
pub const EXIT_REFUSED: u8 = 1;
/// The exit code if the registry is unavailable. A pull waits instead.
pub const EXIT_TEMPORARY: u8 = 75;
/// Begins a line of progress that says why the pull waits.
pub const RETRY_PREFIX: &str = "retrying: ";
/// Begins the message of a failure, which is the last on standard error.
const FAILURE_PREFIX: &str = "cannot ";

/// Why an image is not available.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Temporary(String),
    /// The cluster lacks blobs of its image.
    #[error("{0}")]
    Incomplete(String),
    /// Treated as a typo, unless the cell has pulled from this host before.
    #[error("{0}")]
    UnknownHost(String),
    #[error(
        "the registry's rate limit is reached (429 Too Many Requests); a login in cell.auth_file may raise it"
    )]
    RateLimited,
    #[error("the registry sent no data for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("the disk of the images is full")]
    DiskFull,
}

impl ImageError {
    fn is_temporary(&self) -> bool {
        !matches!(self, Self::Refused(_) | Self::UnknownHost(_))
    }
}

impl From<io::Error> for ImageError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::DiskFull,
            _ => Self::Refused(error.to_string()),
        }
    }
}

/// Executes a request in this process, which must have only one thread.
pub fn main(request: ImageRequest) -> ExitCode {
    let (action, result) = match &request {
        ImageRequest::Resolve { store, image } => (format!("resolve {image}"), resolve(store, image)),
        ImageRequest::Pull { store, image, progress } => {
            (format!("pull {image}"), pull(store, image, progress.as_deref()))
        }
        ImageRequest::Inspect { store, image } => (format!("inspect {image}"), inspect::print(store, image)),
        ImageRequest::Remove { dir } => (format!("remove {}", dir.display()), remove(dir)),
        ImageRequest::Reclaim { dir } => {
            (format!("take back the files in {}", dir.display()), reclaim(dir).map_err(ImageError::from))
        }
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{FAILURE_PREFIX}{action}: {error}");
    ExitCode::from(if error.is_temporary() { EXIT_TEMPORARY } else { EXIT_REFUSED })
}

/// Returns an image, and keeps it from deletion. If it is missing or `reference` has no digest, a child process
/// pulls it, and reports its progress on standard error. So call this before entering a user namespace.
pub fn acquire(store: &Store, reference: &str) -> Result<LocalImage, ImageError> {
    let mut image = parse(reference)?;
    // Another pull may delete the image before this process has locked it.
    loop {
        if let Some(digest) = &image.digest
            && let Some(local) = store.open(digest)?
        {
            return Ok(local);
        }
        image.digest = Some(pull_in_child(store, &image)?.digest);
    }
}

/// Pulls an image in a child process, and passes its progress on to standard error.
fn pull_in_child(store: &Store, image: &Image) -> Result<PulledImage, ImageError> {
    let request = ImageRequest::Pull { store: store.clone(), image: image.to_string(), progress: None };
    let invocation = request.invocation();
    let mut command = Command::new(PROGRAM);
    // The launcher's environment has the secrets of the container.
    command.env_clear().envs(skopeo::environment()).envs(invocation.env);
    command.args(invocation.args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;

    // The message of a failure comes last, and may have several lines. All lines before it are progress.
    let mut failure: Option<String> = None;
    for line in child.stderr.take().into_iter().flat_map(|stderr| BufReader::new(stderr).lines()) {
        match (line?, &mut failure) {
            (line, Some(failure)) => failure.extend(["\n", &line]),
            (line, None) if line.starts_with(FAILURE_PREFIX) => failure = Some(line),
            (line, None) => eprintln!("{line}"),
        }
    }
    let output = child.wait_with_output()?;
    serde_json::from_slice(&output.stdout).map_err(|_| {
        ImageError::Refused(failure.unwrap_or_else(|| format!("cannot pull {image}: {}", output.status)))
    })
}

fn parse(reference: &str) -> Result<Image, ImageError> {
    let image = Image::from_rootfs(reference).unwrap_or_else(|| reference.parse());
    let image = image.map_err(|error| ImageError::Refused(error.to_string()))?;
    if image.is_stored() && image.digest.is_none() {
        let reason = "the cluster's images have no tags: add the digest that capstan image ls shows";
        return Err(ImageError::Refused(reason.into()));
    }
    Ok(image)
}

/// Prints the digest of an image, and asks the registry if the reference has none.
fn resolve(store: &Store, reference: &str) -> Result<(), ImageError> {
    let image = parse(reference)?;
    if let Some(digest) = &image.digest {
        return Ok(writeln!(io::stdout(), "{digest}")?);
    }
    let has_fallback = false;
    let digest = match (tag::resolve(store, &image, has_fallback), store.cached_image(&image)?) {
        // The error only names the cached digest, and the caller decides whether to use it. Other cells may run a
        // newer image, which the cached one would replace.
        (Err(error), Some(last)) if !matches!(error, ImageError::Refused(_)) => {
            return Err(ImageError::Temporary(format!("{error}; a node has {image}@{}", last.digest)));
        }
        (digest, _) => digest?,
    };
    // The pull that follows names the digest, so it cannot record which digest the tag has.
    if store.cached_image(&image)?.is_none() || store.open(&digest)?.is_some() {
        // If this fails, the tag only lacks a cached digest for an outage of the registry.
        let _ = store.create().and_then(|()| store.remember_digest(&image, &digest));
    }
    Ok(writeln!(io::stdout(), "{digest}")?)
}

/// Pulls an image, and prints its digest and health check as JSON. Progress goes to the file, or to standard error.
fn pull(store: &Store, reference: &str, progress: Option<&Path>) -> Result<(), ImageError> {
    // If the cluster lacks blobs of the image, an instance waits until it is pushed again. A step, which has no
    // progress file, fails instead of hanging.
    let awaits_push = progress.is_some();
    let progress: Box<dyn Write> = match progress {
        Some(path) => Box::new(OpenOptions::new().append(true).open(path).map_err(at(path))?),
        None => Box::new(io::stderr()),
    };
    let local = pull::Pull::new(store, parse(reference)?, progress).run(awaits_push)?;
    let pulled = PulledImage { digest: local.digest.clone(), health: local.config.health() };
    let json = serde_json::to_string(&pulled).map_err(io::Error::from)?;
    Ok(writeln!(io::stdout(), "{json}")?)
}

fn remove(dir: &Path) -> Result<(), ImageError> {
    if dir.try_exists()? {
        own_container_files()?;
        store::remove_all(dir)?;
    }
    Ok(())
}

/// Gives this process the rights to make and delete files of any user of a container. Call it only once.
///
/// # Errors
/// The user has no ids for containers.
pub fn own_container_files() -> io::Result<()> {
    // Removing a tree takes a file descriptor for each level.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    enter_image_namespace()
}

/// Adds a path to an error, and keeps its kind.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let path = path.to_string_lossy().escape_debug().to_string();
        io::Error::new(error.kind(), format!("{path:.300}: {error}"))
    }
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

/// In hex.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex(ring::digest::digest(&ring::digest::SHA256, bytes))
}

fn hex(digest: ring::digest::Digest) -> String {
    data_encoding::HEXLOWER.encode(digest.as_ref())
}
