//! Hides tokens and passwords from `ps`.
//!
//! Every user can read the arguments of a process, but only its own user can read its environment. So the
//! binary executes itself again, with a placeholder for each secret argument and the argument in a variable.
//! Work never inherits the environment of a node.

use std::{
    env,
    ffi::OsString,
    io::{self, Write},
    os::unix::process::CommandExt,
    process::Command,
};

const FLAGS: [&str; 6] =
    ["--id-token", "--join", "--jobs-token", "--peer-secret", "--receptor-password", "--token"];
const PLACEHOLDER: &str = "<hidden>";

/// Hides secret arguments from `ps`: executes the binary again, with each secret moved to an environment variable.
/// Returns the original arguments, secrets included. Call it first, because it may replace this process.
pub fn hide() -> Vec<OsString> {
    let args: Vec<OsString> = env::args_os().collect();
    if (0..args.len()).any(|index| is_secret(&args, index)) {
        // With `/proc/self/exe`, the name of the process would become `exe`.
        let mut command = Command::new(env::current_exe().unwrap_or_else(|_| args[0].clone().into()));
        for (index, arg) in args.iter().enumerate().skip(1) {
            if is_secret(&args, index) {
                command.arg(PLACEHOLDER).env(variable(index), arg);
            } else {
                command.arg(arg);
            }
        }
        // `exec` returns only if it fails.
        let error = command.arg0(&args[0]).exec();
        // Standard error may be closed.
        let _ =
            writeln!(io::stderr(), "capstan: warning: cannot hide the secrets in the command line: {error}");
    }

    let restore_secret = |(index, arg): (usize, OsString)| {
        if arg == PLACEHOLDER { env::var_os(variable(index)).unwrap_or(arg) } else { arg }
    };
    args.into_iter().enumerate().map(restore_secret).collect()
}

fn variable(index: usize) -> String {
    format!("CAPSTAN_HIDDEN_ARGUMENT_{index}")
}

/// Whether the argument at this position has a secret: as `--flag=SECRET`, or as the value after such a flag.
fn is_secret(args: &[OsString], index: usize) -> bool {
    let [.., before, arg] = &args[..=index] else { return false };
    let has_value = arg.to_string_lossy().split_once('=').is_some_and(|(flag, _)| FLAGS.contains(&flag));
    let is_value = arg != PLACEHOLDER && FLAGS.iter().any(|flag| before == flag);
    has_value || is_value
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, Subcommand};

    use super::FLAGS;
    use crate::config::ServerArgs;

    #[test]
    fn every_flag_whose_value_the_help_hides_is_listed() {
        fn check(command: &Command) {
            for arg in command.get_arguments().filter(|arg| arg.is_hide_env_values_set()) {
                for name in arg.get_all_aliases().into_iter().flatten().chain(arg.get_long()) {
                    assert!(FLAGS.contains(&&*format!("--{name}")), "{name}");
                }
            }
            command.get_subcommands().for_each(check);
        }
        check(&ServerArgs::augment_args(Command::new("server")));
        check(&capstan_cli::Command::augment_subcommands(Command::new("capstan")));
    }
}
