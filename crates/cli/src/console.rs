//! The standard streams of a command, and whether they are terminals with colours.

use std::{
    fmt::Display,
    io::{self, IsTerminal, Read, Write},
    os::fd::AsFd,
    time::{SystemTime, UNIX_EPOCH},
};

use anstream::{AutoStream, ColorChoice, stream::RawStream};
use capstan_client::spin_cycle::{State, UtcTime};
use owo_colors::{OwoColorize, Style};
use serde::Serialize;
use tokio::{io::Interest, net::unix::pipe::Sender};

use crate::{keys::Keys, text::escape};

/// The streams and the clock of a command. No other code of this crate uses those of the process.
pub(crate) struct Console {
    pub(crate) input: Box<dyn Read + Send>,
    pub(crate) out: Box<dyn Write + Send>,
    pub(crate) err: Box<dyn Write + Send>,
    pub(crate) terminal: Terminal,
    pub(crate) now: fn() -> UtcTime,
    /// Switches the terminal from lines to single keys. `None` where it stays with lines.
    pub(crate) take_keys: fn() -> io::Result<Option<Keys>>,
}

/// Which standard streams of a command are terminals, and which support colours.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Terminal {
    pub(crate) input: bool,
    pub(crate) out: bool,
    pub(crate) err: bool,
    pub(crate) out_colour: bool,
    pub(crate) err_colour: bool,
}

/// The meaning of a piece of text, shown as a colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shade {
    Plain,
    Good,
    Busy,
    Bad,
    Dim,
    Strong,
}

impl Console {
    pub(crate) fn of_process() -> Self {
        Self {
            input: Box::new(io::stdin()),
            out: Box::new(io::BufWriter::new(io::stdout())),
            err: Box::new(io::stderr()),
            terminal: Terminal {
                input: io::stdin().is_terminal(),
                out: io::stdout().is_terminal(),
                err: io::stderr().is_terminal(),
                out_colour: takes_colour(&io::stdout()),
                err_colour: takes_colour(&io::stderr()),
            },
            now: wall_clock,
            take_keys: || Keys::of_process().map(Some),
        }
    }

    /// Writes one line of the result. On a terminal, it escapes all control characters but colours.
    pub(crate) fn line(&mut self, line: impl Display) -> io::Result<()> {
        write_line(&mut self.out, self.terminal.out, line)
    }

    /// Writes the result as JSON.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> io::Result<()> {
        self.line(serde_json::to_string_pretty(value)?)
    }

    /// Writes the result as it is.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        ignore_closed_pipe(self.out.write_all(bytes))
    }

    /// Writes a line that is not part of the result, to standard error.
    pub(crate) fn note(&mut self, line: &str) -> io::Result<()> {
        self.flush()?;
        write_line(&mut self.err, self.terminal.err, line)
    }

    /// As [`Console::note`], in a dim colour.
    pub(crate) fn note_dim(&mut self, line: &str) -> io::Result<()> {
        self.note(&self.painted_for_error(Shade::Dim, line))
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        ignore_closed_pipe(self.out.flush())
    }

    /// Colours a string for standard output. It does not escape it, so escape strings from callers and jobs
    /// first.
    pub(crate) fn painted(&self, shade: Shade, text: &str) -> String {
        paint(self.terminal.out_colour, shade, text)
    }

    /// Colours a string for standard error, as [`Console::painted`] does for standard output.
    pub(crate) fn painted_for_error(&self, shade: Shade, text: &str) -> String {
        paint(self.terminal.err_colour, shade, text)
    }
}

/// Writes a line, escaped if it goes to a terminal. A closed pipe is not an error.
fn write_line(stream: &mut dyn Write, is_terminal: bool, line: impl Display) -> io::Result<()> {
    ignore_closed_pipe(if is_terminal {
        writeln!(stream, "{}", escape::output(&line.to_string()))
    } else {
        writeln!(stream, "{line}")
    })
}

/// Treats a closed pipe as success. A command continues after its reader has left, as with `| head`, so that its
/// exit code has its outcome.
fn ignore_closed_pipe(written: io::Result<()>) -> io::Result<()> {
    written.or_else(|error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) })
}

/// Returns when the reader of a pipe or socket has closed it. Never returns for a file.
pub(crate) async fn closed(stream: impl AsFd) {
    // The checked constructor would make the stream non-blocking, for other processes too.
    if let Ok(stream) = stream.as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked) {
        while let Ok(ready) = stream.ready(Interest::WRITABLE).await {
            if ready.is_write_closed() {
                return;
            }
            // Clears the readiness, so that the loop waits for the next event.
            let _ = stream.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        }
    }
    std::future::pending::<()>().await;
}

pub(crate) fn shade_of(state: State) -> Shade {
    match state {
        State::Complete => Shade::Good,
        State::Running => Shade::Busy,
        State::Fail | State::Unknown | State::Stopped => Shade::Bad,
        State::Pending | State::Suspended | State::Reserved => Shade::Plain,
    }
}

fn paint(colour: bool, shade: Shade, text: &str) -> String {
    let style = match shade {
        _ if !colour => return text.to_owned(),
        Shade::Plain => return text.to_owned(),
        Shade::Good => Style::new().green(),
        Shade::Busy => Style::new().cyan(),
        Shade::Bad => Style::new().red(),
        Shade::Dim => Style::new().dimmed(),
        Shade::Strong => Style::new().bold(),
    };
    text.style(style).to_string()
}

/// Whether the stream is a terminal with colours and the environment (`NO_COLOR`, `TERM`, ...) allows them.
fn takes_colour(stream: &impl RawStream) -> bool {
    AutoStream::choice(stream) != ColorChoice::Never
}

fn wall_clock() -> UtcTime {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UtcTime::from_unix_nanos(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use futures::FutureExt;

    use super::*;
    use crate::failure::{Exit, Failure, conclude};

    #[test]
    fn a_closed_pipe_does_not_change_the_exit_code() {
        for outcome in [Exit::Done, Exit::Refused] {
            let [out, err] = [(); 2].map(|()| Box::new(io::pipe().unwrap().1));
            let mut console = Console { out, err, ..Console::of_process() };
            let mut command = || {
                console.line("a result")?;
                console.bytes(b"more")?;
                console.note("progress")?;
                Err(Failure::Shown(outcome))
            };
            assert_eq!(conclude(command(), &mut console), outcome);
        }
    }

    #[tokio::test]
    async fn a_reader_that_leaves_is_noticed_without_a_write() {
        async fn check(reader: impl Sized, writer: impl AsFd) {
            let mut closed = Box::pin(closed(writer));
            assert_eq!((&mut closed).now_or_never(), None);
            tokio::task::yield_now().await;
            assert_eq!((&mut closed).now_or_never(), None);
            drop(reader);
            closed.await;
        }
        let (reader, writer) = io::pipe().unwrap();
        check(reader, writer).await;
        let (reader, writer) = UnixStream::pair().unwrap();
        check(reader, writer).await;
        assert_eq!(closed(tempfile::tempfile().unwrap()).now_or_never(), None);
    }
}
