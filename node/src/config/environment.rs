//! Finds `CAPSTAN_*` variables that are empty or misspelt. An empty one counts as not set.

use std::{
    collections::BTreeSet,
    env,
    ffi::{OsStr, OsString},
};

use clap::{
    ArgMatches, Args as _, Command, Parser, Subcommand as _,
    error::{ContextKind, ErrorKind},
};

use super::flags::ServerArgs;

const PREFIX: &str = "CAPSTAN_";
/// The variable with the name of the machine, for placed tries. It is not a setting, because a job may start a node.
pub const MACHINE_NAME: &str = "CAPSTAN_MACHINE_NAME";

/// The guardian sets it for its processes. One of them may start a node, which must not report it.
const NODE_DIR_VARIABLE: &str = "CAPSTAN_NODE_DIR";
/// The beginning of a variable for client commands. It is not a section of the settings.
const TOKEN_PREFIX: &str = "CAPSTAN_TOKEN_";
/// The most added, missing, wrong or swapped letters of a misspelt name; at most half of a short one.
const TYPOS_MAX: usize = 2;

/// Parses the command line as [`Parser::parse`] does, but treats empty environment variables as unset. A systemd unit
/// or a container unsets a variable by leaving it empty, as in `CAPSTAN_LOG_LEVEL=`.
pub fn parse<C: Parser>(args: &[OsString]) -> C {
    let mut command = capstan_cli::with_overview(without_empty_variables(C::command()));
    let matches =
        command.try_get_matches_from_mut(args).or_else(|error| retry_as_guid(C::command(), args, error));
    let matches = matches.unwrap_or_else(|error| error.exit());
    C::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command).exit())
}

/// Reads an unknown short flag as the guid that the command lacks, because a guid may begin with a dash. If
/// clap always allowed that, it would no longer name misspelt flags.
fn retry_as_guid(command: Command, args: &[OsString], error: clap::Error) -> Result<ArgMatches, clap::Error> {
    fn allow_hyphen_guids(command: Command) -> Command {
        let is_guid = |arg: &clap::Arg| arg.get_id() == "guid" && arg.is_required_set();
        command
            .mut_args(|arg| if is_guid(&arg) { arg.allow_hyphen_values(true) } else { arg })
            .mut_subcommands(allow_hyphen_guids)
    }
    let is_unknown = error.kind() == ErrorKind::UnknownArgument;
    let is_short = error.get(ContextKind::InvalidArg).is_some_and(|flag| !flag.to_string().starts_with("--"));
    if !is_unknown || !is_short {
        return Err(error);
    }
    allow_hyphen_guids(without_empty_variables(command)).try_get_matches_from(args).map_err(|_| error)
}

fn without_empty_variables(command: Command) -> Command {
    let is_empty = |name: &OsStr| env::var_os(name).is_some_and(|value| value.is_empty());
    command
        .mut_args(|arg| if arg.get_env().is_some_and(is_empty) { arg.env(None::<&str>) } else { arg })
        .mut_subcommands(without_empty_variables)
}

/// A message for each variable of this process that looks like a misspelt setting. These are only doubts,
/// since the variable may belong to another program.
pub fn misspelt_variables() -> Vec<String> {
    let text = |text: OsString| text.to_string_lossy().into_owned();
    misspelt_among(env::vars_os().map(|(name, value)| (text(name), text(value))))
}

/// Returns a sorted message for each of the `given` environment variables that looks like a misspelt setting.
fn misspelt_among(given: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let known = known();
    let mut problems: Vec<String> = given
        .filter(|(name, value)| !value.is_empty() && !is_kubernetes_variable(name, value))
        .filter(|(name, _)| name != NODE_DIR_VARIABLE && !known.contains(name))
        .filter_map(|(name, _)| problem(&name, &known))
        .collect();
    problems.sort_unstable();
    problems
}

/// The variables that the commands of this binary read.
fn known() -> BTreeSet<String> {
    fn collect(command: &Command, into: &mut BTreeSet<String>) {
        let variables = command.get_arguments().filter_map(|arg| arg.get_env()?.to_str());
        into.extend(variables.map(str::to_owned));
        for command in command.get_subcommands() {
            collect(command, into);
        }
    }
    let mut known = BTreeSet::new();
    collect(&ServerArgs::augment_args(Command::new("server")), &mut known);
    collect(&capstan_cli::Command::augment_subcommands(Command::new("capstan")), &mut known);
    known
}

