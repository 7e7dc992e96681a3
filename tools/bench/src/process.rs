//! A program that the benchmark starts and measures.

use std::{
    fmt::Display,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::Serialize;

/// From SIGTERM to SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(10);

/// A running program. When dropped, it stops the program and waits for its end.
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts a program, with its output in the file `log`.
    pub(crate) fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let file = File::create(log).with_context(|| format!("cannot write {}", log.display()))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self { child, log: log.to_owned() })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Fails with the end of the output if the program has ended.
    pub(crate) fn check(&mut self) -> anyhow::Result<()> {
        if let Some(status) = self.child.try_wait()? {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(20).collect();
            let tail: Vec<&str> = tail.into_iter().rev().collect();
            bail!("the measured program has ended ({status}):\n{}", tail.join("\n"));
        }
        Ok(())
    }

    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(self.child.id())?), signal)?)
    }

    /// Waits until the program has ended by itself.
    pub(crate) async fn wait_for_exit(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            ensure!(begun.elapsed() < within, "the program has not ended within {within:?}");
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Ends the program at once.
    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM, and blocks until the program has ended. After [`STOP_TIMEOUT`], kills it and fails.
    fn stop(&mut self) -> anyhow::Result<()> {
        if self.child.try_wait()?.is_some() {
            return Ok(());
        }
        self.signal(Signal::SIGTERM)?;
        let until = Instant::now() + STOP_TIMEOUT;
        while self.child.try_wait()?.is_none() {
            if Instant::now() > until {
                self.kill()?;
                bail!("killed, because it did not stop within {STOP_TIMEOUT:?}");
            }
            thread::sleep(POLL_EVERY);
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("bench: process {}: {error:#}", self.child.id());
        }
    }
}

/// The ids of all processes below `process`, which is an id, or `self` for this process.
pub(crate) fn descendants(process: &str) -> Vec<String> {
    let Ok(entries) = fs::read_dir(format!("/proc/{process}/task")) else { return Vec::new() };
    // Each thread lists only its own children.
    let threads = entries.filter_map(Result::ok);
    let lists: Vec<_> =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    let children = lists.iter().flat_map(|list| list.split_whitespace());
    children.flat_map(|child| descendants(child).into_iter().chain([child.to_owned()])).collect()
}

/// The resident memory of a process. `process` is its id, or `self` for this process.
pub(crate) fn resident_mib(process: impl Display) -> anyhow::Result<f64> {
    read_proc_mib(&format!("/proc/{process}/status"), "VmRSS:")
}

/// The memory of a process. Unlike its resident memory, neither figure counts a shared page in full.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Memory {
    /// Heap and stacks: the pages that no file backs.
    pub(crate) anonymous_mib: f64,
    /// The proportional set size: all resident pages, each divided by the number of processes that map it.
    pub(crate) pss_mib: f64,
}

impl Memory {
    /// The largest figures among these processes.
    pub(crate) fn largest(processes: impl IntoIterator<Item = impl Display>) -> anyhow::Result<Self> {
        let mut largest = Self { anonymous_mib: 0.0, pss_mib: 0.0 };
        for process in processes {
            let path = format!("/proc/{process}/smaps_rollup");
            largest.anonymous_mib = largest.anonymous_mib.max(read_proc_mib(&path, "Anonymous:")?);
            largest.pss_mib = largest.pss_mib.max(read_proc_mib(&path, "Pss:")?);
        }
        Ok(largest)
    }
}

/// Reads the line with this label from a file of `/proc`.
fn read_proc_mib(path: &str, label: &str) -> anyhow::Result<f64> {
    let text = fs::read_to_string(path).with_context(|| path.to_owned())?;
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    let kib = line
        .and_then(|line| line.trim().strip_suffix(" kB"))
        .with_context(|| format!("{path} has no line {label}"))?;
    Ok(kib.parse::<f64>()? / 1_024.0)
}

/// The context switches of the threads that a process has now. `process` is its id, or `self` for this
/// process.
pub(crate) fn context_switches(process: impl Display) -> anyhow::Result<u64> {
    let threads = format!("/proc/{process}/task");
    let mut switches = 0;
    for thread in fs::read_dir(&threads).with_context(|| threads.clone())? {
        // The thread may have ended since.
        if let Ok(status) = fs::read_to_string(thread?.path().join("status")) {
            switches += switches_in(&status);
        }
    }
    Ok(switches)
}

/// The voluntary and the involuntary context switches in the status of a thread.
fn switches_in(status: &str) -> u64 {
    let counts = status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    counts.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_context_switches_count() {
        let status = "Threads:\t9\nvoluntary_ctxt_switches:\t150\nnonvoluntary_ctxt_switches:\t545\n";
        assert_eq!(switches_in(status), 695);
    }

    #[test]
    fn anonymous_memory_is_a_part_of_the_pss() {
        let Memory { anonymous_mib, pss_mib } = Memory::largest([std::process::id()]).unwrap();
        assert!(0.0 < anonymous_mib && anonymous_mib < pss_mib, "{anonymous_mib} MiB of {pss_mib} MiB");
    }
}
