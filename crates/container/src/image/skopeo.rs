//! Calls skopeo, which speaks to registries, and sorts its errors into those that may pass and the others.

use std::{
    env,
    fs::File,
    io::{self, Read, Seek},
    net::IpAddr,
    path::{self, Path},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use capstan_types::Image;
use rustix::fs::{MemfdFlags, memfd_create};

use super::{ImageError, at, sha256};
use crate::{request::Store, tools};

/// How long a registry may take to send a manifest. An HTTP request of a user may be waiting for it.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(15);
/// How long a download may make no progress. skopeo has no such limit.
const STALL_TIME_MAX: Duration = Duration::from_secs(120);
/// Replaces [`STALL_TIME_MAX`], in seconds. Only tests set it.
const STALL_VARIABLE: &str = "CAPSTAN_TEST_STALL_SECONDS";
const POLL: Duration = Duration::from_millis(20);

/// What comes before an HTTP status in skopeo's messages.
const BEFORE_STATUS: [&str; 5] =
    ["http status: ", "from registry ", "statuscode: ", "parsing http ", "fetching blob "];
/// Parts of skopeo's messages that mean an overloaded or unreachable registry, or a cut connection.
const TEMPORARY: [&str; 16] = [
    "too many requests",
    "toomanyrequests:",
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

/// Asks the registry for the digest of a tag.
pub(super) fn resolve(store: &Store, image: &Image) -> Result<String, ImageError> {
    let mut command = skopeo(store, image, &["inspect", "--raw"], "--tls-verify=false")?;
    let manifest = run(command.arg(format!("docker://{image}")), RESOLVE_TIME_MAX, || Ok(0))?;
    Ok(format!("sha256:{}", sha256(&manifest)))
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
    // Its cache of blobs goes away with the download.
    command.current_dir(dir).env("XDG_DATA_HOME", path::absolute(dir)?);
    let seconds = env::var(STALL_VARIABLE).ok().and_then(|seconds| seconds.parse().ok());
    run(&mut command, seconds.map_or(STALL_TIME_MAX, Duration::from_secs), progress).map(drop)
}

fn skopeo(store: &Store, image: &Image, args: &[&str], insecure: &str) -> io::Result<Command> {
    let home = path::absolute(&store.dir)?;
    let logins = match &store.auth_file {
        // skopeo would take a missing file for an empty one.
        Some(file) => File::open(file).map_err(at(file)).and_then(|_| path::absolute(file))?,
        // skopeo's default is below /run/containers, which only root may read.
        None => home.join("auth.json"),
    };
    let mut command = tools::command("skopeo")?;
    // It looks for credential helpers there.
    command.envs(env::var_os("PATH").map(|path| ("PATH", path)));
    command.args(args).arg("--authfile").arg(logins).env("HOME", home);
    if is_loopback(&image.registry) || store.insecure_registries.contains(&image.registry) {
        command.arg(insecure);
    }
    Ok(command)
}

fn is_loopback(registry: &str) -> bool {
    let host = match registry.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => registry.split(':').next(),
    };
    host.is_some_and(|host| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
}

/// Returns the output of skopeo. Kills it if `progress` fails, or returns the same number for `stall_max`.
///
/// This uses no thread, because the process may still have to enter a user namespace.
fn run(
    command: &mut Command,
    stall_max: Duration,
    mut progress: impl FnMut() -> io::Result<u64>,
) -> Result<Vec<u8>, ImageError> {
    let buffer = || io::Result::Ok(File::from(memfd_create("skopeo", MemfdFlags::CLOEXEC)?));
    let (stdout, stderr) = (buffer()?, buffer()?);
    command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let mut child = command.spawn().map_err(at(Path::new("skopeo")))?;
    let (mut bytes, mut since) = (0, Instant::now());
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        thread::sleep(POLL);
        let error = match progress() {
            Ok(now) if now != bytes => {
                (bytes, since) = (now, Instant::now());
                continue;
            }
            Ok(_) if since.elapsed() < stall_max => continue,
            Ok(_) => {
                ImageError::Temporary(format!("the registry sent no data for {} s", stall_max.as_secs()))
            }
            Err(error) => error.into(),
        };
        child.kill()?;
        child.wait()?;
        return Err(error);
    };
    if status.success() {
        return Ok(content(stdout)?);
    }
    Err(match String::from_utf8_lossy(&content(stderr)?).lines().next_back() {
        Some(line) => classify(line),
        None => ImageError::Refused(format!("skopeo failed: {status}")),
    })
}

fn content(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads the last line of skopeo: `time="…" level=fatal msg="REASON"`.
fn classify(line: &str) -> ImageError {
    let quoted = line.split_once(" msg=").map_or(line, |(_, message)| message);
    let message: String = serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned());
    // The first part repeats the reference, and may blame its syntax.
    let is_preamble = |head: &str| head.contains("docker://");
    let reason =
        message.split_once(": ").filter(|(head, _)| is_preamble(head)).map_or(&*message, |(_, rest)| rest);
    // A registry chooses a part of it.
    let reason: String = reason.chars().take(600).map(|c| if c.is_control() { ' ' } else { c }).collect();

    let lower = reason.to_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| lower.contains(part));
    let has_status =
        |start: &str| BEFORE_STATUS.iter().any(|before| lower.contains(&format!("{before}{start}")));
    if has(&["no space left on device", "disk quota exceeded"]) {
        ImageError::DiskFull
    } else if has(&TEMPORARY) || has_status("5") || has_status("429") {
        ImageError::Temporary(reason)
    } else if has(&["unauthorized:", "denied:", "invalid username/password"]) {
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
