//! Calls skopeo, which speaks to registries, and sorts its errors into temporary and permanent ones.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io,
    net::IpAddr,
    os::unix::fs::FileExt,
    path::{self, Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use capstan_types::Image;
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::Value;

use super::{ImageError, at, sha256, tag};
use crate::{request::Store, tools};

/// How long skopeo may wait after a 429. That allows one retry; it would go on for minutes.
const RATE_LIMIT_TIME_MAX: Duration = Duration::from_secs(3);
/// Only this line of its debug log shows such a wait.
const RATE_LIMITED: &str = "msg=\"Too many requests to ";
/// How long a download may make no progress. skopeo has no such limit.
const STALL_TIME_MAX: Duration = Duration::from_secs(120);
/// Replaces [`STALL_TIME_MAX`], in seconds. Only tests set it.
const STALL_VARIABLE: &str = "CAPSTAN_TEST_STALL_SECONDS";
const POLL: Duration = Duration::from_millis(20);

/// What comes before an HTTP status in skopeo's messages.
const BEFORE_STATUS: [&str; 5] =
    ["http status: ", "from registry ", "statuscode: ", "parsing http ", "fetching blob "];
/// Parts of skopeo's messages that mean an overloaded or unreachable registry, or a cut connection.
const TEMPORARY: [&str; 14] = [
    "connection refused",
    "connection reset",
    "connection timed out",
    "broken pipe",
    "unexpected eof",
    ": eof",
    "stream error",
    "sent goaway",
    "i/o timeout",
    "handshake timeout",
    "network is unreachable",
    "no route to host",
    "server misbehaving",
    "temporary failure in name resolution",
];
/// Those that mean a missing or wrong login. Newer versions omit the codes.
const LOGIN_REFUSED: [&str; 5] = [
    "unauthorized:",
    "authentication required",
    "denied:",
    "resource is denied",
    "invalid username/password",
];

/// Asks the registry for the digest of a tag.
pub(super) fn resolve(store: &Store, image: &Image, time_max: Duration) -> Result<String, ImageError> {
    let mut command = skopeo(store, image, &["inspect", "--raw"], "--tls-verify=false")?;
    let manifest = run_with_timeout(command.arg(format!("docker://{image}")), time_max)?;
    Ok(format!("sha256:{}", sha256(&manifest)))
}

/// Asks the registry for the configuration of an image with a digest, for this machine's platform.
pub(super) fn config(store: &Store, image: &Image, time_max: Duration) -> Result<Vec<u8>, ImageError> {
    let mut command = skopeo(store, image, &["inspect", "--raw", "--config"], "--tls-verify=false")?;
    command.arg(format!("docker://{}", Image { tag: None, ..image.clone() }));
    run_with_timeout(&mut command, time_max)
}

/// Downloads the image for this machine's platform into `dir`: `layout/index.json` names its manifest, and
/// `blobs/sha256` gets the blobs that it lacks. `progress` returns the bytes so far, or ends the download.
pub(super) fn download(
    store: &Store,
    image: &Image,
    digest: &str,
    dir: &Path,
    progress: impl FnMut() -> io::Result<u64>,
) -> Result<(), ImageError> {
    // Without `--preserve-digests`, skopeo converts the image, and drops its `HEALTHCHECK`.
    let copy =
        ["copy", "--quiet", "--preserve-digests", "--remove-signatures", "--dest-shared-blob-dir=blobs"];
    let mut command = skopeo(store, image, &copy, "--src-tls-verify=false")?;
    // skopeo refuses a tag beside a digest.
    let source = Image { tag: None, digest: Some(digest.to_owned()), ..image.clone() };
    command.arg(format!("docker://{source}")).arg("oci:layout:image");
    // skopeo keeps its blob cache in `XDG_DATA_HOME`, so that cache is deleted together with `dir`.
    command.current_dir(dir).env("XDG_DATA_HOME", path::absolute(dir)?);
    let seconds = env::var(STALL_VARIABLE).ok().and_then(|seconds| seconds.parse().ok());
    let stall_max = seconds.map_or(STALL_TIME_MAX, Duration::from_secs);
    let has_mirrors = tag::may_be_mirrored_or_blocked(image);
    run(&mut command, stall_max, has_mirrors, progress).map(drop)
}

/// Prepares a skopeo command with the logins of the store. Adds `insecure_flag` if the registry of `image` is insecure.
fn skopeo(store: &Store, image: &Image, args: &[&str], insecure_flag: &str) -> io::Result<Command> {
    let mut command = command(store, "skopeo")?;
    command.args(args).args(["--debug", "--authfile"]).arg(auth_file(store)?);
    if is_insecure(store, image) {
        command.arg(insecure_flag);
    }
    Ok(command)
}

/// The variables that a node passes on to all its work, and so to credential helpers.
pub(super) fn environment() -> impl Iterator<Item = (&'static str, OsString)> {
    ["PATH", "HOME", "LANG", "TZ"].into_iter().filter_map(|name| Some((name, env::var_os(name)?)))
}

/// Prepares skopeo or a credential helper.
pub(super) fn command(store: &Store, program: &str) -> io::Result<Command> {
    let mut command = tools::command(program)?;
    command.envs(environment());
    // Only credential helpers need the real home directory. skopeo reads settings there, and fails if it is unreadable.
    let has_home = env::var_os("HOME").is_some_and(|home| fs::read_dir(home).is_ok());
    if logins(store)?["credHelpers"].is_null() || !has_home {
        command.env("HOME", path::absolute(&store.dir)?);
    }
    Ok(command)
}

/// skopeo's default is below /run/containers, which only root may read.
fn auth_file(store: &Store) -> io::Result<PathBuf> {
    path::absolute(store.auth_file.clone().unwrap_or_else(|| store.dir.join("auth.json")))
}

/// Reads the auth file. A missing one is an error, because skopeo would treat it as empty. skopeo itself reports a
/// damaged one.
pub(super) fn logins(store: &Store) -> io::Result<Value> {
    let Some(file) = &store.auth_file else { return Ok(Value::Null) };
    Ok(serde_json::from_slice(&fs::read(file).map_err(at(file))?).unwrap_or_default())
}

pub(super) fn is_insecure(store: &Store, image: &Image) -> bool {
    is_loopback(&image.registry) || store.insecure_registries.contains(&image.registry)
}

fn is_loopback(registry: &str) -> bool {
    let host = match registry.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => registry.split(':').next(),
    };
    host.is_some_and(|host| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
}

/// As [`run`], for a command whose progress cannot be measured.
pub(super) fn run_with_timeout(command: &mut Command, time_max: Duration) -> Result<Vec<u8>, ImageError> {
    let has_mirrors = false;
    let no_progress = || Ok(0);
    run(command, time_max, has_mirrors, no_progress)
}

/// Returns the output of a command. Kills it if `progress` fails, or returns the same number for `stall_max`.
///
/// After a 429 it ends sooner, unless skopeo `has_mirrors`: it tries the next one only after all its retries.
fn run(
    command: &mut Command,
    stall_max: Duration,
    has_mirrors: bool,
    mut progress: impl FnMut() -> io::Result<u64>,
) -> Result<Vec<u8>, ImageError> {
    let buffer = || io::Result::Ok(File::from(memfd_create("skopeo", MemfdFlags::CLOEXEC)?));
    let stdout = buffer()?;
    let stderr = buffer()?;
    command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let mut child = command.spawn().map_err(at(Path::new("skopeo")))?;

    let mut bytes = 0;
    let mut progress_at = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        thread::sleep(POLL);
        let is_rate_limited = || last_line(&stderr).is_some_and(|line| line.contains(RATE_LIMITED));
        let error = match progress() {
            Ok(new_bytes) if new_bytes != bytes => {
                bytes = new_bytes;
                progress_at = Instant::now();
                continue;
            }
            Ok(_) if !has_mirrors && progress_at.elapsed() >= RATE_LIMIT_TIME_MAX && is_rate_limited() => {
                ImageError::RateLimited
            }
            Ok(_) if progress_at.elapsed() < stall_max => continue,
            Ok(_) if is_rate_limited() => ImageError::RateLimited,
            Ok(_) => ImageError::Stalled(stall_max),
            Err(error) => error.into(),
        };
        child.kill()?;
        child.wait()?;
        return Err(error);
    };
    if status.success() {
        return Ok(read_whole_file(&stdout)?);
    }
    Err(match last_line(&stderr).filter(|line| !line.contains(" level=debug ")) {
        Some(line) => classify(&line),
        None => ImageError::Refused(format!("skopeo failed: {status}")),
    })
}

