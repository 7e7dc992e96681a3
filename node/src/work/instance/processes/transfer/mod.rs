//! `capstan __transfer`: moves files into and out of an instance. As a process it ends with its instance, and
//! has the rights of the instance's user.
//!
//! | arguments | does |
//! |---|---|
//! | `fetch URL ARCHIVE PART` | fetches an archive to the cell, and prints its length |
//! | `send FILE URL` | uploads a file, and prints its length |
//! | `unpack ARCHIVE TO`, `read FILE BYTES_MAX` | reach into a container |
//! | `provide` | creates the symlinks and files of a host process |

mod container;
pub(super) mod provide;

use std::{
    env,
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use capstan_container::request::{Enter, Invocation};
use ring::digest;
use serde::{Deserialize, Serialize};
use ureq::{
    Agent,
    http::{StatusCode, header},
    tls::{RootCerts, TlsConfig},
};

use super::downloads::validators;

/// The first argument of this program for a transfer.
pub const ARGUMENT: &str = "__transfer";
/// The exit status if the file to send cannot be read.
pub(super) const UNREADABLE: i32 = 3;
/// The exit status if the path to send is not a file.
pub(super) const NO_FILE: i32 = 4;
/// The exit status if an archive has another checksum.
pub(super) const WRONG_CHECKSUM: i32 = 5;

/// The variable with the [`TransferOptions`] in JSON.
const OPTIONS: &str = "CAPSTAN_TRANSFER";
/// The time to connect.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// The validators from the server of an archive. With them it can answer that it has no newer one.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Validators {
    etag: Option<String>,
    last_modified: Option<String>,
}

/// The exit status and the text of a failed transfer.
type Failed = (i32, String);

/// The input that other users must not see in the list of processes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TransferOptions {
    /// Of the archive to fetch; empty accepts any.
    pub(super) checksum: String,
    pub(super) headers: Vec<(String, String)>,
    /// The container that has the files; `None` for a host process.
    pub(super) container: Option<Enter>,
    /// The file with a [`provide::Provision`].
    pub(super) provision: PathBuf,
}

impl TransferOptions {
    pub(super) fn invocation(&self, args: &[&str]) -> Invocation {
        let args = [ARGUMENT].iter().chain(args).map(ToString::to_string).collect();
        // Only a path that is not UTF-8 fails, and the process rejects empty options.
        let options = serde_json::to_string(self).unwrap_or_default();
        Invocation::of_host(args, vec![(OPTIONS.to_owned(), options)])
    }
}

/// Runs `capstan __transfer`. Writes an error to standard error.
pub fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(2).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    // A node of an earlier version sets no options.
    let options =
        env::var(OPTIONS).map_or(Ok(TransferOptions::default()), |json| serde_json::from_str(&json));
    match options.map_err(failed).and_then(|options| run(&words, &options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err((status, text)) => {
            eprintln!("{text}");
            ExitCode::from(u8::try_from(status).expect("all of them are small"))
        }
    }
}

fn run(args: &[&str], options: &TransferOptions) -> Result<(), Failed> {
    let print = |bytes: u64| println!("{bytes}");
    match (args, &options.container) {
        (["fetch", url, archive, part], _) => fetch(url, archive.as_ref(), part.as_ref(), options).map(print),
        (["send", file, url], None) => send(open(file)?, url).map(print),
        (["send", file, url], Some(_)) => send(container::copy_out(file)?, url).map(print),
        (["unpack", archive, to], Some(enter)) => container::unpack(archive, to, enter).map_err(failed),
        (["read", file, bytes], Some(enter)) => container::print(file, bytes.parse().map_err(failed)?, enter),
        (["provide"], None) => provide::run(&options.provision).map_err(failed),
        _ => Err((64, format!("capstan {ARGUMENT} is for capstan's own use"))),
    }
}

fn failed(error: impl ToString) -> Failed {
    (1, error.to_string())
}

