//! Reads single keys from a terminal, so that a pasted text arrives whole.
//!
//! A terminal in its normal mode passes on whole lines. It cuts each at 4,095 bytes, and does not distinguish
//! a pasted line ending from the enter key.

use std::io::{self, Write, stderr, stdin};

use rustix::{
    process::{Signal, getpid, kill_process},
    termios::{
        InputModes, LocalModes, OptionalActions, QueueSelector, SpecialCodeIndex, Termios, tcflush,
        tcgetattr, tcsetattr,
    },
};

/// Makes the terminal mark pasted text.
const MARK_PASTES: &[u8] = b"\x1b[?2004h";
const MARK_NO_PASTES: &[u8] = b"\x1b[?2004l";

/// Standard input as single keys that the terminal does not show. Dropping this restores the terminal.
#[derive(Debug)]
pub(crate) struct Keys {
    before: Termios,
}

impl Keys {
    /// Configures the terminal to deliver each key at once, without echo or signals, and to mark pasted text. Dropping
    /// the result restores the terminal.
    ///
    /// # Errors
    /// Standard input is not a terminal.
    pub(crate) fn of_process() -> io::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut unbuffered = before.clone();
        unbuffered
            .local_modes
            .remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG | LocalModes::IEXTEN);
        // Keeps carriage returns in pasted text.
        unbuffered.input_modes.remove(InputModes::ICRNL);
        // A read returns as soon as one byte has arrived, and never times out.
        unbuffered.special_codes[SpecialCodeIndex::VMIN] = 1;
        unbuffered.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(stdin(), OptionalActions::Now, &unbuffered)?;
        stderr().write_all(MARK_PASTES)?;
        Ok(Self { before })
    }

    /// Discards unread input. The shell would run it as commands.
    pub(crate) fn discard(&self) {
        // The terminal may have gone.
        let _ = tcflush(stdin(), QueueSelector::IFlush);
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        // The terminal may have gone.
        let _ = stderr().write_all(MARK_NO_PASTES);
        let _ = tcsetattr(stdin(), OptionalActions::Drain, &self.before);
    }
}

/// Ends this process by SIGINT, as ctrl-C does in the normal mode of a terminal. A calling script then ends
/// too.
pub(crate) fn interrupt() {
    // A process may always signal itself.
    let _ = kill_process(getpid(), Signal::INT);
}
