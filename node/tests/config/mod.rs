//! Texts, flags and variables become a configuration or an error message.

mod settings;
mod sources;
mod starts;
mod variables;

use capstan_node::config::{Config, ServerArgs};
use clap::Parser;

/// The flags of `capstan server`.
#[derive(clap::Parser)]
struct Cli {
    #[command(flatten)]
    server: ServerArgs,
}

const TWO_VOTERS: &str = r#"
[[voter]]
id = 2
peer = "127.0.0.1:8742"
http = "127.0.0.1:8642"
[[voter]]
id = 1
peer = "127.0.0.1:8741"
http = "127.0.0.1:8641"
"#;

/// Loads a file with this text, and these flags.
fn load(text: &str, flags: &[&str]) -> Result<Config, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("capstan.toml");
    std::fs::write(&path, text).unwrap();
    let config = ["capstan", "--config", path.to_str().unwrap()];
    let cli = Cli::try_parse_from(config.iter().chain(flags)).map_err(|error| error.to_string())?;
    Config::load(cli.server)
        .map_err(|error| error.to_string().replace(path.to_str().unwrap(), "capstan.toml"))
}

fn with_voters(text: &str) -> String {
    format!("{text}\n{TWO_VOTERS}")
}

/// As `capstan node invite` prints it.
const TOKEN: &str = "cap1-000102030405060708090a0b0c0d0e0f1011121314151617@10.0.0.1:8741";

const NODE: &str = r#"node = { id = 1, data = "/var/lib/capstan" }"#;