/// Keeps the offset, at which the child may be writing.
fn read_whole_file(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; file.metadata()?.len().try_into().map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0).map(|()| bytes)
}

fn last_line(log: &File) -> Option<String> {
    String::from_utf8_lossy(&read_whole_file(log).ok()?).lines().next_back().map(str::to_owned)
}

/// Turns the last log line of skopeo, `time="…" level=fatal msg="REASON"`, into an error of the matching kind.
fn classify(line: &str) -> ImageError {
    let quoted = line.split_once(" msg=").map_or(line, |(_, message)| message);
    let message: String = serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned());
    // The first part repeats the reference, and may blame its syntax.
    let reason = match message.split_once(": ") {
        Some((preamble, rest)) if preamble.contains("docker://") => rest,
        _ => &message,
    };
    // The registry controls a part of the message, so it is truncated and loses its control characters.
    let reason: String = reason.chars().take(600).map(|c| if c.is_control() { ' ' } else { c }).collect();

    let lower = reason.to_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| lower.contains(part));
    let has_status =
        |start: &str| BEFORE_STATUS.iter().any(|before| lower.contains(&format!("{before}{start}")));
    if has(&["no space left on device", "disk quota exceeded"]) {
        ImageError::DiskFull
    } else if has(&["too many requests", "toomanyrequests:"]) || has_status("429") {
        ImageError::RateLimited
    } else if has(&["no such host"]) {
        ImageError::UnknownHost(reason)
    } else if has(&TEMPORARY) || has_status("5") {
        ImageError::Temporary(reason)
    } else if has(&LOGIN_REFUSED) {
        ImageError::Refused(format!("{reason}; check the name, and the login in cell.auth_file"))
    } else if has(&["x509:", "http response to https client"]) {
        ImageError::Refused(format!(
            "{reason}; trust the registry's CA, or list it in cell.insecure_registries"
        ))
    } else {
        ImageError::Refused(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_may_use_plain_http_by_default() {
        for registry in ["localhost", "localhost:5000", "127.0.0.2:5000", "[::1]:5000"] {
            assert!(is_loopback(registry), "{registry}");
        }
        for registry in ["", "localhost.example:5000", "127.0.0.1.example", "192.0.2.1:5000", "[2001:db8::1]"]
        {
            assert!(!is_loopback(registry), "{registry}");
        }
    }

    #[test]
    fn the_name_of_an_image_does_not_make_an_error_temporary() {
        let line = r#"time="0" level=fatal msg="Error parsing image name \"docker://a/eof:503\": reading manifest 503 in a/eof: manifest unknown\n""#;
        let ImageError::Refused(reason) = classify(line) else { panic!("it is temporary") };
        assert_eq!(reason, "reading manifest 503 in a/eof: manifest unknown ");
    }
}
