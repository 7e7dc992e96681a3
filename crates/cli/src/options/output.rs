//! Prints the result of a command in the format that `--output` selects.

use std::fmt::Display;

use serde::Serialize;

use crate::{console::Console, failure::Failure, text::table::Table};

/// The output format of a client command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Aligned text for people
    Table,
    /// JSON for programs
    Json,
}

impl Output {
    /// Prints either `json` or `text`.
    pub(crate) fn print(
        self,
        json: &impl Serialize,
        text: impl Display,
        console: &mut Console,
    ) -> Result<(), Failure> {
        match self {
            Self::Json => Ok(console.json(json)?),
            Self::Table => Ok(console.line(text)?),
        }
    }

    /// Prints `items` as JSON or as a table. The note `if_empty` replaces a table without rows.
    pub(crate) fn print_list<T: Serialize>(
        self,
        items: &[T],
        table: impl FnOnce(&[T]) -> Table,
        if_empty: &str,
        console: &mut Console,
    ) -> Result<(), Failure> {
        match self {
            Self::Json => Ok(console.json(&items)?),
            Self::Table if items.is_empty() => Ok(console.note_dim(if_empty)?),
            Self::Table => Ok(console.line(table(items).render(console))?),
        }
    }

    /// Suggests the next step on standard error, unless the output is JSON.
    pub(crate) fn suggest(self, next: &str, console: &mut Console) -> Result<(), Failure> {
        if self == Self::Table { Ok(console.note(&format!("next: {next}"))?) } else { Ok(()) }
    }
}
