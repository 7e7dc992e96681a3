//! `__image` as an unprivileged user, against a real registry.

mod layers;
mod proxy;
mod registries;
mod store;
mod tags;

use std::{
    fs::{self, Permissions},
    io::{BufRead, BufReader},
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};

use capstan_container::{
    image::{self, EXIT_REFUSED, LocalImage},
    request::{ImageRequest, PulledImage, Store},
};
use capstan_fixtures::{Registry, allow_containers};
use serde_json::{Value, json};
use tar::{EntryType, Header};
use tempfile::TempDir;

const NOBODY: u32 = 65_534;

/// A store of the user `nobody`, and a registry.
struct Cell {
    store: Store,
    registry: Registry,
    dir: TempDir,
}

impl Cell {
    /// `None` if the test is skipped.
    fn new() -> Option<Self> {
        allow_containers().then(|| {
            let dir = tempfile::tempdir().expect("a temporary directory");
            fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("chmod");
            chown(&dir, Some(NOBODY), Some(NOBODY)).expect("chown");
            // `nobody` may be unable to reach the target directory.
            let mut install = Command::new("install");
            install.arg(env!("CARGO_BIN_EXE_container-stand-in")).arg(dir.path().join("binary"));
            assert!(install.status().expect("install").success());
            let images = dir.path().join("images");
            let store = Store {
                dir: images,
                bytes_max: 1 << 30,
                insecure_registries: vec![],
                auth_file: None,
                socket: None,
            };
            Self { store, registry: Registry::start(), dir }
        })
    }

    fn command(&self, request: &ImageRequest) -> Command {
        let invocation = request.invocation();
        let mut command = Command::new(self.dir.path().join("binary"));
        command.args(invocation.args).envs(invocation.env).uid(NOBODY).gid(NOBODY).current_dir(&self.dir);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn pull_command(&self, image: &str) -> Command {
        self.command(&ImageRequest::Pull {
            store: self.store.clone(),
            image: image.to_owned(),
            progress: None,
        })
    }

    fn start_pull(&self, image: &str) -> Child {
        self.pull_command(image).spawn().expect("the binary starts")
    }

    /// Returns the result and the progress.
    fn pull(&self, image: &str) -> (PulledImage, String) {
        finish(self.start_pull(image))
    }

    fn resolve(&self, image: &str) -> Output {
        let request = ImageRequest::Resolve { store: self.store.clone(), image: image.to_owned() };
        self.command(&request).output().expect("the binary starts")
    }

    /// Pulls an image, and keeps it from deletion.
    fn acquire(&self, image: &str) -> LocalImage {
        let pinned = format!("{image}@{}", self.pull(image).0.digest);
        image::acquire(&self.store, &pinned).expect("the image is present")
    }

    /// Asserts that a pull fails with `reason`, and leaves nothing behind.
    #[track_caller]
    fn assert_refused(&self, image: &str, reason: &str) {
        let before = self.content();
        let output = self.pull_command(image).output().expect("the binary starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(EXIT_REFUSED.into()), "{reason}: {stderr}");
        assert!(stderr.lines().last().is_some_and(|line| line.contains(reason)), "{reason}: {stderr}");
        assert_eq!(self.content(), before, "{reason}");
    }

    /// What the directories of the store hold, such as `layers/HEX`.
    fn content(&self) -> Vec<PathBuf> {
        let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut paths: Vec<_> = list(self.store.dir.clone()).flat_map(list).collect();
        paths.sort();
        paths
    }

    fn push(&self, name: &str, layers: &[Vec<u8>]) -> String {
        self.registry.push(&format!("{name}:1"), &config(), layers)
    }
}

#[track_caller]
fn finish(pull: Child) -> (PulledImage, String) {
    let output = pull.wait_with_output().expect("the pull ends");
    let progress = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{progress}");
    (serde_json::from_slice(&output.stdout).expect("a pull prints JSON"), progress)
}

/// Waits for a line of progress with `text`.
#[track_caller]
fn await_progress(pull: &mut Child, text: &str) {
    let stderr = BufReader::with_capacity(1, pull.stderr.as_mut().expect("it is piped"));
    assert!(stderr.lines().map_while(Result::ok).any(|line| line.contains(text)), "no line has {text}");
}

fn config() -> Value {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    json!({"os": "linux", "architecture": architecture})
}

/// Writes an archive, without the checks of the tar crate.
struct Tar(tar::Builder<Vec<u8>>);

impl Tar {
    fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    fn entry(mut self, kind: EntryType, path: &str, data: &[u8], change: impl FnOnce(&mut Header)) -> Self {
        let mut header = Header::new_ustar();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_size(data.len() as u64);
        change(&mut header);
        header.set_cksum();
        self.0.append(&header, data).expect("it is in memory");
        self
    }

    fn file(self, path: &str, data: impl AsRef<[u8]>) -> Self {
        self.entry(EntryType::Regular, path, data.as_ref(), |_| ())
    }

    fn link(self, kind: EntryType, path: &str, target: &str) -> Self {
        self.entry(kind, path, b"", |header| header.set_link_name_literal(target).expect("it is short"))
    }

    /// For the next entry.
    fn attribute(self, name: &str, value: &[u8]) -> Self {
        self.records(&[(&format!("SCHILY.xattr.{name}"), value)])
    }

    /// For the next entry.
    fn records(mut self, records: &[(&str, &[u8])]) -> Self {
        self.0.append_pax_extensions(records.iter().copied()).expect("it is in memory");
        self
    }

    fn bytes(self) -> Vec<u8> {
        self.0.into_inner().expect("it is in memory")
    }
}
