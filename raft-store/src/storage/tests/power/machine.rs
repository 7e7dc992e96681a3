//! A process with its own disk: this test binary, started again in a mount namespace where a [`Recorder`] is
//! mounted as ext4.
//!
//! Its mounts vanish with it. It prints lines to its standard output, which is a socket, and waits for a
//! response to each. So for each line, the test knows exactly how many requests the disk had completed by then.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Write},
    os::{fd::AsFd, fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    sync::Arc,
    thread::JoinHandle,
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    unistd::dup2_stdin,
};
use tempfile::TempDir;

use super::{
    blocks::{Blocks, Recorder},
    device,
};

const DIRECTORY: &str = "CAPSTAN_POWER_FOLDER";
/// Names the task of the machine.
const TASK: &str = "CAPSTAN_POWER_TASK";

/// A machine, as the test controls it.
pub(super) struct Machine {
    process: process::Child,
    lines: io::Lines<BufReader<UnixStream>>,
    answers: UnixStream,
    disk: Arc<Recorder>,
    server: Option<JoinHandle<io::Result<()>>>,
    _directory: TempDir,
}

impl Machine {
    /// Starts a machine, in which [`Inside::start`] returns `task`. Fails if this computer has no FUSE or no
    /// loop device, or if this process may not mount.
    pub(super) fn start(disk: Blocks, task: &str) -> io::Result<Self> {
        let kernel = device::connect()?;
        let directory = tempfile::tempdir()?;
        File::create(directory.path().join("disk"))?;
        fs::create_dir(directory.path().join("data"))?;
        let (ours, theirs) = UnixStream::pair()?;
        // This path works even if a build has replaced the file.
        let process = Command::new("/proc/self/exe")
            .args(["--exact", "storage::tests::power::machine", "--nocapture"])
            .env(DIRECTORY, directory.path())
            .env(TASK, task)
            .stdin(Stdio::from(kernel.try_clone()?))
            .stdout(Stdio::from(OwnedFd::from(theirs)))
            .stderr(Stdio::null())
            .spawn()?;
        let lines = BufReader::new(ours.try_clone()?).lines();
        let disk = Recorder::new(disk);
        let mut machine = Self { process, lines, answers: ours, disk, server: None, _directory: directory };
        match machine.next_line() {
            Some(line) if line == "mounted" => {}
            other => return Err(io::Error::other(other.unwrap_or_else(|| "the machine has ended".into()))),
        }
        machine.server = Some(device::serve(kernel, Arc::clone(&machine.disk)));
        machine.answer();
        Ok(machine)
    }

    pub(super) fn disk(&self) -> Arc<Recorder> {
        Arc::clone(&self.disk)
    }

    /// The next line it prints; `None` once it has ended. It waits for [`Machine::answer`].
    pub(super) fn next_line(&mut self) -> Option<String> {
        let line = self.lines.by_ref().map_while(Result::ok).find(|line| line.starts_with("> "))?;
        Some(line[2..].to_owned())
    }

    /// Lets it continue.
    pub(super) fn answer(&mut self) {
        // It may have ended meanwhile.
        drop(self.answers.write_all(b"\n"));
    }

    /// Kills it and waits until its disk is at rest.
    pub(super) fn stop(mut self) {
        self.end();
    }

    fn end(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        if let Some(server) = self.server.take()
            && !std::thread::panicking()
        {
            server.join().unwrap().unwrap();
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.end();
    }
}

/// The process in the machine.
pub(super) struct Inside {
    socket: UnixStream,
    directory: PathBuf,
}

impl Inside {
    /// Mounts the device and returns it with the task. `None` in an ordinary run of the tests.
    pub(super) fn start() -> Option<(Self, String)> {
        let directory = PathBuf::from(std::env::var_os(DIRECTORY)?);
        let mut out = io::stdout();
        // The test harness may have written to the current line.
        out.write_all(b"\n").unwrap();
        out.flush().unwrap();
        let mut inside =
            Self { socket: UnixStream::from(out.as_fd().try_clone_to_owned().unwrap()), directory };
        match inside.mount_device() {
            Ok(()) => inside.print("mounted"),
            Err(error) => inside.print(&error.to_string()),
        }
        Some((inside, std::env::var(TASK).unwrap()))
    }

    /// Prints a line and waits for the response.
    pub(super) fn print(&mut self, line: &str) {
        let printed = self.socket.write_all(format!("> {line}\n").as_bytes());
        if printed.and_then(|()| self.socket.read_exact(&mut [0])).is_err() {
            process::exit(1);
        }
    }

    fn mount_device(&self) -> io::Result<()> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        let options = format!("fd=0,rootmode={:o},user_id=0,group_id=0", device::FILE_MODE);
        mount(Some("capstan-test"), &self.device(), Some("fuse"), MsFlags::empty(), Some(options.as_str()))?;
        // If the responding process dies, no other process may hold its end open.
        dup2_stdin(File::open("/dev/null")?)?;
        Ok(())
    }

    fn device(&self) -> PathBuf {
        self.directory.join("disk")
    }

    /// Creates the file system without deferred work, so that only writes of the test follow.
    pub(super) fn format(&self) -> io::Result<()> {
        run(Command::new("mkfs.ext4")
            .args(["-q", "-F", "-m", "0", "-N", "4096", "-J", "size=8"])
            .args(["-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1"])
            .arg(self.device()))
    }

    /// Mounts the file system, which repairs it after a power cut, and returns its directory.
    pub(super) fn mount(&self) -> io::Result<&Path> {
        let directory = self.directory.join("data");
        run(Command::new("mount")
            .args(["-t", "ext4", "-o", "loop,noatime,noinit_itable"])
            .arg(self.device())
            .arg(&directory))?;
        std::env::set_current_dir(&directory)?;
        Ok(Path::new("."))
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
    Err(io::Error::other(format!("{}: {reason}", command.get_program().display())))
}
