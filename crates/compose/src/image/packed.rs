//! An image that is ready for its upload, in skopeo's format `dir:`. Its digest depends only on the configuration
//! and the layers, so it is the same for each export of an unchanged image.

use std::{
    env,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    time::Duration,
};

use capstan_client::{
    Client, Image, PushError,
    cluster::{ImageEntry, ImagePush},
    words::size,
};
use capstan_model::ids::hex;
use flate2::{Compression, write::GzEncoder};
use ring::digest::{Context, SHA256};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{Error, Event, Observer};

const DIR_PREFIX: &str = "capstan-image-upload-";
/// An interrupted command leaves its directories, and a later one deletes them.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
const MEDIA: &str = "application/vnd.oci.image";

/// An image in a temporary directory, ready for upload.
pub struct PackedImage {
    dir: TempDir,
    /// Their descriptors.
    layers: Vec<Value>,
    digest: String,
    pub(crate) config: Value,
}

struct HashingWriter<'a> {
    to: &'a mut dyn Write,
    hash: Context,
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.to.write(bytes)?;
        self.hash.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Returns the SHA-256 of what `write` writes, in hex.
pub(super) fn write_and_hash(
    to: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<String> {
    let mut hashing = HashingWriter { to, hash: Context::new(&SHA256) };
    write(&mut hashing)?;
    Ok(hex(hashing.hash.finish()))
}

/// Creates a temporary directory that only this user can enter. It first deletes those that interrupted commands have
/// left.
pub(super) fn private_dir() -> io::Result<TempDir> {
    let entries = fs::read_dir(env::temp_dir()).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DIR_PREFIX)) {
        let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified()) else { continue };
        if modified.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
            // It may belong to another user.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    tempfile::Builder::new().prefix(DIR_PREFIX).permissions(Permissions::from_mode(0o700)).tempdir()
}

impl PackedImage {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { dir: private_dir()?, layers: Vec::new(), digest: String::new(), config: Value::Null })
    }

    /// Adds the tar archive that `write` produces as a gzipped layer. Returns the SHA-256 of the uncompressed archive,
    /// in hex.
    pub(crate) fn add_tar(
        &mut self,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<String> {
        let mut uncompressed_hash = String::new();
        self.add_layer("gzip", |file| {
            let mut gzip = GzEncoder::new(file, Compression::fast());
            uncompressed_hash = write_and_hash(&mut gzip, write)?;
            gzip.try_finish()
        })?;
        Ok(uncompressed_hash)
    }

    /// Adds a layer that is compressed already. Returns its hash.
    pub(super) fn add_layer(
        &mut self,
        compression: &str,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<String> {
        let (hex, descriptor) = self.add_blob(&format!("layer.v1.tar+{compression}"), write)?;
        self.layers.push(descriptor);
        Ok(hex)
    }

    /// Stores what `write` writes as a blob. Returns its hash in hex, and its OCI descriptor.
    fn add_blob(
        &self,
        kind: &str,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<(String, Value)> {
        let path = self.dir.path().join("partial");
        let hex = write_and_hash(&mut File::create(&path)?, write)?;
        let digest = format!("sha256:{hex}");
        let size = path.metadata()?.len();
        fs::rename(path, self.dir.path().join(&hex))?;
        Ok((hex, json!({ "digest": digest, "mediaType": format!("{MEDIA}.{kind}"), "size": size })))
    }

    /// Writes the configuration and the OCI manifest, whose hash is the image's digest. Call it after the last layer.
    pub(crate) fn finish(self, config: &[u8]) -> io::Result<Self> {
        let (_, descriptor) = self.add_blob("config.v1+json", |file| file.write_all(config))?;
        let kind = format!("{MEDIA}.manifest.v1+json");
        let manifest =
            json!({ "config": descriptor, "layers": self.layers, "mediaType": kind, "schemaVersion": 2 });
        let mut file = File::create(self.dir.path().join(ImagePush::MANIFEST_FILE))?;
        let hex = write_and_hash(&mut file, |file| file.write_all(manifest.to_string().as_bytes()))?;
        Ok(Self { digest: format!("sha256:{hex}"), config: serde_json::from_slice(config)?, ..self })
    }

    /// Its reference after a push under this name.
    pub(crate) fn named(&self, name: &Image) -> Image {
        Image { digest: Some(self.digest.clone()), ..name.clone() }
    }

    pub fn check_platform(&self, name: &str, wanted: &str) -> Result<(), Error> {
        let found =
            ["os", "architecture"].map(|key| self.config[key].as_str().unwrap_or("unknown")).join("/");
        if super::is_platform(wanted, &found) {
            return Ok(());
        }
        let next = format!("build it for {wanted}; if some nodes are {found}, name that as its platform");
        Err(Error::refused(format!("{name} is an image for {found}, not for {wanted}"), next))
    }

    /// Uploads the image to the cluster's store under the repository of `name`, and reports the progress.
    pub async fn push(
        &self,
        name: &Image,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<ImageEntry, Error> {
        let name = &name.repository;
        let mut uploaded = 0;
        let progress = |sent: u64, total: u64| {
            uploaded = total;
            observer.event(Event::Upload { name: name.clone(), sent, total });
        };
        let pushed = client.push_image(name, self.dir.path(), progress).await;
        observer.event(Event::Idle);
        let entry = pushed.map_err(|error| match error {
            PushError::Call(error) => Error::from(error),
            other => io::Error::other(other).into(),
        })?;
        if uploaded > 0 {
            observer.status(format!(
                "{name}: uploaded {}; the image has {}",
                size(uploaded),
                size(entry.bytes)
            ));
        }
        Ok(entry)
    }
}
