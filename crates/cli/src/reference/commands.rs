//! `docs/reference/commands.md`, printed from the definitions that parse the command line.

use std::{collections::BTreeSet, fmt::Write};

use clap::{Arg, Command, Id};

/// Columns at which lines end.
const WIDTH: usize = 110;

const INTRODUCTION: &str = "\
# Commands

Every command of `capstan` with its options. `capstan COMMAND --help` says the same. `capstan server` also
has a flag for each [setting](settings.md).

## Options of every client command

All commands but `server`, `guardian`, `dev`, `recover`, `completion` and `man` are client commands, and take
these:

";

/// The page, in Markdown. `definitions` is the binary's whole command line.
pub fn commands_page(definitions: Command) -> String {
    let mut definitions = definitions.disable_help_subcommand(true);
    definitions.build();
    let mut page = INTRODUCTION.to_owned();
    // The client commands share their global options, so the introduction lists those of the first.
    let is_client = |command: &&Command| command.get_arguments().any(Arg::is_global_set);
    let mut globals = Vec::new();
    if let Some(client) = definitions.get_subcommands().find(is_client) {
        for arg in client.get_arguments().filter(|arg| arg.is_global_set()) {
            option(&mut page, arg);
            globals.push(arg.get_id().clone());
        }
    }
    describe(&mut definitions, globals, &mut BTreeSet::new(), &mut page);
    page
}

/// Describes a command and its subcommands. Leaves out the options in `globals` and the notes in `printed_notes`,
/// because the page already has them.
fn describe(
    command: &mut Command,
    mut globals: Vec<Id>,
    printed_notes: &mut BTreeSet<String>,
    page: &mut String,
) {
    let usage = command.render_usage().to_string();
    let path = command.get_bin_name().unwrap_or_else(|| command.get_name()).to_owned();
    let heading_marks = "#".repeat(path.split(' ').count().max(2));
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    // Writing to a String cannot fail.
    let _ = writeln!(page, "\n{heading_marks} {path}\n");
    for paragraph in about.split("\n\n") {
        let _ = writeln!(page, "{}\n", wrapped(&sentence(paragraph), ""));
    }
    for alias in command.get_visible_aliases() {
        let _ = writeln!(page, "Alias: `{alias}`.\n");
    }
    let _ = writeln!(page, "    {}", usage.trim_start_matches("Usage: "));

    // Settings, such as `cell.zone`, have their own page.
    let is_setting = |arg: &Arg| arg.get_id().as_str().contains('.');
    let is_inherited = |arg: &Arg| arg.is_global_set() && globals.contains(arg.get_id());
    let is_hidden = |arg: &Arg| arg.is_hide_set() || arg.get_id() == "help";
    let is_shown = |arg: &&Arg| !is_setting(arg) && !is_inherited(arg) && !is_hidden(arg);
    let options: Vec<_> = command.get_arguments().filter(is_shown).collect();
    if !options.is_empty() {
        page.push('\n');
        for arg in &options {
            option(page, arg);
        }
    }
    globals.extend(options.iter().filter(|arg| arg.is_global_set()).map(|arg| arg.get_id().clone()));

    let notes = command.get_after_help().map(ToString::to_string);
    if let Some(notes) = notes
        && printed_notes.insert(notes.clone())
    {
        let _ = writeln!(page, "\n```text\n{notes}\n```");
    }
    for subcommand in command.get_subcommands_mut().filter(|subcommand| !subcommand.is_hide_set()) {
        describe(subcommand, globals.clone(), printed_notes, page);
    }
}

/// Writes an option or a positional argument.
fn option(page: &mut String, arg: &Arg) {
    // Without a long name, the argument displays as its short one already.
    let short = if arg.get_long().is_some() { arg.get_short() } else { None };
    let short = short.map(|short| format!("-{short}"));
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    let aliases = aliases.iter().map(|alias| format!("--{alias}"));
    let names = short.into_iter().chain([arg.to_string()]).chain(aliases);
    let names: Vec<_> = names.map(|name| format!("`{name}`")).collect();
    let (help, default) = help_and_default(arg);
    let mut text = format!("* {}: {}", names.join(", "), sentence(&help));
    let values: Vec<_> =
        arg.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
    if !values.is_empty() {
        let _ = write!(text, " One of {}.", values.join(", "));
    }
    if let Some(default) = default {
        let _ = write!(text, " Default: {default}.");
    }
    if let Some(variable) = arg.get_env() {
        let _ = write!(text, " Variable: `{}`.", variable.display());
    }
    let _ = writeln!(page, "{}", wrapped(&text, "  "));
}

/// The help of an argument, and its default in Markdown. A help text ends with `[default: …]` if the default
/// depends on the machine or on other settings.
pub fn help_and_default(arg: &Arg) -> (String, Option<String>) {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let values: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    if arg.get_action().takes_values() && values.iter().any(|value| !value.is_empty()) {
        return (help, Some(format!("`{}`", values.join(","))));
    }
    match help.split_once(" [default: ") {
        Some((help, default)) => (help.to_owned(), Some(default.trim_end_matches(']').to_owned())),
        None => (help, None),
    }
}

/// Adds the full stop that the lines of `--help` omit.
fn sentence(text: &str) -> String {
    if text.ends_with('.') { text.to_owned() } else { format!("{text}.") }
}

/// Breaks a string into lines, and indents those after the first.
fn wrapped(text: &str, indent: &str) -> String {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.is_empty() => line.push_str(word),
            Some(line) if line.chars().count() + 1 + word.chars().count() <= WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(format!("{indent}{word}")),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::testing::Capstan;

    #[test]
    fn a_command_is_listed_with_its_options() {
        let page = commands_page(Capstan::command());
        let expected = "\
### capstan settings set

Change a setting, on all nodes at once.

    capstan settings set [OPTIONS] <NAME> <VALUE>

* `<NAME>`: Name of the setting, as `settings ls` shows it.
* `<VALUE>`: New value.
";
        assert!(page.contains(expected), "{page}");
        assert!(page.contains("* `--timeout <DURATION>`: "), "{page}");
        assert_eq!(
            page.matches("* `--token-file").count(),
            1,
            "the page has the options of all client commands once"
        );
        assert_eq!(page.matches("* `--project-directory <DIR>`").count(), 1, "and those of compose");
    }

    #[test]
    fn lines_end_at_the_last_column() {
        let text = "word ".repeat(60);
        let lines = wrapped(&text, "  ");
        assert!(lines.lines().all(|line| line.len() <= WIDTH) && lines.lines().count() == 3, "{lines}");
    }
}
