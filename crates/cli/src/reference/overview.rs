//! The text of `capstan --help`, which groups the commands by task.

use std::fmt::Write;

use clap::Command;

/// The most common tasks come first.
const GROUPS: [(&str, &str); 7] = [
    ("Every day", "status run compose exec ui login"),
    ("Pipelines", "spec request approval trigger"),
    ("Services", "lrp ingress volume image endpoints task"),
    ("Configuration and access", "secret variable project token auth audit"),
    ("Operating a cluster", "cluster node cell event backup settings domain"),
    ("Running nodes", "dev server guardian isolate recover"),
    ("This machine", "context proxy completion man"),
];

const EXAMPLES: &str = "\
Examples:
  capstan dev                        start a cluster on this machine
  capstan run pipeline.yaml          run a pipeline, and show its output
  capstan compose up -d              deploy the compose file in this directory
  capstan compose logs -f web        follow the output of one of its services
  capstan status                     see what runs, and what needs attention

`capstan COMMAND --help` explains a command, its options and its exit codes.";

/// Replaces clap's plain list of the commands.
pub fn with_overview(command: Command) -> Command {
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        // Writing to a String cannot fail.
        let _ = writeln!(template, "\n{heading}:");
        for listed in names.split(' ').filter_map(|name| command.find_subcommand(name)) {
            let about = listed.get_about().unwrap_or_default();
            let _ = writeln!(template, "  {:<12}{about}", listed.get_name());
        }
    }
    command.help_template(format!("{template}\nOptions:\n{{options}}\n\n{EXAMPLES}"))
}
