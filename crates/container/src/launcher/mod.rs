//! `capstan __container`, the launcher: runs one container (ADR 40).
//!
//! This module is its first stage. It does what needs the rights of the machine, enters a user namespace, and
//! forks the second stage ([`init`]) as process 1 of a new pid namespace. The kernel kills that stage with
//! this one, and everything in the namespace with that stage. All mounts end with them.

mod access;
pub(crate) mod build;
mod bundle;
mod crun;
mod exec_gate;
mod filter_cache;
mod init;
mod mounts;
mod oci;
mod offers;
mod packed;
mod process;
mod process_limit;
mod program;
mod seccomp;
mod shared;
mod supervisor;
mod tree;

use std::{
    env,
    fs::{self, DirBuilder},
    io,
    os::{
        fd::OwnedFd,
        unix::{fs::DirBuilderExt, net::UnixListener},
    },
    path::{Path, PathBuf},
    process::Child,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_types::Container;
use nix::{
    sched::{CloneFlags, unshare},
    sys::{
        prctl,
        signal::{SigSet, Signal, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};

pub(crate) use self::shared::reclaim;
pub use self::shared::{SHARING_NOTE, is_lent, note_new_files};
use self::{init::SecondStage, shared::LentDirectory};
use crate::{
    enter,
    failure::{Context, EXIT_FAILED, report},
    image::{self, ImageConfig},
    network,
    request::{BindSource, Egress, FileContent, INHERITED, Launch, Store},
    tools,
};

/// The path of catatonit in a container.
const INIT: &str = "/dev/init";

/// The task of the second stage.
struct Plan {
    /// With the defaults of the image, and the inherited variables.
    launch: Launch,
    /// Process 1 of the container.
    command: Vec<String>,
    /// The lowest first.
    layers: Vec<PathBuf>,
    /// The files of [`BindSource::CopyOf`].
    copies: Vec<FileContent>,
    /// Each path whose files come in an image, and the layer with them.
    packed: Vec<(String, PathBuf)>,
    /// Whether the container runs containers itself. They can mount their `/proc` only if it hides no part of its own.
    runs_nested_containers: bool,
}

/// Acquires the images of a container, warns of settings that have no effect, and runs it. Returns its exit code.
pub(crate) fn launch(launch: Launch) -> io::Result<u8> {
    // This signal restarts a node. `pkill -USR1 capstan` sends it here too.
    SigSet::from(Signal::SIGUSR1).thread_block()?;
    let enter_listener = enter::listen(&launch.dir)?;
    // No layer is deleted while this value exists.
    let image =
        image::acquire(&launch.store, &launch.image).map_err(|error| io::Error::other(error.to_string()))?;
    let should_keep_data = !launch.is_of_job && !launch.only_compares();
    for path in &image.config.volumes {
        let is_mounted = launch.mounts.iter().any(|mount| Path::new(path).starts_with(&mount.path));
        if should_keep_data && !is_mounted {
            report(format_args!(
                "warning: the image keeps data in {path}, which is lost without a volume there"
            ));
        }
    }
    let has_unenforced_cpu_limit = launch.extras.cpu_millis > 0;
    if has_unenforced_cpu_limit {
        report("warning: this node cannot limit CPU time\nnext: capstan cell show has the reason");
    }
    if image.config.has_start_period() {
        report(format_args!(
            "note: the image's --start-period has no effect; failed checks count only after the first success"
        ));
    }
    let mut plan = Plan::new(launch, &image.config, image.layers.clone())?;
    let mut in_use = Vec::new();
    for (path, options) in plan.launch.extras.paths.iter().filter(|(_, options)| !options.image.is_empty()) {
        let files = image::acquire(&plan.launch.store, &options.image).map_err(io::Error::other)?;
        let [layer] = &files.layers[..] else {
            return Err(io::Error::other(format!("the image of {path} must have one layer")));
        };
        plan.packed.push((path.clone(), layer.clone()));
        in_use.push(files);
    }
    run(&plan, enter_listener)
}

/// Tests whether this machine can run containers, by running `catatonit --version` in an empty image.
pub(crate) fn trial((dir, uses_slirp): (PathBuf, bool)) -> io::Result<u8> {
    tools::find("skopeo")?;
    let enter_listener = enter::listen(&dir)?;
    let layer = dir.join("empty");
    DirBuilder::new().recursive(true).mode(0o755).create(&layer)?;
    let launch = Launch {
        store: Store {
            dir: dir.clone(),
            bytes_max: 0,
            insecure_registries: Vec::new(),
            auth_file: None,
            socket: None,
        },
        image: String::new(),
        dir,
        name: "trial".into(),
        guid: String::new(),
        container: Container::default(),
        extras: Default::default(),
        idle: true,
        is_of_job: false,
        step: Default::default(),
        env: Vec::new(),
        inherit: Vec::new(),
        mounts: Vec::new(),
        files: Vec::new(),
        ports: Vec::new(),
        sockets: None,
        network: None,
        cluster_dns: None,
        link_local: false,
        range: Default::default(),
        egress: Egress { uses_slirp, ..Egress::default() },
        proxy_port: None,
    };
    let command = vec![INIT.into(), "--version".into()];
    run(
        &Plan {
            launch,
            command,
            layers: vec![layer],
            copies: Vec::new(),
            packed: Vec::new(),
            runs_nested_containers: false,
        },
        enter_listener,
    )
}

impl Plan {
    /// Completes a launch with the defaults of its image and the inherited variables, and reads the files to copy.
    fn new(mut launch: Launch, image: &ImageConfig, layers: Vec<PathBuf>) -> io::Result<Self> {
        let container = &mut launch.container;
        for (field, default) in [
            (&mut container.user, &image.user),
            (&mut container.dir, &image.working_dir),
            (&mut container.stop_signal, &image.stop_signal),
        ] {
            if field.is_empty() {
                field.clone_from(default);
            }
        }
        let command = if launch.idle || launch.only_compares() {
            // With -P, catatonit only pauses.
            vec![INIT.into(), "-P".into()]
        } else {
            command(&launch.container, image)?
        };

        let image_env = image.env.iter().filter_map(|variable| variable.split_once('='));
        launch.env.splice(..0, image_env.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let variable = |name: &str| {
            env::var(name).map_err(|error| match error {
                // The error would show the value.
                env::VarError::NotUnicode(_) => io::Error::other(format!("the variable {name} is not UTF-8")),
                env::VarError::NotPresent => io::Error::other(format!("the variable {name} is not set")),
            })
        };
        for name in &launch.inherit {
            launch.env.push((name.clone(), variable(&format!("{INHERITED}{name}"))?));
        }
        let mut copies = Vec::new();
        for mount in &launch.mounts {
            if let BindSource::CopyOf(name) = &mount.source {
                let files = read_files(&variable(name)?, &mount.path);
                copies.extend(files.cannot(format_args!("copy the files for {}", mount.path))?);
            }
        }
        Ok(Self { launch, command, layers, copies, packed: Vec::new(), runs_nested_containers: false })
    }

    /// The directory on disk for the changes to the root file system.
    fn changes_dir(&self) -> PathBuf {
        self.launch.dir.join("changes")
    }
}

/// Combines the command as Docker does.
fn command(container: &Container, image: &ImageConfig) -> io::Result<Vec<String>> {
    let (entrypoint, default_args) = match &container.entrypoint {
        // A new entrypoint also discards the image's CMD.
        Some(entrypoint) => (entrypoint, &[][..]),
        None => (&image.entrypoint, &*image.cmd),
    };
    let mut command = [entrypoint, container.args.as_deref().unwrap_or(default_args)].concat();
    if command.is_empty() {
        return Err(io::Error::other("the image has no command: set container.entrypoint or container.args"));
    }
    if container.init {
        command.splice(..0, [INIT.to_owned(), "--".to_owned()]);
    }
    Ok(command)
}

/// Reads the files in `dir`, and returns them as world-readable files below `path` in the container.
fn read_files(dir: &str, path: &str) -> io::Result<Vec<FileContent>> {
    let read = |entry: fs::DirEntry| {
        let path = format!("{path}/{}", entry.file_name().display());
        Ok(FileContent { path, base64: STANDARD.encode(fs::read(entry.path())?), mode: 0o444, source: None })
    };
    fs::read_dir(dir)?.map(|entry| read(entry?)).collect()
}

fn run(plan: &Plan, enter_listener: UnixListener) -> io::Result<u8> {
    // Listen first: once this process has entered the user namespace, it may not bind low ports.
    let listeners = network::listen(&plan.launch)?;
    start(plan, enter_listener, listeners, &network::Bridges::enter(&plan.launch)?)
}

/// Lends the container its directories, forks the second stage in a new pid namespace, and returns its exit code.
/// Call it in the user namespace.
fn start(
    plan: &Plan,
    enter_listener: UnixListener,
    listeners: Vec<OwnedFd>,
    bridges: &network::Bridges,
) -> io::Result<u8> {
    // Without this, lists of processes show "exe".
    prctl::set_name(c"capstan-launch")?;
    let loans = plan.launch.mounts.iter().filter_map(|mount| match &mount.source {
        BindSource::Shared(dir) => {
            Some(LentDirectory::shared(dir).cannot(format_args!("share {}", dir.display())))
        }
        BindSource::Owned(dir) => {
            Some(LentDirectory::new(dir).cannot(format_args!("lend {}", dir.display())))
        }
        BindSource::Workspace(dir) => {
            Some(LentDirectory::workspace(dir).cannot(format_args!("lend {}", dir.display())))
        }
        _ => None,
    });
    let _loans = loans.collect::<io::Result<Vec<_>>>()?;

    signals().thread_block()?;
    unshare(CloneFlags::CLONE_NEWPID).cannot("create a pid namespace")?;
    let code = wait(SecondStage { plan, enter_listener, listeners, bridges }.spawn()?);
    // The node removes the directory anyway, but may need another process for these files.
    let _ = fs::remove_dir_all(plan.changes_dir());
    code
}

/// Both stages block these, and read them when they are ready. SIGTERM and SIGINT stop the container.
fn signals() -> SigSet {
    // slirp4netns inherits the mask, and so survives that nobody reads its warnings.
    SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD, Signal::SIGPIPE])
}

/// Waits for the second stage, and returns its exit code. Passes SIGTERM and SIGINT on to it as SIGTERM.
fn wait(stage: Pid) -> io::Result<u8> {
    loop {
        match waitpid(stage, Some(WaitPidFlag::WNOHANG))? {
            WaitStatus::Exited(_, code) => return Ok(exit_code(Some(code), None)),
            WaitStatus::Signaled(_, signal, _) => return Ok(exit_code(None, Some(signal as i32))),
            _ => {}
        }
        if let Signal::SIGTERM | Signal::SIGINT = signals().wait()? {
            kill(stage, Signal::SIGTERM)?;
        }
    }
}

pub(crate) fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// The status of a process as a shell shows it.
fn exit_code(code: Option<i32>, signal: Option<i32>) -> u8 {
    let status = code.or(signal.map(|signal| 128 + signal));
    status.and_then(|status| status.try_into().ok()).unwrap_or(EXIT_FAILED)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_entrypoint_replaces_the_whole_command_of_the_image() {
        let image = from_value(json!({"Entrypoint": ["entry"], "Cmd": ["cmd"]})).unwrap();
        let cases = [
            (json!({}), Some("entry cmd")),
            (json!({"args": ["a"], "init": true}), Some("/dev/init -- entry a")),
            (json!({"args": []}), Some("entry")),
            (json!({"entrypoint": ["e"]}), Some("e")),
            (json!({"entrypoint": [], "args": ["a"]}), Some("a")),
            (json!({"entrypoint": []}), None),
        ];
        for (container, expected) in cases {
            let found = command(&from_value(container).unwrap(), &image).ok();
            assert_eq!(found.map(|words| words.join(" ")).as_deref(), expected);
        }
    }
}
