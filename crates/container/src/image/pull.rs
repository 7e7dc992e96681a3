//! One pull: resolves the tag, downloads, unpacks, and repeats after temporary failures.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::symlink,
    path::{self, Path},
    thread,
    time::{Duration, Instant},
};

use capstan_os::dockerfile::go_architecture;
use capstan_types::Image;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    ImageConfig, ImageError, LocalImage, RETRY_PREFIX, at, cluster, mib, own_container_files, sha256, skopeo,
    store::{ImageRecord, Layer, Scratch, layer_bytes, remove_all},
    tag,
    unpack::unpack_file,
};
use crate::request::Store;

/// The wait between attempts doubles from a second up to this.
const WAIT_MAX: Duration = Duration::from_secs(60);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// An image pull in progress.
pub(super) struct Pull<'a> {
    store: &'a Store,
    image: Image,
    progress: Box<dyn Write>,
    /// Later attempts keep it, even if the tag moves.
    digest: Option<String>,
    /// Keeps complete blobs for the next attempt, and makes other pulls of this image wait.
    scratch: Option<Scratch>,
    is_in_user_namespace: bool,
}

impl<'a> Pull<'a> {
    pub(super) fn new(store: &'a Store, image: Image, progress: Box<dyn Write>) -> Self {
        Self {
            store,
            digest: image.digest.clone(),
            image,
            progress,
            scratch: None,
            is_in_user_namespace: false,
        }
    }

    /// Pulls the image, and retries temporary failures without limit. Falls back to the last image of the tag if the
    /// store has it. With `awaits_push`, blobs that the cluster lacks are a temporary failure too.
    pub(super) fn run(mut self, awaits_push: bool) -> Result<LocalImage, ImageError> {
        let mut wait = Duration::from_secs(1);
        loop {
            let error = match self.attempt() {
                result @ (Ok(_) | Err(ImageError::Refused(_))) => return result,
                Err(ImageError::Incomplete(reason)) if !awaits_push => {
                    return Err(ImageError::Refused(reason));
                }
                Err(error) => error,
            };
            if let Some(local) = self.store.cached_image(&self.image)? {
                log_progress(
                    &mut self.progress,
                    format!("using the last digest of {}, {}: {error}", self.image, local.digest),
                );
                return Ok(local);
            }
            if !error.is_temporary() {
                return Err(error);
            }
            if matches!(error, ImageError::DiskFull) && self.is_in_user_namespace {
                // Make room: drop the partial download, and delete all unused layers.
                self.scratch = None;
                if let Err(error) = self.store.shrink(0) {
                    log_progress(&mut self.progress, format!("unused layers were not deleted: {error}"));
                }
            }
            log_progress(
                &mut self.progress,
                format!("{RETRY_PREFIX}{error}; the next attempt is in {} s", wait.as_secs()),
            );
            thread::sleep(wait);
            wait = WAIT_MAX.min(wait * 2);
        }
    }

    /// Tries the pull once: resolves the tag, fetches the image unless the store has it, and caches the tag's digest.
    fn attempt(&mut self) -> Result<LocalImage, ImageError> {
        let digest = match self.digest.clone() {
            Some(digest) => digest,
            None => self.resolve()?,
        };
        self.digest = Some(digest.clone());
        let local = match self.store.open(&digest)? {
            Some(local) => local,
            None => self.fetch(&digest)?,
        };
        let tagged = Image { digest: None, ..self.image.clone() };
        if self.image.digest.is_none() {
            self.store.remember_digest(&tagged, &digest)?;
        } else if tagged.tag.is_some() && self.store.cached_image(&tagged)?.is_none() {
            // Another cell may have resolved the tag. If this fails, the tag only lacks a cached digest.
            let _ = self.store.remember_digest(&tagged, &digest);
        }
        Ok(local)
    }

    fn resolve(&mut self) -> Result<String, ImageError> {
        // A process with several threads cannot enter a user namespace, and `tag::resolve` starts threads.
        self.enter_namespace()?;
        let fallback = self.store.cached_image(&self.image)?;
        tag::resolve(self.store, &self.image, fallback.is_some())
    }

    fn enter_namespace(&mut self) -> io::Result<()> {
        if !self.is_in_user_namespace {
            own_container_files()?;
            self.is_in_user_namespace = true;
        }
        Ok(())
    }

