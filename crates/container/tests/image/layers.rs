//! What archives become, and which ones are refused.

use std::{
    fs,
    io::Write,
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt},
    path::Path,
    process::Command,
};

use capstan_fixtures::{FIRST_ID, require_programs};
use flate2::{Compression, write::GzEncoder};
use nix::mount::{MsFlags, mount, umount};
use tar::EntryType::{Char, Directory, Fifo, Link, Regular, Symlink};

use super::{Cell, Tar};

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("it is in memory")
}

fn attribute(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 64];
    rustix::fs::getxattr(path, name, &mut value).ok().map(|len| value[..len].to_vec())
}

/// The paths of the files below `dir`, each with its content.
fn tree(dir: &Path, prefix: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(dir).expect("it is a directory").flatten() {
        let name = format!("{prefix}{}", entry.file_name().display());
        match fs::read_to_string(entry.path()) {
            Ok(content) => lines.push(format!("{name}={content}")),
            Err(_) => lines.extend(tree(&entry.path(), &format!("{name}/"))),
        }
    }
    lines.sort();
    lines
}

#[test]
fn whiteouts_hide_the_files_of_lower_layers() {
    let Some(cell) = Cell::new() else { return };
    let names = ["kept", "gone", "gone-dir/a", "opaque/a", "before/a", "after/a", "replaced", "twice"];
    let lower = names
        .iter()
        .chain(&["device", "marked/a", "now-file/a"])
        .fold(Tar::new(), |tar, name| tar.file(name, "old"));
    let twice = Tar::new().file("twice", "highest").bytes();
    let upper = [".wh.gone", ".wh.gone-dir", "opaque/b", "opaque/.wh..wh..opq", ".wh.before", "before/b"]
        .iter()
        .chain(&["after/b", ".wh.after", "replaced", ".wh.replaced", "twice"])
        .chain(&["gone-dir/.wh.a", "now-file", "now-file/.wh.a"])
        .fold(Tar::new(), |tar, name| tar.file(name, "new"))
        .entry(Char, "device", b"", |header| {
            header.set_device_major(0).and(header.set_device_minor(0)).unwrap();
        })
        .attribute("user.overlay.opaque", b"y")
        .entry(Directory, "marked", b"", |_| ());
    let layers = [gzip(&lower.bytes()), twice.clone(), zstd::encode_all(&*upper.bytes(), 1).unwrap(), twice];
    let image = cell.acquire(&cell.push("app", &layers));

    let dirs: Vec<_> = image.layers.iter().rev().map(|dir| dir.display().to_string()).collect();
    let root = cell.dir.path().join("root");
    let options = format!("userxattr,lowerdir={}", dirs.join(":"));
    fs::create_dir(&root).unwrap();
    mount(Some("overlay"), &root, Some("overlay"), MsFlags::MS_RDONLY, Some(&*options)).unwrap();
    let files = tree(&root, "");
    umount(&root).unwrap();
    assert_eq!(
        files,
        [
            "after/b=new",
            "before/b=new",
            "kept=old",
            "now-file=new",
            "opaque/b=new",
            "replaced=new",
            "twice=highest"
        ]
    );
}

