//! Asks for confirmation before a change.

use std::io::{BufRead, BufReader, Write};

use crate::{
    console::Console,
    failure::{Exit, Failure},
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
    let mut answer = String::new();
    BufReader::new(&mut console.input).read_line(&mut answer)?;
    if matches!(answer.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, "nothing was changed", "answer y, or add --yes"))
}
