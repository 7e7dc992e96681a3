use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    time::{Duration, UNIX_EPOCH},
};

use flate2::{Compression, write::GzEncoder};
use tar::{EntryType, Header};
use tempfile::tempdir;

use super::*;

fn pack(top: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let (_, skipped) = Packer::pack(top, &[], &mut |_| Some(true), &mut bytes).unwrap();
    skipped.map_or(Ok(bytes), |error| Err(error.to_string()))
}

fn unpack(top: &Path, archives: &[&[u8]]) -> Result<(), String> {
    let mut unpacker = Unpacker::new(top).unwrap();
    archives.iter().try_for_each(|bytes| unpacker.unpack(&mut &**bytes)).map_err(|error| error.to_string())
}

/// An archive of one entry, without the checks of `tar`. The text is its content or its target.
fn forged(kind: EntryType, path: &str, text: &str) -> Vec<u8> {
    let mut header = Header::new_gnu();
    let is_link = kind.is_symlink() || kind.is_hard_link();
    let (target, content) = if is_link { (text, "") } else { ("", text) };
    header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
    header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_size(content.len() as u64);
    header.set_cksum();
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    tar.append(&header, content.as_bytes()).unwrap();
    tar.into_inner().unwrap().finish().unwrap()
}

#[test]
fn files_keep_their_content_mode_and_time() {
    let from = tempdir().unwrap();
    let to = tempdir().unwrap();
    let name = "ä \n".repeat(50);
    let from = from.path();
    let to = to.path();
    fs::create_dir_all(from.join("bin/empty")).unwrap();
    fs::write(from.join(&name), "program").unwrap();
    let file = File::open(from.join(&name)).unwrap();
    file.set_permissions(Permissions::from_mode(0o4777)).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::from_secs(1_000)).unwrap();
    symlink(format!("../{name}"), from.join("bin/link")).unwrap();
    unpack(to, &[&pack(from).unwrap()]).unwrap();
    assert_eq!(fs::read(to.join("bin/link")).unwrap(), b"program");
    let metadata = to.join(&name).metadata().unwrap();
    assert_eq!((metadata.mode() & 0o7777, metadata.mtime()), (0o755, 1_000));
    assert!(to.join("bin/empty").is_dir() && to.join("bin/link").is_symlink());
}

#[test]
fn a_link_that_may_leave_is_neither_packed_nor_unpacked() {
    for target in ["/absolute", "../..", "../../x", "other/.."] {
        let top = tempdir().unwrap();
        let refused = unpack(top.path(), &[&forged(EntryType::Symlink, "a/link", target)]).unwrap_err();
        assert!(refused.starts_with(&format!("a/link: the link to {target} leaves")), "{refused}");
        symlink(target, top.path().join("a/link")).unwrap();
        assert_eq!(pack(top.path()), Err(refused));
    }
}

#[test]
fn a_fifo_is_refused_without_a_wait_and_other_files_are_kept() {
    let top = tempdir().unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, top.path().join("pipe"), Mode::RWXU).unwrap();
    assert!(pack(top.path()).unwrap_err().starts_with("pipe: it is not a file"));

    let to = tempdir().unwrap();
    let mut bytes = Vec::new();
    fs::write(top.path().join("report"), "kept").unwrap();
    Packer::pack(top.path(), &[], &mut |_| Some(true), &mut bytes).unwrap();
    unpack(to.path(), &[&bytes]).unwrap();
    assert_eq!(fs::read(to.path().join("report")).unwrap(), b"kept");
}

#[test]
fn a_file_that_vanishes_costs_no_other() {
    let top = tempdir().unwrap();
    for name in ["gone", "report"] {
        fs::write(top.path().join(name), "").unwrap();
    }
    let mut remove = |_: &Path| {
        let _ = fs::remove_file(top.path().join("gone"));
        Some(true)
    };
    let (entries, skipped) = Packer::pack(top.path(), &[], &mut remove, &mut io::sink()).unwrap();
    assert_eq!(entries, 1);
    assert!(skipped.unwrap().to_string().starts_with("gone: No such file"));
}

#[test]
fn no_archive_changes_a_file_outside() {
    let around = tempdir().unwrap();
    let top = around.path().join("top");
    let outside = around.path().join("x");
    fs::create_dir(&top).unwrap();
    fs::write(&outside, "old").unwrap();
    symlink("..", top.join("up")).unwrap();
    symlink("../x", top.join("link")).unwrap();
    for path in ["../x", "a/../../x", "up/x", "", outside.to_str().unwrap()] {
        assert!(unpack(&top, &[&forged(EntryType::Regular, path, "new")]).is_err(), "{path}");
    }
    assert!(unpack(&top, &[&forged(EntryType::Link, "hard", "../x")]).is_err());
    unpack(&top, &[&forged(EntryType::Regular, "link", "new")]).unwrap();
    assert_eq!(fs::read(outside).unwrap(), b"old");
}

#[test]
fn archives_may_share_a_path_only_if_they_agree() {
    let top = tempdir().unwrap();
    let [one, two] = ["1", "2"].map(|text| forged(EntryType::Regular, "report", text));
    unpack(top.path(), &[&one, &one]).unwrap();
    assert!(unpack(top.path(), &[&two, &one]).unwrap_err().starts_with("report: two items"));
    assert_eq!(fs::read_dir(top.path()).unwrap().count(), 1);
}

#[test]
fn a_cut_archive_and_a_huge_header_are_errors() {
    let top = tempdir().unwrap();
    let whole = forged(EntryType::Regular, "a", "text");
    for length in 0..whole.len() {
        assert!(unpack(top.path(), &[&whole[..length]]).is_err(), "{length}");
    }
    let huge = forged(EntryType::GNULongName, "name", &"a".repeat(1 << 20));
    assert!(unpack(top.path(), &[&huge]).unwrap_err().contains("too long"));
}