#[test]
fn files_keep_their_owners_modes_times_and_capabilities() {
    let Some(cell) = Cell::new() else { return };
    // Revision 2 of `security.capability`, with CAP_DAC_OVERRIDE and CAP_FOWNER. Their byte is a newline.
    let capability = [0x0200_0001_u32, 0x0a, 0, 0, 0].map(u32::to_le_bytes).concat();
    // user::rwx, group::r-x, other::---
    let acl = [2, 0x7_0001, u32::MAX, 0x5_0004, u32::MAX, 0x20, u32::MAX].map(u32::to_le_bytes).concat();
    let layer = Tar::new()
        .records(&[("SCHILY.xattr.user.overlay.redirect", b"/elsewhere"), ("mtime", b"1000.25")])
        .entry(Directory, "./usr/", b"", |_| ())
        .records(&[("SCHILY.xattr.security.capability", &capability), ("uid", b"65535")])
        .entry(Regular, "/usr/server", b"code", |header| header.set_gid(7))
        .entry(Link, "usr/same", b"", |header| {
            header.set_link_name("/usr/server").unwrap();
            header.set_uid(65_535);
            header.set_gid(7);
            header.set_mode(0o4750);
            header.set_mtime(2000);
        })
        .attribute("system.posix_acl_default", &acl)
        .entry(Directory, "shared", b"", |header| header.set_uid(u32::MAX.into()))
        .link(Symlink, "bin", "usr")
        .link(Symlink, "absolute", "/etc/passwd")
        .attribute("user.note", b"kept")
        .file("bin/deep/file", "")
        .entry(Fifo, "fifo", b"", |_| ())
        .entry(Char, "device", b"", |header| header.set_device_major(1).unwrap());
    let image = cell.acquire(&cell.push("app", &[layer.bytes()]));

    let root = &image.layers[0];
    let stat = |path: &str| root.join(path).symlink_metadata().unwrap();
    let access =
        |path: &str| (stat(path).uid() - FIRST_ID, stat(path).gid() - FIRST_ID, stat(path).mode() & 0o7777);
    assert_eq!(
        [access("."), access("usr/deep"), access("usr/server")],
        [(0, 0, 0o755), (0, 0, 0o755), (65_535, 7, 0o4750)]
    );
    assert_eq!((stat("usr/server").mtime(), stat("usr/same").ino()), (2000, stat("usr/server").ino()));
    assert_eq!((stat("usr").mtime(), stat("usr").mtime_nsec()), (1000, 250_000_000));
    assert_eq!(attribute(&root.join("shared"), "system.posix_acl_default"), Some(acl));
    assert_eq!(fs::read_link(root.join("absolute")).unwrap(), Path::new("/etc/passwd"));
    assert!(stat("fifo").file_type().is_fifo() && !root.join("device").exists());
    // Revision 3 adds the root of the containers, for whom alone the capability counts.
    let stored = attribute(&root.join("usr/server"), "security.capability").unwrap();
    assert_eq!(stored[4..], [&capability[4..], &FIRST_ID.to_le_bytes()].concat());
    assert_eq!(attribute(&root.join("usr/deep/file"), "user.note").unwrap(), b"kept");
    assert_eq!(attribute(&root.join("usr"), "user.overlay.redirect"), None);
    assert_eq!(cell.store.dir.metadata().unwrap().mode() & 0o777, 0o700);
}

#[test]
fn a_layer_cannot_reach_outside_its_directory() {
    let Some(cell) = Cell::new() else { return };
    let outside = cell.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "secret").unwrap();
    for path in [&outside, &outside.join("secret")] {
        std::os::unix::fs::chown(path, Some(super::NOBODY), Some(super::NOBODY)).unwrap();
    }
    // A layer is unpacked in `images/scratch/NAME/unpacked/HEX/fs`.
    let absolute = outside.to_str().unwrap();
    let relative = "../../../../../../outside";
    let link = |target: &str| Tar::new().link(Symlink, "link", target);
    let escaping = [
        Tar::new().file(&format!("{relative}/new"), ""),
        link(absolute).file("link/new", ""),
        link(relative).file("link/deep/new", ""),
        link(relative).file("link/.wh.new", ""),
        link(&format!("{absolute}/secret")).link(Link, "same", "link"),
    ];
    cell.pull(&cell.push("app", &escaping.map(Tar::bytes)));
    assert_eq!(outside.join("secret").metadata().unwrap().mode() & 0o111, 0);
    let refused = [
        (link(absolute).link(Link, "stolen", "link/secret"), "No such file"),
        (Tar::new().link(Link, "stolen", &format!("{relative}/secret")), "No such file"),
        (Tar::new().link(Link, "stolen", &format!("{absolute}/secret")), "No such file"),
        (Tar::new().file(".wh...", ""), "the path leaves the layer"),
    ];
    for (layer, reason) in refused {
        cell.assert_refused(
            &cell.push("app", &[Tar::new().file("sound", "").bytes(), layer.bytes()]),
            reason,
        );
    }

    // An entry replaces a link of its name, and does not follow it.
    let file = link(&format!("{absolute}/secret")).file("link", "changed");
    let dir = link(absolute).entry(Directory, "link", b"", |_| ()).file("link/new", "");
    cell.pull(&cell.push("app", &[file.bytes(), dir.bytes()]));
    assert_eq!(tree(&outside, ""), ["secret=secret"]);
    assert_eq!(
        [&outside, &outside.join("secret")].map(|path| path.metadata().unwrap().uid()),
        [super::NOBODY; 2]
    );
}

