//! The node's ends of the streams of a command. Calls may be repeated or dropped at any point, and no byte is
//! lost or duplicated.

use std::{
    future::pending,
    io,
    os::fd::OwnedFd,
    sync::{self, Arc},
};

use capstan_api::ports::ExecError;
use capstan_types::cluster::{
    EXEC_BYTES_MAX, ExecAccepted, ExecBytes, ExecEnd, ExecInput, ExecOutput, TerminalSize,
};
use futures::future::{BoxFuture, FutureExt, Shared};
use rustix::{
    buffer::spare_capacity,
    io::Errno,
    termios::{Winsize, tcsetwinsize},
};
use tokio::{
    io::Interest,
    net::unix::pipe::{Receiver, Sender},
    sync::Mutex,
    time::{Instant, timeout_at},
};

/// The node's ends of the standard streams of a `capstan exec` command. Each stream is a pipe or the terminal, and
/// `None` after its end. Tokio only waits for them: its reads would miss bytes that it has not noticed yet.
pub(super) struct ExecStreams {
    terminal: Option<OwnedFd>,
    input: sync::Mutex<Input>,
    output: Mutex<Output>,
    pub(super) end: Shared<BoxFuture<'static, ExecEnd>>,
}

struct Input {
    stream: Option<Arc<Sender>>,
    /// The number of bytes written so far.
    offset: u64,
}

struct Output {
    stdout: Option<Receiver>,
    stderr: Option<Receiver>,
    /// The newest response. A client that has lost it asks again.
    last: ExecOutput,
}

impl ExecStreams {
    /// `descriptors` are a terminal, or the pipes for input, output and errors.
    pub(super) fn new(descriptors: Vec<OwnedFd>, end: BoxFuture<'static, ExecEnd>) -> io::Result<Self> {
        descriptors.iter().try_for_each(|descriptor| rustix::io::ioctl_fionbio(descriptor, true))?;
        let mut descriptors = descriptors.into_iter();
        let (stdin, stdout, stderr, terminal) = match [(); 3].map(|()| descriptors.next()) {
            [Some(terminal), None, _] => (terminal.try_clone()?, terminal.try_clone()?, None, Some(terminal)),
            [Some(stdin), Some(stdout), Some(stderr)] => (stdin, stdout, Some(stderr), None),
            _ => return Err(io::Error::other("the node has too many open files")),
        };
        let stdin = Some(Arc::new(Sender::from_owned_fd_unchecked(stdin)?));
        let stdout = Some(Receiver::from_owned_fd_unchecked(stdout)?);
        let stderr = stderr.map(Receiver::from_owned_fd_unchecked).transpose()?;
        Ok(Self {
            terminal,
            input: sync::Mutex::new(Input { stream: stdin, offset: 0 }),
            output: Mutex::new(Output { stdout, stderr, last: ExecOutput::default() }),
            end: end.shared(),
        })
    }

    /// Writes as much as the command takes before the deadline.
    pub(super) async fn write(
        &self,
        input: &ExecInput,
        deadline: Instant,
    ) -> Result<ExecAccepted, ExecError> {
        if let (Some(terminal), Some(size)) = (&self.terminal, input.resize) {
            // The command may have ended.
            let _ = tcsetwinsize(terminal, window(size));
        }
        loop {
            let (accepted, full_stream) = self.input.lock().expect("no holder panics").write(input)?;
            let Some(full_stream) = full_stream else { return Ok(accepted) };
            let readiness = timeout_at(deadline, full_stream.ready(Interest::WRITABLE)).await;
            let Ok(Ok(readiness)) = readiness else { return Ok(accepted) };
            if readiness.is_write_closed() {
                // A terminal without processes neither takes input nor fails.
                return Ok(ExecAccepted { closed: true, ..accepted });
            }
            let _ = full_stream.try_io(clear_readiness);
        }
    }

    /// Waits for output after `offset`, or for the end of the command. A call with the previous offset gets the last
    /// response again, because the client may have lost it.
    pub(super) async fn read(&self, offset: u64) -> Result<ExecOutput, ExecError> {
        let output = &mut *self.output.lock().await;
        let last = &output.last;
        if offset != last.offset {
            let is_repeat = offset == last.offset - length(&last.stdout) - length(&last.stderr);
            let error = ExecError::Offset { given: offset, expected: last.offset };
            return if is_repeat { Ok(last.clone()) } else { Err(error) };
        }

        let mut end = None;
        loop {
            let stdout = read_available(&mut output.stdout);
            let stderr = read_available(&mut output.stderr);
            let count = length(&stdout) + length(&stderr);
            // The streams may never close: a process in a container can outlive the command. So the output is
            // complete when they are empty after the end.
            if count > 0 || end.is_some() {
                let end = if count == 0 { end } else { None };
                output.last = ExecOutput { stdout, stderr, offset: offset + count, end };
                return Ok(output.last.clone());
            }
            tokio::select! {
                () = readable(output.stdout.as_ref()) => {}
                () = readable(output.stderr.as_ref()) => {}
                ended = self.end.clone() => end = Some(ended),
            }
        }
    }
}

