//! `capstan __transfer`: moves files into and out of an instance. As a process it ends with its instance, and
//! has the rights of the instance's user.

mod container;
pub(super) mod provide;

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use capstan_container::{http_client, request::Enter};
use capstan_model::ids::hex;
use capstan_os::DraftFile;
use md5::{Digest, Md5};
use ring::digest;
use serde::{Deserialize, Serialize};
use ureq::{
    Agent,
    http::{StatusCode, header},
};

use super::downloads::validators;
use crate::work::helper;

/// The exit status if the file to send cannot be read.
pub(super) const UNREADABLE: i32 = 3;
/// The exit status if the path to send is not a file.
pub(super) const NO_FILE: i32 = 4;
/// The exit status if an archive has another checksum.
pub(super) const WRONG_CHECKSUM: i32 = 5;
/// The exit status if the user may not create a file.
pub(super) const DENIED: i32 = 6;

/// The time to connect.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// The validators from the server of an archive. With them it can respond that it has no newer one.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Validators {
    etag: Option<String>,
    last_modified: Option<String>,
}

/// The exit status and the text of a failed transfer.
type TransferFailure = (i32, String);

/// The request to `capstan __transfer`, the helper process that moves files into and out of an instance. Without a
/// `container`, the files are those of a host process.
#[derive(Serialize, Deserialize)]
pub(super) enum Transfer {
    /// Fetches an archive to the cell, and prints its length.
    Fetch(Fetch),
    /// Uploads a file, and prints its length.
    Send {
        file: String,
        url: String,
        container: Option<Enter>,
    },
    Unpack {
        archive: String,
        to: String,
        container: Enter,
    },
    /// Prints the beginning of a file.
    Read {
        file: String,
        bytes_max: u64,
        container: Enter,
    },
    /// Executes the [`provide::Provision`] in this file.
    Provide(PathBuf),
}

/// The download of an archive from a URL to a file on this machine.
#[derive(Serialize, Deserialize)]
pub(super) struct Fetch {
    pub(super) url: String,
    pub(super) headers: Vec<(String, String)>,
    /// Empty accepts any.
    pub(super) checksum: String,
    pub(super) archive: PathBuf,
    /// The name of the archive until it is complete.
    pub(super) part: PathBuf,
}

pub fn main() -> ExitCode {
    helper::serve(|transfer| match run(transfer) {
        Ok(()) => ExitCode::SUCCESS,
        Err((status, text)) => helper::fail(u8::try_from(status).unwrap_or(1), text).into(),
    })
}

/// Carries out a transfer. A download or an upload prints its length in bytes.
fn run(transfer: Transfer) -> Result<(), TransferFailure> {
    let print = |bytes: u64| println!("{bytes}");
    match transfer {
        Transfer::Fetch(request) => fetch(&request).map(print),
        Transfer::Send { file, url, container: None } => send(open(&file)?, &url).map(print),
        Transfer::Send { file, url, container: Some(enter) } => {
            send(container::copy_out(file, enter)?, &url).map(print)
        }
        Transfer::Unpack { archive, to, container } => {
            container::unpack(&archive, &to, &container).map_err(failed)
        }
        Transfer::Read { file, bytes_max, container } => container::print(&file, bytes_max, &container),
        Transfer::Provide(file) => provide::run(&file).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => (DENIED, error.to_string()),
            _ => failed(error),
        }),
    }
}

fn failed(error: impl ToString) -> TransferFailure {
    (1, error.to_string())
}

fn agent() -> Agent {
    let config = http_client::config()
        .timeout_connect(Some(CONNECT_MAX))
        .timeout_recv_response(Some(Duration::from_secs(60)));
    Agent::new_with_config(config.build())
}

