//! Fills volumes: with the files of an image, and with those of a manifest.

pub mod local_files;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    io::{self, Read},
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown},
    path::{Component, Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_types::PathOptions;
use nix::unistd::geteuid;
use ring::digest::{self, SHA256};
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
    /// The directory in the volume that gets that copy.
    #[serde(default)]
    subpath: String,
    /// The mode and the hash of each file, by its path.
    files: BTreeMap<String, String>,
    /// The digest of the [local files](local_files) that each mount of each service has last brought.
    #[serde(default)]
    offers: BTreeMap<String, String>,
    /// After the import of a foreign archive: those of `files` that count as written by a program, whatever they contain.
    #[serde(default)]
    imported: Option<BTreeSet<String>>,
    /// The digests of local files that may overwrite the changes of programs once, each with the volume for the copy.
    #[serde(default)]
    consents: BTreeMap<String, PathBuf>,
    /// Counts the times at which files were removed.
    #[serde(default)]
    removals: u64,
}

/// Returns the record for a volume after an import. `archived_record` comes from the archive, and `replaced` is the
/// volume's previous record; either may be empty. The previous offers are kept, so that the next start of a service
/// does not copy its files again.
pub fn record_after_import(archived_record: &[u8], replaced: &[u8]) -> Vec<u8> {
    let Record { files, offers, .. } = serde_json::from_slice(replaced).unwrap_or_default();
    // An archive without a valid record is foreign, so all files that were copied earlier count as changed by a
    // program.
    let foreign = |_| Record { imported: Some(files.keys().cloned().collect()), files, ..Record::default() };
    let mut record = serde_json::from_slice(archived_record).unwrap_or_else(foreign);
    record.offers.extend(offers);
    // An archive is not trusted, and must not name another volume.
    record.consents.clear();
    serde_json::to_vec(&record).unwrap_or_default()
}

/// The directory with the files that were [removed](local_files) from a volume. Delete it with the volume.
pub fn removed_of(volume: &Path) -> PathBuf {
    record_of(volume).with_extension("removed")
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
        let version = format!("{:o} {}", file.mode, hash(file.content()?)?);
        // An imported file keeps its content, but is copied again if the import lacks it.
        let was_imported = record.imported.as_mut().is_some_and(|imported| imported.remove(&file.path));
        if was_imported {
            changed = true;
            if volume.join(&file.path).symlink_metadata().is_err() {
                record.files.remove(&file.path);
            }
        }
        // A new mode alone must not discard the changes of a program.
        let recorded = record.files.get(&file.path).and_then(|recorded| recorded.split_once(' '));
        if let Some((recorded_mode, recorded_hash)) = recorded
            && version.ends_with(recorded_hash)
        {
            if recorded_mode != format!("{:o}", file.mode) {
                // The program may have deleted or replaced it.
                let _ = set_mode(volume, file);
                record.files.insert(file.path.clone(), version);
                changed = true;
            }
        } else {
            write_below(volume, file).cannot(format_args!(
                "write {} in the volume {}",
                file.path,
                volume.display()
            ))?;
            record.files.insert(file.path.clone(), version);
            changed = true;
        }
    }

    // `write_below` does not sync files that have a `source`.
    if changed && files.iter().any(|file| file.source.is_some()) {
        syncfs(File::open(volume)?)?;
    }
    if changed { save(&lock, &record) } else { Ok(()) }
}

/// The first content of a volume, or of a subpath.
#[derive(Clone, Copy)]
pub(crate) struct Seed<'a> {
    /// The directory of the image at the path of the mount.
    pub(crate) source: Option<&'a Path>,
    /// The owner without that directory.
    pub(crate) user: (u32, u32),
    /// A reader leaves the choice of the owner to the first writer.
    pub(crate) read_only: bool,
    pub(crate) options: &'a PathOptions,
}

