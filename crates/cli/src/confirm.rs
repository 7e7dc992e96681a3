//! Asks at a terminal: for confirmation before a change, or for a secret.

use std::io::{self, BufRead, BufReader, Write};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    keys,
    request::answer::{self, PromptInput},
};

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Consent {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
}

/// Asks for confirmation at a terminal. Without a terminal, `--yes` is needed.
pub(crate) fn ask(question: &str, consent: Consent, console: &mut Console) -> Result<(), Failure> {
    if consent.yes {
        return Ok(());
    }
    if !(console.terminal.input && console.terminal.err) {
        let message = "cannot ask for confirmation without a terminal";
        return Err(Failure::new(Exit::Usage, message, "add --yes"));
    }
    console.flush()?;
    write!(console.err, "{question} [y/N] ")?;
    console.err.flush()?;
    let mut response = String::new();
    BufReader::new(&mut console.input).read_line(&mut response)?;
    if matches!(response.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, "nothing was changed", "answer y, or add --yes"))
}

/// Reads a line without showing it. The inner error is the reason why there is none.
pub(crate) fn ask_hidden(label: &str, console: &mut Console) -> io::Result<Result<String, &'static str>> {
    let keys = (console.take_keys)()?;
    write!(console.err, "{label}: ")?;
    console.err.flush()?;
    let mut discarded_echo = io::sink();
    let input = answer::read(&mut console.input, keys.is_some().then_some(&mut discarded_echo as _))?;
    writeln!(console.err)?;
    Ok(match input {
        PromptInput::Text(text) => Ok(text),
        PromptInput::Interrupted => {
            // Restore the terminal before the signal is raised.
            drop(keys);
            keys::interrupt();
            Err("nothing was entered")
        }
        PromptInput::End => Err("nothing was entered"),
        PromptInput::Refused(reason) => {
            keys.inspect(keys::Keys::discard);
            Err(reason)
        }
    })
}
