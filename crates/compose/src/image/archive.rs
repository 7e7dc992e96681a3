//! Reads the archive of one image: that of `docker save` (moby/docker-image-spec) from before or since Docker 25, or
//! an OCI image layout.

use std::{
    collections::BTreeMap,
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use serde_json::Value;

use super::packed::{PackedImage, write_and_hash};
use crate::load::join_normalized;

/// The largest manifest or configuration, as in registries.
const JSON_BYTES_MAX: u64 = 4 << 20;

struct ImageArchive<R> {
    input: R,
    /// The offset and the size of each file, by its absolute path.
    files: BTreeMap<PathBuf, (u64, u64)>,
}

/// Repacks an image archive for upload. Verifies the digests of its configuration and layers, and compresses plain
/// layers.
pub(super) fn read(input: impl Read + Seek) -> io::Result<PackedImage> {
    let mut archive = ImageArchive::index(input)?;
    let (config_name, layers) = archive.parts()?;
    let config = archive.bytes(&config_name, JSON_BYTES_MAX)?;
    let mut image = PackedImage::new()?;

    // The name of a blob has its digest, except for the uncompressed layers of an old Docker.
    let check = |name: &str, expected: &str, hash: String| match expected.contains(&hash) {
        true => Ok(()),
        false => Err(io::Error::other(format!("{name} in it is damaged"))),
    };
    let config_hash = write_and_hash(&mut io::sink(), |writer| writer.write_all(&config))?;
    check(&config_name, &config_name, config_hash)?;
    let config_json: Value = serde_json::from_slice(&config)?;
    let diff_ids = list(&config_json["rootfs"]["diff_ids"]);
    if diff_ids.len() != layers.len() {
        return Err(io::Error::other("its manifest and its configuration list different layers"));
    }
    for (name, diff_id) in layers.iter().zip(diff_ids) {
        // The magic number tells gzip and zstd from a plain tar archive, whose digest is its `diff_id`.
        let magic = archive.bytes(name, 4)?;
        let copy = |writer: &mut dyn Write| io::copy(&mut archive.open(name)?, writer).map(drop);
        match magic[..] {
            [0x1f, 0x8b, ..] => check(name, name, image.add_layer("gzip", copy)?),
            [0x28, 0xb5, 0x2f, 0xfd] => check(name, name, image.add_layer("zstd", copy)?),
            _ => check(name, &text(diff_id), image.add_tar(copy)?),
        }?;
    }
    image.finish(&config)
}

/// Whether these bytes are the archive of an image, for the fuzzer.
pub fn is_image_archive(bytes: &[u8]) -> bool {
    read(io::Cursor::new(bytes)).is_ok()
}

impl<R: Read + Seek> ImageArchive<R> {
    /// Scans a tar archive, and records the offset and the size of each file. A link gets those of its target.
    fn index(mut input: R) -> io::Result<Self> {
        input.rewind()?;
        let mut tar = tar::Archive::new(input);
        let mut files = BTreeMap::new();
        let mut links = Vec::new();
        for entry in tar.entries_with_seek()? {
            // Replace the error of `tar`, which would quote binary data.
            let entry = entry.map_err(|_| io::Error::other("it is damaged, or no tar archive"))?;
            let path = join_normalized(Path::new("/"), &entry.path()?);
            match entry.link_name()? {
                // Docker writes a repeated layer as a symlink.
                Some(target) => links.push((join_normalized(&path.join(".."), &target), path)),
                None => {
                    files.insert(path, (entry.raw_file_position(), entry.size()));
                }
            }
        }
        for (target, path) in links {
            if let Some(&place) = files.get(&target) {
                files.insert(path, place);
            }
        }
        Ok(Self { input: tar.into_inner(), files })
    }

    /// Returns the file names of the image's configuration and of its layers. It reads Docker's `manifest.json` if
    /// there is one, and otherwise the OCI `index.json`.
    fn parts(&mut self) -> io::Result<(String, Vec<String>)> {
        let has = |name: &str| self.files.contains_key(Path::new(name));
        if has("/manifest.json") || !has("/index.json") {
            let image = single_image(&self.json("manifest.json")?)?;
            return Ok((text(&image["Config"]), list(&image["Layers"]).iter().map(text).collect()));
        }
        let blob = |descriptor: &Value| format!("blobs/{}", text(&descriptor["digest"]).replace(':', "/"));
        let mut manifest = self.json("index.json")?;
        // buildx puts a second index around an image and its attestation.
        for _ in 0..2 {
            if let Some(manifests) = manifest.get("manifests") {
                manifest = self.json(&blob(&single_image(manifests)?))?;
            }
        }
        Ok((blob(&manifest["config"]), list(&manifest["layers"]).iter().map(blob).collect()))
    }

    fn open(&mut self, name: &str) -> io::Result<io::Take<&mut R>> {
        let place = self.files.get(&join_normalized(Path::new("/"), Path::new(name)));
        let (offset, size) = *place.ok_or_else(|| io::Error::other(format!("it has no file {name}")))?;
        self.input.seek(SeekFrom::Start(offset))?;
        Ok(self.input.by_ref().take(size))
    }

    fn bytes(&mut self, name: &str, count_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(name)?.take(count_max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn json(&mut self, name: &str) -> io::Result<Value> {
        serde_json::from_slice(&self.bytes(name, JSON_BYTES_MAX)?)
            .map_err(|error| io::Error::other(format!("{name} in it is damaged: {error}")))
    }
}

/// Returns the only image of a list, and fails if there are more or none. Attestations, whose OS is `unknown`, do not
/// count.
fn single_image(images: &Value) -> io::Result<Value> {
    match &Vec::from_iter(list(images).iter().filter(|image| image["platform"]["os"] != "unknown"))[..] {
        [image] => Ok((*image).clone()),
        all => Err(io::Error::other(format!("it has {} images or platforms, and must have one", all.len()))),
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
