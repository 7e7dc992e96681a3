//! Completion scripts, man pages and `docs/reference/commands.md`, all made from the definitions that parse
//! the command line.

mod commands;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap_complete::{
    Generator,
    shells::{Bash, Fish, Zsh},
};
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};

pub use self::commands::{commands_page, help_and_default};
use crate::{
    console::Console,
    failure::{Exit, Failure},
};

const COMPLETION_HELP: &str = "\
To install the script for one user:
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
        ReferenceCommand::Completion { shell } => Ok(console.bytes(&completion(*shell, definitions)?)?),
        ReferenceCommand::Man { directory } => write_pages(definitions, directory).map_err(|error| {
            let message = format!("cannot write man pages to {}: {error}", directory.display());
            Failure::new(Exit::Usage, message, "name a directory that you may write to")
        }),
    }
}

/// The script for a shell. It is made in memory, because the generators panic if their output is closed.
fn completion(shell: Shell, mut definitions: clap::Command) -> io::Result<Vec<u8>> {
    let name = definitions.get_name().to_owned();
    definitions.set_bin_name(name);
    definitions.build();
    let mut script = Vec::new();
    match shell {
        Shell::Bash => Bash.try_generate(&definitions, &mut script),
        Shell::Zsh => Zsh.try_generate(&definitions, &mut script),
        Shell::Fish => Fish.try_generate(&definitions, &mut script),
    }?;
    Ok(script)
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
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        write_page(below, source, directory)?;
    }
    let notes = command.get_after_help().map(ToString::to_string);
    let man = Man::new(command.clone().after_help(None::<&str>)).source(source).manual("Capstan");
    let mut page = Vec::new();
    man.render(&mut page)?;
    if let Some(notes) = notes {
        // The notes have tables, so their lines stay as they are.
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
    use std::process::Command;

    use clap::CommandFactory;

    use super::*;
    use crate::testing::Capstan;

    /// Lets a shell check the syntax of its script.
    fn check(shell: &str, script: &[u8]) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), script).unwrap();
        let checked = Command::new(shell).arg("-n").arg(file.path()).output();
        let checked = checked.unwrap_or_else(|error| panic!("{shell}: {error}; script/test installs it"));
        let errors = String::from_utf8_lossy(&checked.stderr);
        assert!(checked.status.success() && errors.is_empty(), "{shell}: {errors}");
    }

    #[test]
    fn shells_accept_their_scripts_and_complete_nested_commands() {
        let cases = [
            (Shell::Bash, "bash", "capstan__subcmd__request,start)"),
            (Shell::Zsh, "zsh", "'start:Start a request"),
            (Shell::Fish, "fish", "__fish_capstan_using_subcommand request"),
        ];
        for (shell, name, nested) in cases {
            let script = completion(shell, Capstan::command()).unwrap();
            check(name, &script);
            let script = String::from_utf8(script).unwrap();
            assert!(script.contains(nested), "{name} completes request start: {script}");
        }
    }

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
