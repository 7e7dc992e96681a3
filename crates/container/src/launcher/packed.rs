//! Files that are too large for a manifest, and come in an image ([`PathOptions::image`]). They are copied like the
//! others. A mount of the layer could give them neither the container's user nor a new modification time.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use capstan_types::PathOptions;

use super::Plan;
use crate::{
    failure::Context,
    request::{FileContent, Launch},
    userns::CONTAINER_ROOT,
};

/// Returns a copy of the launch that also lists the files and directories that are packed into images.
pub(super) fn launch_with_packed_files(plan: &Plan) -> io::Result<Launch> {
    let mut launch = plan.launch.clone();
    for (path, layer) in &plan.packed {
        let source = layer.join(PathOptions::IMAGE_ENTRY);
        add(&source, path, &plan.launch, &mut launch).cannot(format_args!("read the image of {path}"))?;
    }
    Ok(launch)
}

/// Adds the file or tree at `source` to `launch` as `path`, except for files that the `given` launch lists itself.
/// The image is not trusted, so this follows no symlink.
fn add(source: &Path, path: &str, given: &Launch, launch: &mut Launch) -> io::Result<()> {
    if given.files.iter().any(|file| file.path == path) {
        return Ok(());
    }
    let metadata = fs::symlink_metadata(source)?;
    let mode = metadata.mode() & 0o1777;
    let mut options = PathOptions::default();
    if metadata.uid() != CONTAINER_ROOT {
        let container_id = |id: u32| u16::try_from(id.checked_sub(CONTAINER_ROOT)?).ok();
        options.uid = container_id(metadata.uid());
        options.gid = container_id(metadata.gid());
    }
    if metadata.is_file() {
        let source = Some(source.to_owned());
        launch.files.push(FileContent { path: path.to_owned(), base64: String::new(), mode, source });
    } else if metadata.is_dir() && given.enclosing_mount(path.as_ref()).is_some() {
        let children = fs::read_dir(source)?.collect::<io::Result<Vec<_>>>()?;
        // A directory needs explicit creation only if it is empty, or has an unusual mode or owner.
        options.directory = children.is_empty() || mode != 0o755 || options.uid.is_some();
        options.mode = format!("{mode:o}");
        for child in children {
            add(&child.path(), &format!("{path}/{}", child.file_name().display()), given, launch)?;
        }
    } else {
        return Err(io::Error::other(format!(
            "{path} must be a file, or a directory in a volume or a tmpfs"
        )));
    }
    launch.extras.paths.entry(path.to_owned()).or_insert(options);
    Ok(())
}
