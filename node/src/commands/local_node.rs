//! A temporary node for `capstan run --local`: a development cluster of one, in a directory that ends with it.

use std::{
    fs, io,
    net::{Ipv4Addr, TcpListener},
    os::unix::{fs::DirBuilderExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use capstan_cli::ports::LocalNode;
use capstan_container::{PROGRAM, request::ImageRequest};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use toml::toml;

/// A temporary local node. Dropping it stops the node and removes its data.
pub struct TemporaryNode {
    process: Child,
    directory: PathBuf,
    address: String,
}

impl TemporaryNode {
    /// Starts the process. `jobs` is a directory with plugins, and `images` whether the node runs images.
    ///
    /// # Errors
    /// The directory or the process cannot be made.
    pub fn start(jobs: Option<&Path>, images: bool) -> io::Result<Self> {
        let directory = std::env::temp_dir().join(format!("capstan-local-{:016x}", rand::random::<u64>()));
        fs::DirBuilder::new().mode(0o700).create(&directory)?;

        // Have the kernel choose two free ports. The listeners close at once, so that the node can bind them.
        let listeners = [(); 2].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let [http, peer] = listeners.map(|listener| Ok::<_, io::Error>(listener?.local_addr()?.to_string()));
        let address = http?;
        let peer = peer?;
        let data = directory.join("data").display().to_string();
        let listen = address.clone();
        let peer_listen = peer.clone();
        let http = address.clone();
        let config = toml! {
            node = { id = 1, data = data }
            http = { listen = listen }
            peer = { listen = peer_listen }
            work = { isolate = false }
            cell = { allow_root = true, images = images }
            log = { level = "error" }
            voter = [{ id = 1, peer = peer, http = http }]
        };
        fs::write(directory.join("capstan.toml"), config.to_string())?;

        let mut command = Command::new(PROGRAM);
        command
            .arg0("capstan")
            .args(["server", "--supervised", "--config"])
            .arg(directory.join("capstan.toml"));
        // The settings of the user's own cluster must not reach this one.
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"CAPSTAN_"))
        {
            command.env_remove(name);
        }
        command.envs(jobs.map(|jobs| ("CAPSTAN_JOBS_DIRECTORY", jobs)));
        // In its own group, so that ctrl-C stops the request first.
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(fs::File::create(directory.join("log"))?)
            .process_group(0);
        Ok(Self { process: command.spawn()?, directory, address })
    }
}

impl LocalNode for TemporaryNode {
    fn address(&self) -> &str {
        &self.address
    }

    /// Returns the exit status and the log of the node if its process has ended, or `None` while it runs.
    fn failure(&mut self) -> Option<String> {
        let status = self.process.try_wait().ok().flatten()?;
        // Without the log, the status is all there is to say.
        let log = fs::read_to_string(self.directory.join("log")).unwrap_or_default();
        Some(format!("{status}: {}", log.trim()))
    }
}

impl Drop for TemporaryNode {
    fn drop(&mut self) {
        // The node may have ended already. Its guardian ends all that it has started.
        if let (Ok(None), Ok(pid)) = (self.process.try_wait(), i32::try_from(self.process.id())) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        let _ = self.process.wait();
        // On an error the directory stays in the system's temporary one.
        if fs::remove_dir_all(&self.directory).is_err() {
            // The files of images belong to other users.
            let removal = ImageRequest::Remove { dir: self.directory.clone() }.invocation();
            let _ = Command::new(PROGRAM).args(removal.args).envs(removal.env).status();
        }
    }
}