impl Input {
    /// Writes `input` to the command's standard input without blocking, and skips the bytes that an earlier call has
    /// already written. If the stream fills up first, it is returned too, so that the caller can wait until it is
    /// writable.
    fn write(&mut self, input: &ExecInput) -> Result<(ExecAccepted, Option<Arc<Sender>>), ExecError> {
        let gap = ExecError::Offset { given: input.offset, expected: self.offset };
        let already_written = self.offset.checked_sub(input.offset).ok_or(gap)?;
        let already_written = usize::try_from(already_written).unwrap_or(usize::MAX);
        let mut rest = input.data.0.get(already_written..).unwrap_or(&[]);
        while !rest.is_empty()
            && let Some(stream) = self.stream.clone()
        {
            match rustix::io::write(&stream, rest) {
                Ok(count) => {
                    rest = &rest[count..];
                    self.offset += count as u64;
                }
                Err(Errno::AGAIN) => {
                    return Ok((ExecAccepted { offset: self.offset, closed: false }, Some(stream)));
                }
                // The command has closed its end.
                Err(_) => self.stream = None,
            }
        }
        if input.eof {
            self.stream = None;
        }
        Ok((ExecAccepted { offset: self.offset, closed: self.stream.is_none() }, None))
    }
}

/// Reads the bytes that are available without blocking, up to [`EXEC_BYTES_MAX`]. Sets `stream` to `None` when it has
/// ended.
fn read_available(stream: &mut Option<Receiver>) -> ExecBytes {
    let mut bytes = Vec::with_capacity(EXEC_BYTES_MAX);
    while bytes.len() < EXEC_BYTES_MAX
        && let Some(open) = stream.as_ref()
    {
        match rustix::io::read(open, spare_capacity(&mut bytes)) {
            Ok(1..) => {}
            Err(Errno::AGAIN) => break,
            // A terminal reports its end as an error.
            Ok(0) | Err(_) => *stream = None,
        }
    }
    ExecBytes(bytes)
}

/// Waits until a stream is readable. Read it afterwards: the next call waits for newer bytes.
async fn readable(stream: Option<&Receiver>) {
    let Some(stream) = stream else { return pending().await };
    let _ = stream.readable().await.and_then(|()| stream.try_io(clear_readiness));
}

/// Makes `try_io` clear Tokio's readiness of a stream, so that the next wait blocks.
fn clear_readiness() -> io::Result<()> {
    Err(io::ErrorKind::WouldBlock.into())
}

fn length(bytes: &ExecBytes) -> u64 {
    bytes.0.len() as u64
}

pub(super) fn window(size: TerminalSize) -> Winsize {
    Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 }
}

#[cfg(test)]
mod tests {
    use std::io::{PipeReader, PipeWriter, Read, Write, pipe};

    use futures::future::ready;

    use super::*;

    /// The streams of a command that has exited with 3, and its ends of them.
    fn streams() -> (ExecStreams, PipeReader, PipeWriter, PipeWriter) {
        let [stdin, stdout, stderr] = [(); 3].map(|()| pipe().unwrap());
        let descriptors = vec![stdin.1.into(), stdout.0.into(), stderr.0.into()];
        let streams = ExecStreams::new(descriptors, ready(ExecEnd::ExitCode(3)).boxed()).unwrap();
        (streams, stdin.0, stdout.1, stderr.1)
    }

    fn input(offset: u64, data: &[u8], eof: bool) -> ExecInput {
        ExecInput { offset, data: ExecBytes(data.to_vec()), eof, ..ExecInput::default() }
    }

    #[tokio::test]
    async fn repeated_input_arrives_once_and_a_full_pipe_takes_a_part() {
        let (streams, mut stdin, _, _) = streams();
        let write = async |input| streams.write(&input, Instant::now()).await;
        for (offset, data, accepted) in [(0, "ab", 2), (0, "ab", 2), (1, "bcd", 4), (0, "a", 4)] {
            assert_eq!(write(input(offset, data.as_bytes(), false)).await.unwrap().offset, accepted);
        }
        assert_eq!(write(input(5, b"f", false)).await, Err(ExecError::Offset { given: 5, expected: 4 }));

        let large: Vec<u8> = (0..2_000_000_u32).map(|number| (number % 251) as u8).collect();
        let part = write(input(4, &large, true)).await.unwrap();
        assert!(part.offset < 2_000_000 && !part.closed, "{part:?}");
        let reader = std::thread::spawn(move || {
            let mut all = Vec::new();
            stdin.read_to_end(&mut all).map(|_| all)
        });
        while !write(input(4, &large, true)).await.unwrap().closed {}
        assert!(reader.join().unwrap().unwrap() == [b"abcd", &large[..]].concat());
    }

    #[tokio::test]
    async fn the_last_output_can_be_read_again_and_comes_before_the_end() {
        let (streams, _, mut stdout, mut stderr) = streams();
        stdout.write_all(b"out").unwrap();
        stderr.write_all(b"e").unwrap();
        let first = streams.read(0).await.unwrap();
        assert_eq!((&*first.stdout.0, &*first.stderr.0, first.offset), (&b"out"[..], &b"e"[..], 4));
        stdout.write_all(b"more").unwrap();
        assert_eq!(streams.read(0).await.as_ref(), Ok(&first));

        let second = streams.read(4).await.unwrap();
        assert_eq!((&*second.stdout.0, second.offset, second.end), (&b"more"[..], 8, None));
        assert_eq!(streams.read(0).await, Err(ExecError::Offset { given: 0, expected: 8 }));
        for _ in 0..2 {
            assert_eq!(streams.read(8).await.unwrap().end, Some(ExecEnd::ExitCode(3)));
        }
    }
}