    /// Downloads and unpacks the image into the store, and then shrinks the store to its size limit.
    fn fetch(&mut self, digest: &str) -> Result<LocalImage, ImageError> {
        self.enter_namespace()?;
        self.store.create()?;
        let dir = match &self.scratch {
            Some(scratch) => scratch.dir.clone(),
            None => {
                let name =
                    sha256(format!("{}/{}@{digest}", self.image.registry, self.image.repository).as_bytes());
                let waiting = || {
                    log_progress(&mut self.progress, format!("waiting for another pull of {}", self.image));
                };
                self.scratch.insert(self.store.scratch(&name, waiting)?).dir.clone()
            }
        };
        // Another pull may have finished while this one waited for the scratch directory.
        if let Some(local) = self.store.open(digest)? {
            return Ok(local);
        }
        let blobs = dir.join("blobs/sha256");
        fs::create_dir_all(&blobs)?;
        // A link for each stored layer keeps it from being downloaded again.
        for layer in self.store.layer_dirs()? {
            let link = blobs.join(layer.file_name().unwrap_or_default());
            if link.symlink_metadata().is_err() {
                symlink(path::absolute(layer.join("blob"))?, link)?;
            }
        }
        let manifest = self.download(digest, &dir)?;
        let record = read_image_record(&blobs, &manifest)?;
        log_progress(&mut self.progress, format!("unpacking {}", self.image));
        let _in_use = self.add_layers(&record.layers, &dir)?;
        self.store.write_record(digest, &record)?;
        let local = self.store.open(digest)?.ok_or_else(deleted_meanwhile)?;
        if let Err(error) = self.store.shrink(self.store.bytes_max) {
            log_progress(&mut self.progress, format!("unused layers were not deleted: {error}"));
        }
        Ok(local)
    }

    /// Downloads the missing blobs into `dir` from the cluster or the registry, and reports the progress. Returns the
    /// hash of the manifest for this machine, in hex.
    pub(super) fn download(&mut self, digest: &str, dir: &Path) -> Result<String, ImageError> {
        let store = self.store;
        let image = &self.image;
        let progress = &mut self.progress;
        log_progress(progress, format!("pulling {image}"));
        // skopeo writes a blob into `layout`, and moves it to `blobs` when it has checked the digest.
        let layout = dir.join("layout");
        let blobs = dir.join("blobs/sha256");
        // Discard the partial files of an earlier attempt, but keep its verified blobs.
        remove_all(&layout)?;
        remove_all(&dir.join("unpacked"))?;
        let mut reported_at = Instant::now();
        let report_and_check_limits = || {
            // In this order, a blob that moves meanwhile does not count twice.
            let bytes = file_bytes(&blobs) + file_bytes(&layout);
            if reported_at.elapsed() >= REPORT_EVERY {
                log_progress(progress, format!("pulling {image}: {}", mib(bytes)));
                reported_at = Instant::now();
            }
            check_size(store, bytes)?;
            // The bytes are on the disk already, so this fails once they have reached its reserve.
            store.check_free_space(0)?;
            Ok(bytes)
        };
        if image.is_stored() {
            return cluster::download(store, image, &blobs, report_and_check_limits);
        }
        skopeo::download(store, image, digest, dir, report_and_check_limits)?;
        let Index { manifests: (manifest,) } = read(&layout.join("index.json"))?;
        Ok(manifest.hex()?)
    }

