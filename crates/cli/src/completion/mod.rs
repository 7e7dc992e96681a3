//! Shell completion. The scripts of `clap_complete` know commands and options. For names, they run
//! `capstan __complete WORD...`.
//!
//! The dynamic engine of `clap_complete` does not fit: its completers cannot see `--context` or `--addr`.

mod names;
#[cfg(test)]
mod tests;

use std::{ffi::OsString, io, process::ExitCode};

use clap::{Arg, ArgMatches, FromArgMatches};
use clap_complete::{
    Generator,
    shells::{Bash, Fish, Zsh},
};

use self::names::Kind;
use crate::{CallOptions, console::Console, context::Store, reference::Shell};

/// The first argument with which the scripts run the binary.
pub const COMPLETE_ARGUMENT: &str = "__complete";

/// Stands for the word at the cursor. It is a number, so that the parsers of ids accept it too.
const CURSOR: &str = "18446744073709551557";

/// The script for a shell. It is made in memory, because the generators panic if their output is closed.
pub(crate) fn script(shell: Shell, mut definitions: clap::Command) -> io::Result<String> {
    let name = definitions.get_name().to_owned();
    definitions.set_bin_name(name);
    definitions.build();
    let mut script = Vec::new();
    match shell {
        Shell::Bash => Bash.try_generate(&definitions, &mut script),
        Shell::Zsh => Zsh.try_generate(&definitions, &mut script),
        Shell::Fish => Fish.try_generate(&definitions, &mut script),
    }?;
    let script = String::from_utf8_lossy(&script);

    // In bash and zsh, the generated function first tries to complete a name.
    let entry = "_capstan() {\n";
    let names_first =
        |names| script.replacen(entry, &format!("{names}\n{entry}    _capstan_names \"$@\" && return\n"), 1);
    Ok(match shell {
        Shell::Bash => names_first(include_str!("names.bash")),
        Shell::Zsh => names_first(include_str!("names.zsh")),
        Shell::Fish => format!("{script}\n{}", include_str!("names.fish")),
    })
}

/// Prints the names that complete the last of `words`, which are the command line without the binary. A tab
/// and a description may follow each. The exit code is 1 if the word is not a name.
///
/// It prints no errors, because they would appear in the middle of the user's line.
pub fn complete(words: impl Iterator<Item = OsString>, definitions: clap::Command) -> ExitCode {
    let words: Vec<_> = words.map(|word| word.to_string_lossy().into_owned()).collect();
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return ExitCode::FAILURE;
    };
    let lines = runtime.block_on(candidates(&words, definitions, &Store::of_process()));
    // A DNS lookup may still hang.
    runtime.shutdown_background();
    let mut console = Console::of_process();
    let Some(lines) = lines else { return ExitCode::FAILURE };
    let printed = lines.iter().try_for_each(|line| console.line(line));
    let flushed = console.flush();
    if printed.is_ok() && flushed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Lists the names for the last word; `None` if it is not a name. To find its argument, this parses the command
/// line with [`CURSOR`] in place of the word.
async fn candidates(words: &[String], definitions: clap::Command, store: &Store) -> Option<Vec<String>> {
    let (word, earlier_words) = words.split_last()?;
    let (cursor, prefix) = match word.split_once('=') {
        Some((option, value)) if option.starts_with("--") => (format!("{option}={CURSOR}"), value),
        _ if word.starts_with('-') => return None,
        _ => (CURSOR.to_owned(), word.as_str()),
    };
    let mut definitions = definitions.ignore_errors(true);
    let line =
        ["capstan"].into_iter().chain(earlier_words.iter().map(String::as_str)).chain([cursor.as_str()]);
    let matches = definitions.try_get_matches_from_mut(line).ok()?;

    // Descend to the innermost subcommand.
    let mut command = &definitions;
    let mut matches = &matches;
    let mut path = Vec::new();
    while let Some((name, sub_matches)) = matches.subcommand() {
        command = command.find_subcommand(name)?;
        matches = sub_matches;
        path.push(name);
    }
    let arg = command.get_arguments().find(|arg| has_cursor(matches, arg))?;
    let kind = Kind::of(&path, arg)?;
    let mut options = CallOptions::from_arg_matches(matches).ok()?;
    options.select_context(store);
    Some(names::list(kind, prefix, &options, store).await)
}

fn has_cursor(matches: &ArgMatches, arg: &Arg) -> bool {
    let values = matches.try_get_raw(arg.get_id().as_str()).ok().flatten();
    values.is_some_and(|mut values| values.any(|value| value == CURSOR))
}