/// The message about an unknown variable, if it is similar to a setting or begins like a section.
fn problem(name: &str, known: &BTreeSet<String>) -> Option<String> {
    let unprefixed = name.strip_prefix(PREFIX)?;
    let typos = |known: &&String| strsim::damerau_levenshtein(unprefixed, known.trim_start_matches(PREFIX));
    let nearest = known.iter().min_by_key(typos)?;
    if typos(&nearest) <= TYPOS_MAX.min(nearest.trim_start_matches(PREFIX).len() / 2) {
        return Some(format!("{name} is not a setting; did you mean {nearest}?"));
    }
    let (section, _) = unprefixed.split_once('_')?;
    let section_prefix = format!("{PREFIX}{section}_");
    let neighbours: Vec<_> =
        known.iter().map(|known| &**known).filter(|setting| setting.starts_with(&section_prefix)).collect();
    let is_a_section = !neighbours.is_empty() && section_prefix != TOKEN_PREFIX;
    is_a_section.then(|| format!("{name} is not a setting; similar ones are {}", neighbours.join(", ")))
}

/// Whether this is one of the variables that Kubernetes sets for each service in a container's namespace. For a
/// service named `capstan-http` they begin with `CAPSTAN_HTTP_`, and would be mistaken for misspelt settings.
fn is_kubernetes_variable(name: &str, value: &str) -> bool {
    let is_number = |port: &str| port.starts_with(|c: char| c.is_ascii_digit());
    let has_port_number = name.split("_PORT_").skip(1).any(is_number);
    let is_port_url = name.ends_with("_PORT") && value.contains("://");
    name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT") || has_port_number || is_port_url
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_setting_is_named_with_the_right_one() {
        let cases = [
            ("CAPSTAN_HTTP_LISTN", "CAPSTAN_HTTP_LISTEN"),
            ("CAPSTAN_NODEID", "CAPSTAN_NODE_ID"),
            ("CAPSTAN_TIMING_LEASES", "CAPSTAN_TIMING_LEASE"),
            ("CAPSTAN_LOG_LEVLE", "CAPSTAN_LOG_LEVEL"),
            ("CAPSTAN_TOKN", "CAPSTAN_TOKEN"),
        ];
        for (given, meant) in cases {
            let messages = misspelt_among([(given.to_owned(), "1".to_owned())].into_iter());
            assert_eq!(messages, [format!("{given} is not a setting; did you mean {meant}?")]);
        }
        let messages = misspelt_among([("CAPSTAN_LOG_FILTER".to_owned(), "info".to_owned())].into_iter());
        let neighbours = "CAPSTAN_LOG_ACCESS, CAPSTAN_LOG_COLOR, CAPSTAN_LOG_FORMAT, CAPSTAN_LOG_LEVEL";
        assert_eq!(messages, [format!("CAPSTAN_LOG_FILTER is not a setting; similar ones are {neighbours}")]);
    }

    #[test]
    fn a_node_that_a_job_starts_ignores_the_name_of_the_machine() {
        let name = MACHINE_NAME;
        let known = known();
        assert_eq!((known.contains(name), problem(name, &known)), (false, None));
    }

    #[test]
    fn variables_of_other_programs_are_not_errors() {
        let given = [
            ("CAPSTAN_ADDR", "127.0.0.1:1"),
            ("CAPSTAN_TOKEN", "a.b"),
            ("CAPSTAN_HTTP_LISTEN", "127.0.0.1:1"),
            ("CAPSTAN_HTTP_LISTN", ""),
            ("CAPSTAN_BIN", "/usr/bin"),
            ("CAPSTAN_ID", "1"),
            ("CAPSTAN_REQUEST_ID", "1"),
            ("CAPSTAN_JOB_ID", "1"),
            ("CAPSTAN_NODE_DIR", "/d"),
            ("CAPSTAN_SERVICE_HOST", "10.0.0.1"),
            ("CAPSTAN_HTTP_SERVICE_PORT_API", "8641"),
            ("CAPSTAN_HTTP_PORT", "tcp://10.0.0.1:8641"),
            ("CAPSTAN_HTTP_PORT_8641_TCP_ADDR", "10.0.0.1"),
            ("HTTP_LISTN", "1"),
        ];
        let given = given.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let messages = misspelt_among(given);
        assert_eq!(messages, [""; 0]);
    }

    #[test]
    fn a_guid_may_begin_with_a_dash_and_unknown_flags_stay_errors() {
        let command = || capstan_cli::Command::augment_subcommands(Command::new("capstan"));
        for (line, is_valid) in [
            ("capstan lrp explain -x", true),
            ("capstan lrp logs -web --version 2", true),
            ("capstan task show -1", true),
            ("capstan lrp explain -x web", false),
            ("capstan lrp logs --folow", false),
            ("capstan lrp events -x", false),
        ] {
            let args: Vec<_> = line.split(' ').map(OsString::from).collect();
            let error = command().try_get_matches_from(&args).unwrap_err();
            assert_eq!(retry_as_guid(command(), &args, error).is_ok(), is_valid, "{line}");
        }
    }
}