fn agent() -> Agent {
    let config = Agent::config_builder()
        .timeout_connect(Some(CONNECT_MAX))
        .timeout_recv_response(Some(Duration::from_secs(60)))
        .http_status_as_error(false)
        .user_agent(concat!("capstan/", env!("CARGO_PKG_VERSION")))
        .tls_config(TlsConfig::builder().root_certs(RootCerts::PlatformVerifier).build());
    Agent::new_with_config(config.build())
}

/// Fetches an archive, unless the existing one is up to date. Returns its length in bytes.
fn fetch(url: &str, archive: &Path, part: &Path, options: &TransferOptions) -> Result<u64, Failed> {
    let known = known_of(archive);
    let mut request = agent().get(url);
    for (name, value) in &options.headers {
        request = request.header(name, value);
    }
    if let Some(etag) = &known.etag {
        request = request.header(header::IF_NONE_MATCH, etag);
    }
    if let Some(modified) = &known.last_modified {
        request = request.header(header::IF_MODIFIED_SINCE, modified);
    }
    let answer = request.call().map_err(failed)?;
    match answer.status() {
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
    let text = |name| answer.headers().get(name).and_then(|value| Some(value.to_str().ok()?.to_owned()));
    let new = Validators { etag: text(header::ETAG), last_modified: text(header::LAST_MODIFIED) };
    let mut file = File::create(part).map_err(failed)?;
    let (bytes, checksum) = copy_hashing(answer.into_body().into_reader(), &mut file).map_err(failed)?;
    if !options.checksum.is_empty() && checksum != options.checksum {
        return Err((
            WRONG_CHECKSUM,
            format!("the archive has the checksum {checksum}, not {}", options.checksum),
        ));
    }
    let keep = || {
        make_readable(&file)?;
        // Before the archive changes, so that its validators never belong to another one.
        remove_if_there(&validators(archive))?;
        fs::rename(part, archive)?;
        fs::write(validators(archive), serde_json::to_vec(&new).expect("texts are serialisable"))?;
        io::Result::Ok(bytes)
    };
    keep().map_err(failed)
}

/// Returns the length and the checksum of the bytes.
fn copy_hashing(mut from: impl Read, to: &mut File) -> io::Result<(u64, String)> {
    let (mut hash, mut bytes, mut buffer) = (digest::Context::new(&digest::SHA256), 0, vec![0; 64 * 1024]);
    while let count @ 1.. = from.read(&mut buffer)? {
        hash.update(&buffer[..count]);
        to.write_all(&buffer[..count])?;
        bytes += count as u64;
    }
    let hex: String = hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok((bytes, format!("sha256:{hex}")))
}

/// The user that unpacks the archive must be able to read it.
fn make_readable(file: &File) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    file.set_permissions(fs::Permissions::from_mode(0o644))
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The validators of an archive; none if it does not exist.
fn known_of(archive: &Path) -> Validators {
    let stored = archive.exists().then(|| fs::read(validators(archive)).ok()).flatten();
    stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Opens a regular file.
fn open(path: &str) -> Result<File, Failed> {
    let file = File::open(path).map_err(|error| (UNREADABLE, error.to_string()))?;
    let metadata = file.metadata().map_err(|error| (UNREADABLE, error.to_string()))?;
    if metadata.is_file() { Ok(file) } else { Err((NO_FILE, "not a plain file".to_owned())) }
}

/// Returns the length of the file in bytes.
fn send(file: File, url: &str) -> Result<u64, Failed> {
    let bytes = file.metadata().map_err(failed)?.len();
    let request = agent()
        .post(url)
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(header::CONTENT_LENGTH, bytes.to_string());
    let answer = request.send(file).map_err(failed)?;
    match answer.status() {
        status if status.is_success() => Ok(bytes),
        status => Err((1, format!("Upload failed: Status code {}", status.as_u16()))),
    }
}
