//! The standard streams of this process, without the buffers and the escaping of the console.
//!
//! Threads read and write them, because other processes share them and expect them to block. These threads may
//! never return, so they do not belong to the runtime.

use std::{
    fs::File,
    io::{self, Read, Write, stderr, stdin, stdout},
    os::fd::AsFd,
    thread,
};

use capstan_client::cluster::{ExecOutput, TerminalSize};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::sync::{mpsc, oneshot};

/// The most bytes of one read from standard input.
pub(super) const PIECE_BYTES_MAX: usize = 64 * 1024;
/// At the start of a line, a terminal takes this as the end of input. In the middle, it only flushes the line.
const CTRL_D: u8 = 4;

/// Passes every key on, including Ctrl-C. Dropping this restores the terminal.
pub(super) struct RawMode {
    before: Termios,
}

impl RawMode {
    pub(super) fn enter() -> io::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw)?;
        Ok(Self { before })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may have gone.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.before);
    }
}

/// Returns the size of the terminal, or 24 rows of 80 columns if there is no terminal.
pub(super) fn size() -> TerminalSize {
    let size = tcgetwinsize(stdout()).or_else(|_| tcgetwinsize(stdin()));
    let size = size.ok().filter(|size| size.ws_row > 0);
    let (rows, columns) = size.map_or((24, 80), |size| (size.ws_row, size.ws_col));
    TerminalSize { rows, columns }
}

/// Reads standard input in a thread, and returns its chunks. For a terminal, the last chunk is Ctrl-D.
pub(super) fn read_input(for_terminal: bool) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, pieces) = mpsc::channel(4);
    thread::spawn(move || {
        let mut buffer = vec![0; PIECE_BYTES_MAX];
        let mut is_mid_line = false;
        let last = loop {
            match stdin().read(&mut buffer) {
                // In the middle of a line, the first Ctrl-D only flushes that line.
                Ok(0) if for_terminal && is_mid_line => break Ok(vec![CTRL_D, CTRL_D]),
                Ok(0) if for_terminal => break Ok(vec![CTRL_D]),
                Ok(0) => return,
                Ok(count) => {
                    let sent = sender.blocking_send(Ok(buffer[..count].to_vec()));
                    if sent.is_err() {
                        return;
                    }
                    is_mid_line = buffer[count - 1] != b'\n';
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(io::Error::other(format!("cannot read standard input: {error}"))),
            }
        };
        // The session may have ended.
        let _ = sender.blocking_send(last);
    });
    pieces
}

/// Starts a thread that writes all output from the returned sender to standard output and standard error.
/// The future is ready after the sender is dropped, or after an error.
pub(super) fn write_output() -> (mpsc::Sender<ExecOutput>, impl Future<Output = io::Result<()>>) {
    let (sender, mut outputs) = mpsc::channel::<ExecOutput>(1);
    let (done, written) = oneshot::channel();
    let mut write_all = move || {
        let mut out = File::from(stdout().as_fd().try_clone_to_owned()?);
        while let Some(output) = outputs.blocking_recv() {
            out.write_all(&output.stdout.0)?;
            stderr().write_all(&output.stderr.0)?;
        }
        Ok(())
    };
    thread::spawn(move || done.send(write_all()));
    (sender, async { written.await.map_err(io::Error::other)? })
}