impl Seed<'_> {
    /// Gives `dir` the files and the owner of the source, if it is empty. It is the volume, or a mount of the subpath.
    pub(crate) fn apply(self, volume: &Path, dir: &Path) -> io::Result<()> {
        let Self { source, user, read_only, options } = self;
        let (lock, mut record) = open_record(volume)?;
        let is_dir_empty = is_empty(dir)?;
        let is_owned_by_work_user = fs::metadata(dir)?.uid() == geteuid().as_raw();
        let source_has_files = match source {
            Some(source) => !is_empty(source)?,
            None => false,
        };

        let lacks_owner = if is_dir_empty {
            is_owned_by_work_user || dir != volume
        } else {
            // With `nocopy`, a reader may have brought the files of its manifest.
            is_owned_by_work_user && options.nocopy
        };
        let takes_owner = lacks_owner && !read_only;
        let was_interrupted = record.is_seeding && record.subpath == options.subpath;
        let lacks_files = source_has_files && (is_dir_empty || was_interrupted);
        let needs_copy = !options.nocopy && (takes_owner || lacks_files);

        if is_owned_by_work_user {
            // Capabilities apply only to files whose group is mapped too.
            chown(dir, None, Some(0))?;
            fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        }
        match source {
            Some(source) if needs_copy => {
                // The record lets the next start repeat an interrupted copy.
                record.is_seeding = true;
                record.subpath = options.subpath.clone();
                save(&lock, &record)?;
                let mut copy = tools::command("cp")?;
                copy.args(["-a", "--remove-destination"]).arg(source.join(".")).arg(dir);
                tools::finish(copy.spawn(), "copy the files of the image")?;
                if source_has_files {
                    syncfs(&lock)?;
                }
                record.is_seeding = false;
                save(&lock, &record)?;
            }
            _ if takes_owner => {
                let source_metadata = source.map(fs::metadata).transpose()?;
                let (uid, gid) = source_metadata.as_ref().map_or(user, |dir| (dir.uid(), dir.gid()));
                if !is_dir_empty {
                    let owner = format!("+{uid}:+{gid}");
                    let chown = tools::command("chown")?.args(["-hR", "--from=+0", &owner]).arg(dir).spawn();
                    tools::finish(chown, "set the owner of the files")?;
                }
                chown(dir, Some(uid), Some(gid))?;
                if let Some(source_metadata) = source_metadata {
                    fs::set_permissions(dir, source_metadata.permissions())?;
                }
            }
            _ => {}
        }
        if takes_owner && let Some(mode) = options.permissions() {
            fs::set_permissions(dir, Permissions::from_mode(mode))?;
        }
        Ok(())
    }
}

impl FileContent {
    pub(crate) fn content(&self) -> io::Result<Box<dyn Read>> {
        if let Some(source) = &self.source {
            return Ok(Box::new(File::open(source)?));
        }
        let decoded = STANDARD.decode(&self.base64).map_err(io::Error::other);
        Ok(Box::new(io::Cursor::new(decoded.cannot(format_args!("decode {}", self.path))?)))
    }
}

fn hash(mut content: impl Read) -> io::Result<String> {
    let mut hash = digest::Context::new(&SHA256);
    let mut buffer = [0; 1 << 14];
    while let count @ 1.. = content.read(&mut buffer)? {
        hash.update(&buffer[..count]);
    }
    Ok(STANDARD.encode(hash.finish()))
}

fn is_empty(dir: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(dir).cannot(format_args!("read {}", dir.display()))?.next().is_none())
}

/// Locks the record until its file is dropped. An empty volume that is younger than its record gets a new record.
fn open_record(volume: &Path) -> io::Result<(File, Record)> {
    let path = record_of(volume);
    let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.cannot(format_args!("open {}", path.display()))?;
    file.lock()?;
    let saved_at = file.metadata()?.modified()?;
    let is_new = is_empty(volume)? && volume.metadata()?.created().is_ok_and(|at| at > saved_at);
    let record = if is_new { None } else { serde_json::from_reader(io::BufReader::new(&file)).ok() };
    Ok((file, record.unwrap_or_default()))
}

fn save(file: &File, record: &Record) -> io::Result<()> {
    let json = serde_json::to_vec(record)?;
    file.write_all_at(&json, 0)?;
    file.set_len(json.len() as u64)?;
    file.sync_data()
}

/// Opens a file or directory with `O_PATH`. Missing directories get `mode`, and the owner of the volume. It follows
/// no symlink, because running containers may change the volume at any time.
pub(crate) fn open_below(volume: &Path, path: &Path, mode: u32) -> io::Result<File> {
    let mut opened = File::open(volume)?;
    for component in path.components() {
        let Component::Normal(name) = component else { return Err(not_below()) };
        let is_new = mkdirat(&opened, name, Mode::RWXU).is_ok();
        let access = if is_new { OFlags::DIRECTORY } else { OFlags::PATH };
        let flags = access | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        opened = openat(&opened, name, flags, Mode::empty())?.into();
        if is_new {
            set_owner_and_mode(volume, &opened, mode)?;
        } else if opened.metadata()?.is_symlink() {
            return Err(io::Error::other(format!("{} is a symlink", name.display())));
        }
    }
    Ok(opened)
}

