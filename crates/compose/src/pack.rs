//! Packs a local path that does not fit into a manifest as an image with one layer.

use std::{
    fs::File,
    io::{self, Read},
};

use capstan_client::PathOptions;
use capstan_os::archive;
use serde_json::json;

use crate::{convert::LocalEntry, image::PackedImage};

/// Packs local files as an image. It has no timestamps, so a new checkout of the same files has the same digest.
pub(crate) fn pack(entries: &[LocalEntry]) -> io::Result<PackedImage> {
    let mut image = PackedImage::new()?;
    let hex = image.add_tar(|to| {
        let mut tar = tar::Builder::new(to);
        for entry in entries {
            append(entry, &mut tar)
                .map_err(|error| io::Error::other(format!("{}: {error}", entry.path.display())))?;
        }
        tar.finish()
    })?;
    let rootfs = json!({ "diff_ids": [format!("sha256:{hex}")], "type": "layers" });
    image.finish(json!({ "architecture": "unknown", "os": "linux", "rootfs": rootfs }).to_string().as_bytes())
}

/// Appends a file, or a directory if the entry has no file mode, to the layer. Fails if the file shrinks meanwhile.
fn append(entry: &LocalEntry, tar: &mut tar::Builder<impl io::Write>) -> io::Result<()> {
    let LocalEntry { path, below, file_mode, options } = entry;
    let name = format!("{}{below}", PathOptions::IMAGE_ENTRY);
    // In an OCI layer, such a name is a whiteout, which deletes a file.
    if below.contains("/.wh.") {
        return Err(io::Error::other("images reserve the names that begin with .wh."));
    }
    let mut header = archive::header(file_mode.or(options.permissions()).unwrap_or(0o755), 0, 0);
    header.set_uid(options.uid.unwrap_or(0).into());
    header.set_gid(options.gid.unwrap_or(0).into());
    if file_mode.is_none() {
        header.set_entry_type(tar::EntryType::Directory);
        return tar.append_data(&mut header, name, io::empty());
    }
    let mut content = File::open(path)?.take(path.metadata()?.len());
    header.set_size(content.limit());
    tar.append_data(&mut header, name, &mut content)?;
    let is_complete = content.limit() == 0;
    if is_complete { Ok(()) } else { Err(io::Error::other("it has changed meanwhile")) }
}
