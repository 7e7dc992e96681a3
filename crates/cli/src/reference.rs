//! Completion scripts, man pages and `docs/reference/commands.md`, all made from the definitions that parse
//! the command line.

mod commands;
mod overview;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap_mangen::{
    Man,
    roff::{Roff, roman},
};

pub use self::{
    commands::{commands_page, help_and_default},
    overview::with_overview,
};
use crate::{
    completion,
    console::Console,
    failure::{Exit, Failure},
};

const COMPLETION_HELP: &str = "\
The script completes commands, options, and the names of requests, processes, machines and contexts.
To install it for one user:
  bash  capstan completion bash > ~/.local/share/bash-completion/completions/capstan
  zsh   capstan completion zsh > ~/.zfunc/_capstan    with fpath+=~/.zfunc before compinit in ~/.zshrc
  fish  capstan completion fish > ~/.config/fish/completions/capstan.fish";

#[derive(Debug, clap::Subcommand)]
pub enum ReferenceCommand {
    /// Print the completion script for a shell
    #[command(after_help = COMPLETION_HELP)]
    Completion {
        /// Name of the shell
        shell: Shell,
    },
    /// Write the man pages, one for each command
    Man {
        /// Directory for the pages, such as /usr/local/share/man/man1
        #[arg(value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
        directory: PathBuf,
    },
}

/// A shell that completes commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Shell {
    /// GNU Bash
    Bash,
    /// The Z shell
    Zsh,
    /// The friendly interactive shell
    Fish,
}

pub(crate) fn run(
    command: &ReferenceCommand,
    definitions: clap::Command,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        ReferenceCommand::Completion { shell } => {
            Ok(console.bytes(completion::script(*shell, definitions)?.as_bytes())?)
        }
        ReferenceCommand::Man { directory } => write_pages(definitions, directory).map_err(|error| {
            let message = format!("cannot write man pages to {}: {error}", directory.display());
            Failure::new(Exit::Usage, message, "name a directory that you may write to")
        }),
    }
}

fn write_pages(definitions: clap::Command, directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let source = format!("{} {}", definitions.get_name(), definitions.get_version().unwrap_or_default());
    let mut definitions = definitions.disable_help_subcommand(true);
    definitions.build();
    write_page(&definitions, &source, directory)
}

/// Writes the page of a command and of those below it.
fn write_page(command: &clap::Command, source: &str, directory: &Path) -> io::Result<()> {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        write_page(subcommand, source, directory)?;
    }
    let notes = command.get_after_help().map(ToString::to_string);
    let without_notes = command.clone().after_help(None::<&str>);
    let man = Man::new(without_notes).source(source).manual("Capstan");
    let mut page = Vec::new();
    man.render(&mut page)?;
    if let Some(notes) = notes {
        // The notes have tables, so roff's `nf` (no fill) and `fi` keep their lines as they are.
        let mut section = Roff::new();
        section.control("SH", ["NOTES"]).control("nf", []);
        for line in notes.lines() {
            section.text([roman(line)]);
        }
        section.control("fi", []).to_writer(&mut page)?;
    }
    fs::write(directory.join(man.get_filename()), page)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::testing::Capstan;

    #[test]
    fn every_command_except_hidden_ones_has_a_man_page() {
        let directory = tempfile::tempdir().unwrap();
        let pages = directory.path().join("man1");
        let hidden = clap::Command::new("concealed").hide(true);
        write_pages(Capstan::command().subcommand(hidden), &pages).unwrap();
        let page = |name: &str| fs::read_to_string(pages.join(name));
        let top = page("capstan.1").unwrap();
        assert!(top.contains("capstan\\-request(1)") && !top.contains("concealed"), "{top}");
        let nested = page("capstan-request-start.1").unwrap();
        let heading =
            format!(".TH capstan-request-start 1  \"capstan {}\" Capstan", env!("CARGO_PKG_VERSION"));
        assert!(nested.contains(&heading), "{nested}");
        assert!(page("capstan-concealed.1").is_err() && page("capstan-help.1").is_err());
    }
}