/// Fetches an archive, unless the existing one is up to date. Returns its length in bytes.
fn fetch(
    Fetch { url, headers, checksum: expected_checksum, archive, part }: &Fetch,
) -> Result<u64, TransferFailure> {
    let cached = stored_validators(archive);
    let mut request = agent().get(url);
    for (name, value) in headers {
        request = request.header(name, value);
    }
    if let Some(etag) = &cached.etag {
        request = request.header(header::IF_NONE_MATCH, etag);
    }
    if let Some(modified) = &cached.last_modified {
        request = request.header(header::IF_MODIFIED_SINCE, modified);
    }

    let response = request.call().map_err(failed)?;
    match response.status() {
        StatusCode::NOT_MODIFIED => {
            // The cache removes the oldest archives first, and this one is in use.
            let touch = || {
                let file = File::options().append(true).open(archive)?;
                file.set_modified(std::time::SystemTime::now())?;
                io::Result::Ok(file.metadata()?.len())
            };
            return touch().map_err(failed);
        }
        StatusCode::OK => {}
        status => return Err((1, format!("Download failed: Status code {}", status.as_u16()))),
    }

    let header_text =
        |name| response.headers().get(name).and_then(|value| Some(value.to_str().ok()?.to_owned()));
    let new_validators =
        Validators { etag: header_text(header::ETAG), last_modified: header_text(header::LAST_MODIFIED) };
    // The user that unpacks the archive must be able to read it.
    let mut draft =
        DraftFile::create(part.clone(), 0o644, &[]).and_then(DraftFile::ignore_umask).map_err(failed)?;
    let (bytes, checksum) =
        copy_hashing(response.into_body().into_reader(), &mut draft.file, expected_checksum)
            .map_err(failed)?;
    if !expected_checksum.is_empty() && checksum != *expected_checksum {
        return Err((
            WRONG_CHECKSUM,
            format!("the archive has the checksum {checksum}, not {expected_checksum}"),
        ));
    }

    let commit = || {
        // Before the archive changes, so that its validators never belong to another one.
        remove_if_there(&validators(archive))?;
        draft.sync()?.rename(archive)?;
        fs::write(validators(archive), serde_json::to_vec(&new_validators).expect("texts are serialisable"))?;
        io::Result::Ok(bytes)
    };
    commit().map_err(failed)
}

/// Copies a stream to a file. Returns its length, and its checksum with the algorithm of the `expected` one.
fn copy_hashing(from: impl Read, to: &mut File, expected: &str) -> io::Result<(u64, String)> {
    let (name, algorithm) = match expected.split(':').next() {
        Some("md5") => {
            let mut hash = Md5::new();
            let bytes = copy(from, to, |chunk| hash.update(chunk))?;
            return Ok((bytes, format!("md5:{}", hex(hash.finalize()))));
        }
        Some("sha1") => ("sha1", &digest::SHA1_FOR_LEGACY_USE_ONLY),
        _ => ("sha256", &digest::SHA256),
    };
    let mut hash = digest::Context::new(algorithm);
    let bytes = copy(from, to, |chunk| hash.update(chunk))?;
    Ok((bytes, format!("{name}:{}", hex(hash.finish()))))
}

fn copy(mut from: impl Read, to: &mut File, mut inspect: impl FnMut(&[u8])) -> io::Result<u64> {
    let mut buffer = vec![0; 64 * 1024];
    let mut bytes = 0;
    while let count @ 1.. = from.read(&mut buffer)? {
        inspect(&buffer[..count]);
        to.write_all(&buffer[..count])?;
        bytes += count as u64;
    }
    Ok(bytes)
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns the stored `ETag` and `Last-Modified` values of a downloaded archive. They are empty if the archive does
/// not exist, or if they cannot be read.
fn stored_validators(archive: &Path) -> Validators {
    if !archive.exists() {
        return Validators::default();
    }
    let Ok(json) = fs::read(validators(archive)) else { return Validators::default() };
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Opens a regular file.
fn open(path: &str) -> Result<File, TransferFailure> {
    let file = File::open(path).map_err(|error| (UNREADABLE, error.to_string()))?;
    let metadata = file.metadata().map_err(|error| (UNREADABLE, error.to_string()))?;
    if metadata.is_file() { Ok(file) } else { Err((NO_FILE, "not a plain file".to_owned())) }
}

/// Uploads a file with a POST, and returns its length in bytes.
fn send(file: File, url: &str) -> Result<u64, TransferFailure> {
    let bytes = file.metadata().map_err(failed)?.len();
    let request = agent()
        .post(url)
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(header::CONTENT_LENGTH, bytes.to_string());
    let response = request.send(file).map_err(failed)?;
    match response.status() {
        status if status.is_success() => Ok(bytes),
        status => Err((1, format!("Upload failed: Status code {}", status.as_u16()))),
    }
}
