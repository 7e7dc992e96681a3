//! Fills volumes: with the files of an image, and with those of a manifest.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown},
    path::{Component, Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use nix::unistd::geteuid;
use ring::digest::{SHA256, digest};
use rustix::{
    fs::{AtFlags, Mode, OFlags, mkdirat, openat, renameat, syncfs, unlinkat},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{failure::Context, request::FileContent, tools};

/// The name of a file until it is complete.
const PARTIAL: &str = ".capstan-partial";

/// What a volume got.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// Whether the copy of an image's files has begun, but not ended.
    is_seeding: bool,
    /// The mode and the hash of each file, by its path.
    files: BTreeMap<String, String>,
}

/// The file that records what a volume got. It lies beside the volume, because databases need an empty
/// directory. Delete it with the volume.
pub fn record_of(volume: &Path) -> PathBuf {
    let name = [".".as_ref(), volume.file_name().unwrap_or_default(), ".files".as_ref()];
    volume.with_file_name(OsString::from_iter::<[&OsStr; 3]>(name))
}

/// Copies each file into a volume, unless the volume already got that content. So the changes of a program
/// stay until the manifest changes. Paths are relative to the volume. Files get the owner of the volume.
///
/// # Errors
/// A path leaves the volume or leads through a symlink, or a file cannot be written.
pub fn copy_files(volume: &Path, files: &[FileContent]) -> io::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let (lock, mut record) = open_record(volume)?;
    let mut changed = false;
    for file in files {
        let content = file.content()?;
        let version = format!("{:o} {}", file.mode, STANDARD.encode(digest(&SHA256, &content)));
        if record.files.get(&file.path) != Some(&version) {
            write_below(volume, file, &content).cannot(format_args!(
                "write {} in the volume {}",
                file.path,
                volume.display()
            ))?;
            record.files.insert(file.path.clone(), version);
            changed = true;
        }
    }
    if changed { save(&lock, &record) } else { Ok(()) }
}

/// Gives an empty volume the files and the owner of `source`, a directory of the image. Without that
/// directory, a new volume belongs to `user`. A reader leaves the choice of the owner to the first writer.
pub(crate) fn seed(
    volume: &Path,
    source: Option<&Path>,
    user: (u32, u32),
    read_only: bool,
) -> io::Result<()> {
    let (lock, mut record) = open_record(volume)?;
    let (is_blank, is_ours) = (is_empty(volume)?, fs::metadata(volume)?.uid() == geteuid().as_raw());
    let has_files = !source.map_or(Ok(true), is_empty)?;
    let takes_owner = is_blank && is_ours && !read_only;
    if is_ours {
        // Capabilities apply only to files whose group is mapped too.
        chown(volume, None, Some(0))?;
        fs::set_permissions(volume, Permissions::from_mode(0o755))?;
    }
    match source {
        Some(source) if takes_owner || has_files && (is_blank || record.is_seeding) => {
            record.is_seeding = true;
            save(&lock, &record)?;
            let mut copy = tools::command("cp")?;
            copy.args(["-a", "--remove-destination"]).arg(source.join(".")).arg(volume);
            tools::finish(copy.spawn(), "copy the files of the image")?;
            if has_files {
                syncfs(&lock)?;
            }
            record.is_seeding = false;
            save(&lock, &record)
        }
        None if takes_owner => chown(volume, Some(user.0), Some(user.1)),
        _ => Ok(()),
    }
}

impl FileContent {
    pub(crate) fn content(&self) -> io::Result<Vec<u8>> {
        STANDARD.decode(&self.base64).map_err(io::Error::other).cannot(format_args!("decode {}", self.path))
    }
}

fn is_empty(dir: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(dir).cannot(format_args!("read {}", dir.display()))?.next().is_none())
}

/// Locks the record until its file is dropped. An empty volume has got nothing, whatever the record says.
fn open_record(volume: &Path) -> io::Result<(File, Record)> {
    let path = record_of(volume);
    let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.cannot(format_args!("open {}", path.display()))?;
    file.lock()?;
    let record =
        if is_empty(volume)? { None } else { serde_json::from_reader(io::BufReader::new(&file)).ok() };
    Ok((file, record.unwrap_or_default()))
}

