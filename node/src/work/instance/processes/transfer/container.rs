//! Reads and writes the files of a container. The process joins the container's namespaces as its user, so the
//! image needs no tools, and no path can lead outside.

use std::{
    fs::{self, File},
    io::{self, Read, Seek},
    process::{self, Command, Stdio},
};

use capstan_container::{PROGRAM, request::Enter};
use capstan_guardian::memory_file;
use flate2::read::MultiGzDecoder;
use nix::sys::stat::{Mode, umask};

use super::{Transfer, TransferFailure, failed, open};
use crate::work::helper::{self, Subcommand};

/// Prints the zip archive `$0` as a tar archive, with the tools of the cell.
const ZIP_TO_TAR: &str = r#"dir=$(mktemp -d -p .) && unzip -q -o "$0" -d "$dir" >&2 && tar -c -C "$dir" .
status=$?; rm -rf "$dir"; exit $status"#;

/// Unpacks a tgz or zip archive of the cell into the directory `to` of the container.
pub(super) fn unpack(archive: &str, to: &str, container: &Enter) -> io::Result<()> {
    umask(Mode::from_bits_truncate(0o022));
    let mut file = File::open(archive)?;
    let mut magic = [0; 2];
    file.read_exact(&mut magic)?;
    let is_zip = magic == *b"PK";
    if !is_zip {
        file.rewind()?;
        return unpack_tar(MultiGzDecoder::new(file), to, container);
    }

    let mut unzip =
        Command::new("/bin/sh").args(["-c", ZIP_TO_TAR, archive]).stdout(Stdio::piped()).spawn()?;
    unpack_tar(unzip.stdout.take().expect("it is piped"), to, container)?;
    if unzip.wait()?.success() { Ok(()) } else { Err(io::Error::other("cannot read the zip archive")) }
}

fn unpack_tar(mut stream: impl Read, to: &str, container: &Enter) -> io::Result<()> {
    container.join()?;
    fs::create_dir_all(to).map_err(|error| io::Error::other(format!("{to}: {error}")))?;
    tar::Archive::new(&mut stream).unpack(to)?;
    // The checksum of gzip follows the last entry.
    io::copy(&mut stream, &mut io::sink()).map(drop)
}

/// Prints the beginning of a file.
pub(super) fn print(file: &str, bytes_max: u64, container: &Enter) -> Result<(), TransferFailure> {
    container.join().map_err(failed)?;
    let mut stdout = io::stdout().lock();
    io::copy(&mut open(file)?.take(bytes_max), &mut stdout).map_err(failed)?;
    io::Write::flush(&mut stdout).map_err(failed)
}

/// Copies a file of the container to a temporary file of the cell, and returns that. A child process enters the
/// container, because this one needs the resolver and the certificates of the cell for the upload.
pub(super) fn copy_out(file: String, container: Enter) -> Result<File, TransferFailure> {
    // The temporary file is unlinked at once, so it disappears when it is closed.
    let name = format!("upload-{}", process::id());
    let mut copy = File::create_new(&name).map_err(failed)?;
    fs::remove_file(name).map_err(failed)?;

    let request = helper::encode(&Transfer::Read { file, bytes_max: u64::MAX, container });
    let mut reader = Command::new(PROGRAM);
    reader.args(Subcommand::Transfer.args()).stdin(memory_file::with(&request).map_err(failed)?);
    reader.stdout(copy.try_clone().map_err(failed)?);
    let output = reader.output().map_err(failed)?;
    if !output.status.success() {
        return Err((
            output.status.code().unwrap_or(1),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        ));
    }
    copy.rewind().map_err(failed)?;
    Ok(copy)
}
