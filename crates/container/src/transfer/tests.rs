use std::process::Command;

use nix::unistd::{getegid, geteuid};
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::*;

const TREE: &str = r#"mkdir -p v/closed v/.wh.dir && cd v && echo content >closed/a && ln closed/a hard && mkfifo fifo
    long=$(printf %0200d 0) && ln -s /$long link && : >$long && : >"$(printf 'a\n\377')"
    truncate -s 5M holes && echo x >>holes && truncate -s 9M holes && chmod 555 closed && chmod 750 ."#;
const LIST: &str = r"find . -printf '%p %y %m %n %l %T@\n' -type f -exec cksum {} + | sort";

fn shell(directory: &Path, script: &str) -> Vec<u8> {
    let output =
        Command::new("sh").args(["-ec", script]).env("LC_ALL", "C").current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn owners() -> Owners {
    Owners { work: [geteuid().as_raw(), getegid().as_raw()], containers: None, is_root: false }
}

/// A directory with the volume `v`, and its export `v.tar`.
fn exported() -> tempfile::TempDir {
    let top = tempfile::tempdir().unwrap();
    shell(top.path(), TREE);
    setxattr(top.path().join("v/hard"), "user.note", b"a\nb", XattrFlags::empty()).unwrap();
    let mut archive = File::create(top.path().join("v.tar")).unwrap();
    pack::pack(&File::open(top.path().join("v")).unwrap(), b"{}", owners(), &mut archive).unwrap();
    top
}

fn import(top: &Path, script: &str) -> io::Result<(PathBuf, Vec<u8>)> {
    let new = tempfile::tempdir_in(top).unwrap().keep();
    let record = unpack(&mut &*shell(top, script), &File::open(&new).unwrap(), owners(), false)?;
    Ok((new, record))
}

#[test]
fn a_tree_survives_and_gnu_tar_agrees_in_both_directions() {
    let top = exported();
    let top = top.path();
    let (own, record) = import(top, "cat v.tar").unwrap();
    assert_eq!(record, b"{}");
    assert_eq!(shell(top, "mkdir gnu && tar -xpf v.tar --xattrs --no-same-owner -C gnu 2>&1"), b"");
    let (from_gnu, _) = import(top, "tar -czS --xattrs -C v .").unwrap();
    for copy in [own, top.join("gnu"), from_gnu] {
        let list = |directory: &Path| shell(directory, LIST).escape_ascii().to_string();
        assert_eq!(list(&copy), list(&top.join("v")));
        assert!(copy.join("holes").metadata().unwrap().blocks() < 1024);
        let mut note = [0_u8; 3];
        getxattr(copy.join("closed/a"), "user.note", &mut note).unwrap();
        assert_eq!(&note, b"a\nb");
    }
}

#[test]
fn the_empty_archive_is_accepted() {
    let top = tempfile::tempdir().unwrap();
    let archive = capstan_os::volume_archive::empty();
    unpack(&mut archive.as_slice(), &File::open(top.path()).unwrap(), owners(), false).unwrap();
}

#[test]
fn a_bad_archive_is_refused_with_its_reason() {
    let top = exported();
    for (script, reason) in [
        (":", "its end is missing"),
        ("seq 1000", "no tar archive"),
        ("head -c -1536 v.tar", "its end is missing"),
        ("tar -c v/holes | head -c 5000", "ends inside this file"),
        ("gzip <v.tar | head -c -3", "damaged"),
        ("sed s/content/CONTENT/ v.tar", "checksum is wrong"),
        ("head -c 9000 /dev/zero", "has zeros"),
        ("head -c 1536 v.tar; head -c 9000 /dev/zero", "has zeros"),
        ("cat v.tar v.tar", "data after its end"),
        ("tar -cP --transform s,v/,../, v/hard", "leaves the volume"),
        ("ln -s .. up && tar -c --transform s,v/,up/, up v/hard", "through a symlink"),
        ("tar -c /dev/null", "not a file"),
    ] {
        let error = import(top.path(), script).unwrap_err().to_string();
        assert!(error.contains(reason), "{script}: {error}");
    }
    assert!(!top.path().join("hard").exists());
}

#[test]
fn owners_follow_the_ranges_of_each_cell() {
    let from = Owners { work: [990; 2], containers: Some([100_000; 2]), is_root: true };
    let to = Owners { work: [991; 2], containers: Some([200_000; 2]), is_root: true };
    let moved = |to: Owners| [990, 100_070, 33].map(|id| to.import(0, from.export(0, id)).ok());
    assert_eq!(moved(to), [Some(991), Some(200_070), Some(33)]);
    assert_eq!(moved(Owners { containers: None, is_root: false, ..to }), [Some(991), None, Some(991)]);
}