fn save(file: &File, record: &Record) -> io::Result<()> {
    let json = serde_json::to_vec(record)?;
    file.write_all_at(&json, 0)?;
    file.set_len(json.len() as u64)?;
    file.sync_data()
}

/// Replaces a file. It follows no symlink, because running containers may change the volume at any time.
fn write_below(volume: &Path, file: &FileContent, content: &[u8]) -> io::Result<()> {
    let names = Path::new(&file.path).components().map(|component| match component {
        Component::Normal(name) => Some(name),
        _ => None,
    });
    let names = names.collect::<Option<Vec<_>>>().unwrap_or_default();
    let (name, parents) = names.split_last().ok_or_else(|| io::Error::other("the path is not below it"))?;
    let mut dir = File::open(volume)?;
    let owner = dir.metadata()?;
    let hand_over = |file: &File, mode| {
        if owner.uid() != geteuid().as_raw() {
            fchown(file, Some(owner.uid()), Some(owner.gid()))?;
        }
        file.set_permissions(Permissions::from_mode(mode))
    };
    let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC;
    for parent in parents {
        let is_new = mkdirat(&dir, *parent, Mode::RWXU).is_ok();
        dir = match openat(&dir, *parent, flags | OFlags::DIRECTORY, Mode::empty()) {
            Err(Errno::NOTDIR) => {
                Err(io::Error::other(format!("{} is a symlink or a file", parent.display())))
            }
            opened => opened.map(File::from).map_err(io::Error::from),
        }?;
        if is_new {
            hand_over(&dir, 0o755)?;
        }
    }
    // A killed launcher may have left it.
    let _ = unlinkat(&dir, PARTIAL, AtFlags::empty());
    let mut new = File::from(openat(
        &dir,
        PARTIAL,
        flags | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
        Mode::RUSR,
    )?);
    new.write_all(content)?;
    hand_over(&new, file.mode)?;
    new.sync_all()?;
    renameat(&dir, PARTIAL, &dir, *name)?;
    dir.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn copy(volume: &Path, path: &str, text: &str) -> io::Result<()> {
        copy_files(volume, &[FileContent { path: path.into(), base64: STANDARD.encode(text), mode: 0o640 }])
    }

    #[test]
    fn a_file_is_copied_again_only_if_it_changed_or_the_volume_is_empty() {
        let top = tempfile::tempdir().unwrap();
        let (volume, file) = (top.path().join("v"), top.path().join("v/conf/a"));
        fs::create_dir(&volume).unwrap();
        let after = |text| copy(&volume, "conf/a", text).and_then(|()| fs::read_to_string(&file)).unwrap();
        assert_eq!(after("one"), "one");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        fs::write(&file, "edited").unwrap();
        assert_eq!([after("one"), after("two")], ["edited", "two"]);
        fs::remove_dir_all(volume.join("conf")).unwrap();
        assert_eq!(after("two"), "two");
    }

    #[test]
    fn no_path_leaves_the_volume() {
        let top = tempfile::tempdir().unwrap();
        let (volume, outside) = (top.path().join("v"), top.path().join("outside"));
        fs::create_dir(&volume).unwrap();
        fs::create_dir(&outside).unwrap();
        symlink(&outside, volume.join("dir")).unwrap();
        symlink(outside.join("a"), volume.join("file")).unwrap();
        symlink(outside.join("a"), volume.join(PARTIAL)).unwrap();
        for path in ["dir/a", "../outside/a", outside.join("a").to_str().unwrap(), ""] {
            assert!(copy(&volume, path, "text").is_err(), "{path}");
        }
        copy(&volume, "file", "text").unwrap();
        assert!(is_empty(&outside).unwrap());
        assert_eq!(fs::read_to_string(volume.join("file")).unwrap(), "text");
    }
}
