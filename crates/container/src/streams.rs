//! The standard streams of a program in a container.
//!
//! A container gets only pipes. crun gives the streams to the container's user, and would do so with
//! `/dev/null` or a file of the machine too. So threads copy the streams that are not pipes.

use std::{
    fs::File,
    io::{self, PipeReader, PipeWriter, Read, Write},
    os::fd::{AsFd, OwnedFd},
    thread::{self, JoinHandle},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{FsWord, Mode, fchmod, fstatfs},
    io::retry_on_intr,
};

/// The file system of pipes without a name; see statfs(2).
const PIPEFS_MAGIC: FsWord = 0x5049_5045;
/// Lets each user of a container open a pipe again, as `/dev/stdout`.
const FOR_ALL: Mode = Mode::from_raw_mode(0o666);
const BUFFER_BYTES: usize = 16 * 1024;
/// The largest pipe. Output beyond this after the end of a program comes from a daemon.
const REST_BYTES: usize = 1024 * 1024;

/// Copies the output of a process. Dropping it waits until all output so far is copied.
pub(crate) struct OutputCopiers {
    /// Nothing is written: it closes when the program has ended.
    running: Option<PipeWriter>,
    ended: PipeReader,
    copiers: Vec<JoinHandle<()>>,
}

impl OutputCopiers {
    pub(crate) fn new() -> io::Result<Self> {
        let (ended, running) = io::pipe()?;
        Ok(Self { running: Some(running), ended, copiers: Vec::new() })
    }

    /// Returns pipes for the standard input, output and error of a program. Its output goes to that of this process. A
    /// stream that cannot be shared gets a new pipe, and a thread that copies.
    pub(crate) fn pipes(&mut self, input: impl AsFd) -> io::Result<[OwnedFd; 3]> {
        let input = match shareable(&input)? {
            Ok(pipe) => pipe,
            Err(unshareable) => {
                let (reader, writer) = open_pipe()?;
                copy_input(unshareable, writer.into())?;
                reader.into()
            }
        };
        Ok([input, self.output(io::stdout())?, self.output(io::stderr())?])
    }

    /// Returns a pipe whose data ends up in `stream`: the stream itself if it can be shared, or else a new pipe that a
    /// thread copies from.
    fn output(&mut self, stream: impl AsFd) -> io::Result<OwnedFd> {
        shareable(stream)?.or_else(|other| {
            let (reader, writer) = open_pipe()?;
            self.copy_output(reader.into(), other)?;
            Ok(writer.into())
        })
    }

    /// Starts a thread that copies `from` to `to`. After the program has ended, it copies only what is ready, and stops
    /// after [`REST_BYTES`].
    pub(crate) fn copy_output(&mut self, from: OwnedFd, to: OwnedFd) -> io::Result<()> {
        let mut from = File::from(from);
        let mut to = File::from(to);
        let ended = self.ended.try_clone()?;
        self.copiers.push(thread::Builder::new().spawn(move || {
            let mut bytes_left = REST_BYTES;
            while bytes_left > 0 {
                // In this order, `from` has the last output once `ended` is ready.
                let mut ready = [PollFd::new(&ended, PollFlags::IN), PollFd::new(&from, PollFlags::IN)];
                let _ = retry_on_intr(|| poll(&mut ready, None));
                let [has_ended, has_output] = ready.map(|fd| !fd.revents().is_empty());
                if !has_output {
                    return;
                }
                let Some(count) = copy_some(&mut from, &mut to) else { return };
                if has_ended {
                    bytes_left = bytes_left.saturating_sub(count);
                }
            }
        })?);
        Ok(())
    }
}

impl Drop for OutputCopiers {
    fn drop(&mut self) {
        // Closing this pipe tells the copiers that the program has ended.
        self.running = None;
        for copier in self.copiers.drain(..) {
            let _ = copier.join();
        }
    }
}

/// Copies until the input or this process ends.
pub(crate) fn copy_input(from: OwnedFd, to: OwnedFd) -> io::Result<()> {
    let mut from = File::from(from);
    let mut to = File::from(to);
    thread::Builder::new().spawn(move || while copy_some(&mut from, &mut to).is_some() {}).map(drop)
}

/// Copies one chunk, and returns its length. Returns `None` once either side is closed.
fn copy_some(from: &mut File, to: &mut File) -> Option<usize> {
    let mut buffer = [0; BUFFER_BYTES];
    let count = from.read(&mut buffer).ok().filter(|count| *count > 0)?;
    to.write_all(&buffer[..count]).ok().map(|()| count)
}

/// Duplicates the descriptor of `stream`. The inner result is `Ok` if it is a pipe that could be given the mode
/// [`FOR_ALL`], so that a container can reopen it. Otherwise the duplicate is returned as `Err`.
fn shareable(stream: impl AsFd) -> io::Result<Result<OwnedFd, OwnedFd>> {
    let fd = stream.as_fd().try_clone_to_owned()?;
    let is_shareable = fstatfs(&fd)?.f_type == PIPEFS_MAGIC && fchmod(&fd, FOR_ALL).is_ok();
    Ok(if is_shareable { Ok(fd) } else { Err(fd) })
}

fn open_pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    fchmod(&reader, FOR_ALL)?;
    Ok((reader, writer))
}