    /// Unpacks the missing layers, and moves them into the store if all are sound.
    fn add_layers(&self, layers: &[String], dir: &Path) -> Result<Vec<Layer>, ImageError> {
        let store = self.store;
        let mut in_use = Vec::new();
        let mut new_layers = Vec::new();
        let mut total = 0_u64;
        for (index, hex) in layers.iter().enumerate() {
            let is_repeated = layers[..index].contains(hex);
            if is_repeated {
                continue;
            }
            if let Some(layer) = Layer::open(&store.layer_dir(hex))? {
                total = total.saturating_add(layer_bytes(&store.layer_dir(hex))?);
                check_size(store, total)?;
                in_use.push(layer);
                continue;
            }
            let blob = dir.join("blobs/sha256").join(hex);
            let layer = dir.join("unpacked").join(hex);
            let download_was_skipped = blob.is_symlink();
            if download_was_skipped {
                return Err(deleted_meanwhile());
            }
            let total_before = total;
            let mut charge = |bytes| {
                total = total.saturating_add(bytes);
                check_size(store, total).and_then(|()| store.check_free_space(bytes))
            };
            let name = format!("layer sha256:{hex:.12}");
            let unpacked =
                File::open(&blob).and_then(|blob| unpack_file(blob, &layer.join("fs"), &mut charge));
            unpacked.map_err(at(Path::new(&name)))?;
            // A sparse file of the archive's size keeps skopeo from downloading the layer again.
            File::create(layer.join("blob"))?.set_len(blob.metadata()?.len())?;
            fs::write(layer.join("bytes"), (total - total_before).to_string())?;
            in_use.extend(Layer::open(&layer)?);
            new_layers.push((layer, store.layer_dir(hex)));
        }

        // The layers must be durable before the renames make them visible.
        rustix::fs::syncfs(File::open(dir)?).map_err(io::Error::from)?;
        for (from, to) in new_layers {
            match fs::rename(from, to) {
                // The pull of another image has added this layer meanwhile.
                Err(error)
                    if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::AlreadyExists) => {}
                renamed => renamed?,
            }
        }
        Ok(in_use)
    }
}

/// A pull goes on if nobody can read its progress.
fn log_progress(progress: &mut impl Write, line: String) {
    let _ = progress.write_all((line + "\n").as_bytes());
}

fn deleted_meanwhile() -> ImageError {
    ImageError::Temporary("another pull deleted a layer to make room".into())
}

fn check_size(store: &Store, bytes: u64) -> io::Result<()> {
    if bytes <= store.bytes_max {
        return Ok(());
    }
    Err(io::Error::other(format!("the image is larger than cell.images_max, {}", mib(store.bytes_max))))
}

/// Returns the total size of the regular files in `dir`. Errors are ignored, because skopeo changes the files
/// meanwhile.
fn file_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Names a blob.
#[derive(Deserialize)]
struct Descriptor {
    digest: String,
}

impl Descriptor {
    fn hex(&self) -> io::Result<String> {
        let hex =
            self.digest.strip_prefix("sha256:").filter(|hex| hex.bytes().all(|b| b.is_ascii_hexdigit()));
        hex.map(str::to_owned).ok_or_else(|| io::Error::other("the image has a digest that is not SHA-256"))
    }
}

#[derive(Deserialize)]
struct Index {
    manifests: (Descriptor,),
}

#[derive(Deserialize)]
struct Manifest {
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Configuration {
    os: String,
    architecture: String,
    config: Option<Value>,
}

fn invalid(error: serde_json::Error) -> io::Error {
    io::Error::other(format!("it is not a valid OCI or Docker image: {error}"))
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    serde_json::from_slice(&fs::read(path).map_err(at(path))?).map_err(invalid)
}

/// The name of the configuration that a manifest in `blobs` has.
pub(super) fn config_blob_name(blobs: &Path, manifest: &str) -> io::Result<String> {
    read::<Manifest>(&blobs.join(manifest))?.config.hex()
}

/// Reads a manifest and its configuration in `blobs`, and checks that this machine can run them.
pub(super) fn read_image_record(blobs: &Path, manifest: &str) -> io::Result<ImageRecord> {
    let manifest: Manifest = read(&blobs.join(manifest))?;
    let Configuration { os, architecture, config } = read(&blobs.join(manifest.config.hex()?))?;
    let found = format!("{os}/{architecture}");
    let wanted = format!("linux/{}", go_architecture());
    if os != "linux" || !Image::runs_on(&architecture, go_architecture()) {
        let found = found.escape_debug().to_string();
        return Err(io::Error::other(format!(
            "the image is for {found:.50}, and this node is {wanted}; build it for {wanted}, or label the \
             nodes of its platform and select them with 'where' (compose: deploy.placement.constraints)"
        )));
    }
    let count = manifest.layers.len();
    if !(1..=Image::LAYERS_MAX).contains(&count) {
        return Err(io::Error::other(format!(
            "the image has {count} layers, and may have 1 to {}",
            Image::LAYERS_MAX
        )));
    }
    let config = config.unwrap_or_else(|| json!({}));
    ImageConfig::deserialize(&config).map_err(invalid)?;
    Ok(ImageRecord {
        layers: manifest.layers.iter().map(Descriptor::hex).collect::<io::Result<_>>()?,
        config,
    })
}
