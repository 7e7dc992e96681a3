//! `docs/reference/settings.md`, printed from the definitions of the settings.

use std::fmt::Write;

use capstan_cli::help_and_default;
use capstan_model::cluster::settings::{Bounds, DEFINITIONS};
use clap::{Arg, Command, builder::PossibleValue};

use super::settings::{self, Settings};

const NODE: &str = "\
# Settings

Every setting of a node and of the cluster.

## Settings of a node

`capstan server` reads them from its configuration file, from variables and from flags. Flags win over
variables, and variables win over the file. A change takes effect at the next start. This checks a file:

```sh
capstan server --check --config /etc/capstan/capstan.toml
```

A duration is written as `100ms`, `5s` or `1h 30m`, and is from 1ms to 365days. A size is written as `64MiB`.
The variable of `cell.memory_mb` is `CAPSTAN_CELL_MEMORY_MB`, and all others follow the same rule.

| setting | flag | default | bounds | meaning |
|---|---|---|---|---|
";

const CLUSTER: &str = "
## Settings of the cluster

They are the same on all nodes, and a change takes effect at once:

```sh
capstan settings ls
capstan settings set archive_days 90
```

| setting | default | bounds | meaning |
|---|---|---|---|
";

/// Renders the settings reference in Markdown: a table of node settings, and one of cluster settings.
pub fn page() -> String {
    let mut server = Command::new("server").disable_help_flag(true).args(settings::arguments());
    server.build();

    let mut page = NODE.to_owned();
    for setting in server.get_arguments() {
        let (meaning, default) = help_and_default(setting);
        let name = code(setting.get_id().as_str());
        let aliases = setting.get_visible_aliases().unwrap_or_default();
        let alias_flags = aliases.iter().map(|alias| format!(", `--{alias}`")).collect::<String>();
        let flags = code(&setting.to_string()) + &alias_flags;
        row(&mut page, &[&name, &flags, &default.unwrap_or_default(), &bounds(setting), &meaning]);
    }

    page += CLUSTER;
    for setting in DEFINITIONS {
        let bounds = match &setting.bounds {
            Bounds::Numbers(bounds) => format!("{} to {}", bounds.start(), bounds.end()),
            Bounds::Words(words) => words.join(", "),
            Bounds::UrlOrOff => "off, or a URL".to_owned(),
        };
        row(&mut page, &[&code(setting.name), &code(&setting.default.value()), &bounds, setting.meaning]);
    }
    page
}

/// Writes a row of a table.
fn row(page: &mut String, cells: &[&str]) {
    // Writing to a String cannot fail.
    let _ = writeln!(page, "| {} |", cells.join(" | "));
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

/// Describes the allowed values of a setting: its keywords or its minimum. Empty if it has neither.
fn bounds(setting: &Arg) -> String {
    let words = setting.get_possible_values();
    if !words.is_empty() {
        return words.iter().map(PossibleValue::get_name).collect::<Vec<_>>().join(", ");
    }
    let numbers = Settings::default().numbers();
    let number = numbers.iter().find(|(name, ..)| *name == setting.get_id().as_str());
    number.map_or_else(String::new, |(.., minimum)| format!("at least {minimum}"))
}
