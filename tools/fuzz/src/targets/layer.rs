//! Unpacks an archive as a layer of an image, and as the artifacts of a step.
//!
//! The unpacker runs in a thread whose root is a temporary directory. So every path that leaves the layer ends
//! where this target looks, and a bug cannot damage the machine.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, chroot},
    path::Path,
    thread,
};

use capstan_container::{
    image::unpack,
    transfer::{self, Owners},
};
use capstan_os::archive::Unpacker;
use flate2::{Compression, read::GzEncoder};
use nix::sched::{CloneFlags, unshare};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "layer", run, seeds };

const BLOCK_BYTES: usize = 512;
const LAYER_BYTES_MAX: u64 = 1 << 20;
/// Marks a header, at [`MAGIC_AT`].
const MAGIC: &[u8] = b"ustar";
const MAGIC_AT: usize = 257;

/// Unpacks a layer into a temporary directory. An input with a NUL byte is the tar archive itself. Any other input is a
/// list of entries for [`archive`], in which mutations hit paths more often.
fn run(input: &[u8]) -> Verdict {
    let blob = with_checksums(if input.contains(&0) { input.to_vec() } else { archive(input) });
    let top = tempfile::tempdir().expect("there is a directory for temporary files");
    let verdict = thread::scope(|scope| scope.spawn(|| unpack_below(top.path(), &blob)).join());
    verdict.expect("the unpacker keeps its promises").expect("this target needs root")
}

/// Unpacks `blob` as a layer, as artifacts and into a volume, and checks that nothing changes outside the target.
/// It makes `top` the root of this thread for ever.
fn unpack_below(top: &Path, blob: &[u8]) -> io::Result<Verdict> {
    unshare(CloneFlags::CLONE_FS)?;
    chroot(top)?;
    std::env::set_current_dir("/")?;
    fs::create_dir("/layer")?;
    fs::create_dir("/artifacts")?;
    fs::create_dir("/volume")?;
    fs::create_dir("/outside")?;
    fs::write("/outside/file", "unchanged")?;
    let outside = || ["/", "/outside", "/outside/file"].map(|path| describe(path).ok());
    let before = outside();
    assert!(before.iter().all(Option::is_some), "{before:?}");

    let mut bytes_left = LAYER_BYTES_MAX;
    let mut charge = |bytes| {
        bytes_left = bytes_left.checked_sub(bytes).ok_or(io::ErrorKind::StorageFull)?;
        Ok(())
    };
    // A refused layer must change nothing outside either.
    let _ = unpack(blob, Path::new("/layer"), &mut charge);
    assert_eq!(outside(), before, "the layer has changed something outside its directory");

    let _ = Unpacker::new(Path::new("/artifacts"))?.unpack(&mut GzEncoder::new(blob, Compression::none()));
    assert_eq!(outside(), before, "the artifacts have changed something outside their directory");

    let owners = Owners { work: [0; 2], containers: Some([1; 2]), is_root: true };
    let is_for_host = false;
    let _ = transfer::unpack(&mut &*blob, &fs::File::open("/volume")?, owners, is_for_host);
    assert_eq!(outside(), before, "the import has changed something outside its volume");
    Ok(Verdict::of(fs::read_dir("/layer")?.next().is_some()))
}

/// Returns the metadata and the content of a file or a directory as a string. It covers everything that unpacking an
/// entry could change.
fn describe(path: &str) -> io::Result<String> {
    let file = fs::symlink_metadata(path)?;
    let content = if file.is_dir() {
        format!("{:?}", fs::read_dir(path)?.collect::<Vec<_>>())
    } else {
        fs::read_to_string(path)?
    };
    let attribute_bytes = rustix::fs::llistxattr(path, &mut [0_u8; 1024])?;
    let inode = (file.ino(), file.mode(), file.uid(), file.gid(), file.nlink(), file.modified()?);
    Ok(format!("{path}: {inode:?}, {attribute_bytes} bytes of attributes, {content}"))
}

/// A tar archive without checksums. Each line is `TYPE PATH REST`, with the type flag of ustar. The rest is the
/// target of a link, or else a line of content.
fn archive(lines: &[u8]) -> Vec<u8> {
    let mut archive = Vec::new();
    for line in lines.split(|byte| *byte == b'\n') {
        let mut words = line.splitn(3, |byte| *byte == b' ');
        let [kind, path, rest] = [(); 3].map(|()| words.next().unwrap_or_default());
        let is_link = matches!(kind, b"1" | b"2");
        let has_content = !is_link && !rest.is_empty();
        let (target, content) =
            if has_content { (&[][..], [rest, b"\n"].concat()) } else { (rest, Vec::new()) };
        let size = format!("{:011o}", content.len());
        // The offsets and values of name, mode, size, type flag, link target, magic and version.
        let fields: [(usize, &[u8]); 7] = [
            (0, path),
            (100, b"0000755"),
            (124, size.as_bytes()),
            (156, kind),
            (157, target),
            (MAGIC_AT, MAGIC),
            (263, b"00"),
        ];
        let start = archive.len();
        for (at, value) in fields {
            // Pads or truncates the previous field.
            archive.resize(start + at, 0);
            archive.extend(value);
        }
        archive.resize(start + BLOCK_BYTES, 0);
        archive.extend(content);
        archive.resize(archive.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    archive
}

/// Corrects the checksum of each header. Otherwise the unpacker would reject every mutated header.
fn with_checksums(mut archive: Vec<u8>) -> Vec<u8> {
    for header in archive.chunks_exact_mut(BLOCK_BYTES).filter(|block| block[MAGIC_AT..].starts_with(MAGIC)) {
        // The checksum is the sum of all bytes, with spaces in its own field.
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..156].copy_from_slice(format!("{sum:07o}\0").as_bytes());
    }
    archive
}

fn seeds() -> Vec<Seed> {
    let all_types =
        "5 a\nx p 25 SCHILY.xattr.user.a=b\n0 a/b c\n1 d a/b\n2 e a\n6 e/f\n0 .wh.g\n0 a/.wh..wh..opq";
    vec![
        Seed::new("all-types", all_types),
        Seed::new("archive", archive(all_types.as_bytes())),
        Seed::new("parent", "5 a\n0 a/../../new b"),
        Seed::new("relative-link", "2 a ../outside\n0 a/new b"),
        Seed::new("absolute-link", "2 a /outside\n0 a/.wh..wh..opq"),
        Seed::new("hard-link", "2 a /outside\n1 b a/file"),
        Seed::new("replaced-links", "2 a /outside/file\n0 a b\n2 c /outside\n5 c\n0 c/new d"),
    ]
}