/// Creates an empty directory or file, unless the path exists.
pub(crate) fn create_mount_point(volume: &Path, path: &Path, is_dir: bool) -> io::Result<()> {
    if is_dir {
        return open_below(volume, path, 0o755).map(drop);
    }
    let (dir, name) = open_parent(volume, path)?;
    match openat(dir, name, OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC, Mode::RUSR) {
        Err(Errno::EXIST) => Ok(()),
        created => set_owner_and_mode(volume, &created?.into(), 0o644),
    }
}

/// Opens the parent directory of `path` in the volume, and creates it if it is missing. Returns it with the file name.
fn open_parent<'a>(volume: &Path, path: &'a Path) -> io::Result<(File, &'a OsStr)> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(not_below)?;
    let dir =
        openat(open_below(volume, parent, 0o755)?, ".", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    Ok((dir.into(), name))
}

fn not_below() -> io::Error {
    io::Error::other("the path is not below it")
}

fn set_owner_and_mode(volume: &Path, file: &File, mode: u32) -> io::Result<()> {
    let owner = fs::metadata(volume)?;
    if owner.uid() != geteuid().as_raw() {
        fchown(file, Some(owner.uid()), Some(owner.gid()))?;
    }
    file.set_permissions(Permissions::from_mode(mode))
}

fn set_mode(volume: &Path, file: &FileContent) -> io::Result<()> {
    let (dir, name) = open_parent(volume, file.path.as_ref())?;
    let opened = openat(dir, name, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    File::from(opened).set_permissions(Permissions::from_mode(file.mode))
}

/// Replaces a file of the volume atomically, by renaming a temporary file. The caller must sync a file that has a
/// `source`.
fn write_below(volume: &Path, file: &FileContent) -> io::Result<()> {
    let (dir, name) = open_parent(volume, file.path.as_ref())?;
    // A killed launcher may have left it.
    let _ = unlinkat(&dir, PARTIAL, AtFlags::empty());
    let mut new = File::from(openat(
        &dir,
        PARTIAL,
        OFlags::CLOEXEC | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
        Mode::RUSR,
    )?);
    io::copy(&mut file.content()?, &mut new)?;
    set_owner_and_mode(volume, &new, file.mode)?;
    // One sync of the file system is faster than two for each of thousands of files.
    let caller_syncs = file.source.is_some();
    let sync = |written: &File| if caller_syncs { Ok(()) } else { written.sync_all() };
    sync(&new)?;
    renameat(&dir, PARTIAL, &dir, name)?;
    sync(&dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn copy(volume: &Path, path: &str, text: &str) -> io::Result<()> {
        copy_files(
            volume,
            &[FileContent { path: path.into(), base64: STANDARD.encode(text), mode: 0o640, source: None }],
        )
    }

    #[test]
    fn a_file_is_copied_again_only_if_it_changed() {
        let top = tempfile::tempdir().unwrap();
        let volume = top.path().join("v");
        let file = top.path().join("v/conf/a");
        fs::create_dir(&volume).unwrap();
        let after = |text| copy(&volume, "conf/a", text).and_then(|()| fs::read_to_string(&file)).unwrap();
        assert_eq!(after("one"), "one");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        fs::write(&file, "edited").unwrap();
        assert_eq!([after("one"), after("two")], ["edited", "two"]);
        fs::remove_dir_all(volume.join("conf")).unwrap();
        copy(&volume, "conf/a", "two").unwrap();
        assert!(!file.exists(), "a program has emptied the volume");
        assert_eq!(after("three"), "three");
    }

    #[test]
    fn a_new_mode_keeps_the_changes_of_the_program() {
        let top = tempfile::tempdir().unwrap();
        let volume = top.path().join("v");
        let file = top.path().join("v/a");
        fs::create_dir(&volume).unwrap();
        copy(&volume, "a", "one").unwrap();
        fs::write(&file, "edited").unwrap();
        copy_files(
            &volume,
            &[FileContent { path: "a".into(), base64: STANDARD.encode("one"), mode: 0o600, source: None }],
        )
        .unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "edited");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn no_path_leaves_the_volume() {
        let top = tempfile::tempdir().unwrap();
        let volume = top.path().join("v");
        let outside = top.path().join("outside");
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