#[test]
fn damaged_and_oversized_archives_are_refused() {
    let Some(mut cell) = Cell::new() else { return };
    cell.store.bytes_max = 4 << 20;
    let sound = Tar::new().file("file", [1; 5000]).bytes();
    let mut wrong_checksum = gzip(&sound);
    *wrong_checksum.iter_mut().nth_back(7).unwrap() ^= 1;
    let zeros = |name: &str, mib: usize| gzip(&Tar::new().file(name, vec![0; mib << 20]).bytes());
    let empty_files = (0..1100).fold(Tar::new(), |tar, index| tar.file(&index.to_string(), ""));
    let sparse = |size: &[u8], map: &[u8]| {
        Tar::new().records(&[("GNU.sparse.size", size), ("GNU.sparse.map", map)]).file("a", "a").bytes()
    };
    let too_large = "the image is larger than cell.images_max, 4 MiB";
    let cases = [
        (vec![vec![b'x'; 2000]], "the archive is damaged"),
        (vec![wrong_checksum], "the archive is damaged"),
        (vec![sound[..3000].to_vec()], "the archive ends inside this file"),
        (vec![Tar::new().attribute("user.a", &[b'a'; 1 << 20]).file("a", "").bytes()], "more than 1 MiB"),
        (
            vec![Tar::new().entry(Regular, "a", b"", |header| header.set_uid(65_536)).bytes()],
            "its owner is 65536",
        ),
        (vec![zeros("a", 3), zeros("b", 3)], too_large),
        (vec![empty_files.bytes()], too_large),
        (vec![gzip(&vec![0; 6 << 20])], too_large),
        (vec![sparse(b"9999999", b"0,1")], too_large),
        (vec![sparse(b"5", b"5,1")], "the map of this sparse file is invalid"),
        (vec![sound; 128], "the image has 128 layers"),
    ];
    for (layers, reason) in cases {
        cell.assert_refused(&cell.push("app", &layers), reason);
    }
}

/// The expected files are those of rootless podman 4.3.
#[test]
fn unusual_archives_are_unpacked() {
    let Some(cell) = Cell::new() else { return };
    let plain = Tar::new().file("a", "1").bytes();
    let dir = |size| Tar::new().entry(Directory, "d", b"", |header| header.set_size(size));
    let cases = [
        (plain[..513].to_vec(), "a=1"),
        (plain[..600].to_vec(), "a=1"),
        ([plain, vec![0; 3 << 20]].concat(), "a=1"),
        (dir(4096).file("d/a", "1").bytes(), "d/a=1"),
        (dir(0).link(Symlink, "l", "/d").file("l/a", "1").file("l", "").bytes(), "d/a=1 l="),
        (dir(0).link(Symlink, "l", "../../d").file("l/a", "1").file("l", "").bytes(), "d/a=1 l="),
        (Tar::new().file("d/../a", "1").file("../b", "2").bytes(), "a=1 b=2"),
        (Tar::new().records(&[("path", b"a\n\nb")]).file("short", "1").bytes(), "a\n\nb=1"),
    ];
    let (layers, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    let image = cell.acquire(&cell.push("app", &layers));
    assert_eq!(Vec::from_iter(image.layers.iter().map(|layer| tree(layer, "").join(" "))), expected);
}

#[test]
fn a_sparse_file_with_a_long_name_survives_each_format_of_gnu_tar() {
    let Some(cell) = Cell::new().filter(|_| require_programs(&["tar", "bzip2", "xz"])) else { return };
    let name = "n".repeat(120);
    let file = fs::File::create(cell.dir.path().join(&name)).unwrap();
    file.set_len(1 << 20).unwrap();
    for index in 1..60 {
        file.write_all_at(b"data", index << 14).unwrap();
    }
    let formats = ["-Hgnu --bzip2", "-Hpax --xz", "-Hpax --sparse-version=0.0", "-Hpax --sparse-version=0.1"];
    let layers = formats.map(|format| {
        Command::new("tar")
            .args(format.split(' '))
            .args(["-cSf-", &name])
            .current_dir(&cell.dir)
            .output()
            .unwrap()
            .stdout
    });
    let content = fs::read(cell.dir.path().join(&name)).unwrap();
    for (layer, format) in cell.acquire(&cell.push("app", &layers)).layers.iter().zip(formats) {
        assert!(fs::read(layer.join(&name)).is_ok_and(|unpacked| unpacked == content), "{format}");
    }
}

#[test]
#[cfg(target_arch = "x86_64")]
fn amd64_accepts_an_image_for_386() {
    let Some(cell) = Cell::new() else { return };
    let platform = serde_json::json!({"os": "linux", "architecture": "386"});
    cell.pull(&cell.registry.push("app:1", &platform, &[Tar::new().bytes()]));
}
