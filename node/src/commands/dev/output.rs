//! The logs of all nodes in one stream, each line with the name of its node.

use std::{
    io::{self, IsTerminal, Write},
    path::Path,
};

use owo_colors::{AnsiColors, OwoColorize};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};

use super::node_process::MachineKey;

const COLORS: [AnsiColors; 7] = [
    AnsiColors::Cyan,
    AnsiColors::Magenta,
    AnsiColors::Yellow,
    AnsiColors::Green,
    AnsiColors::Blue,
    AnsiColors::BrightRed,
    AnsiColors::BrightCyan,
];

/// Whether standard error is a terminal that shows colours.
pub(super) fn is_colored() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

/// Copies a node's stream to standard error, line by line, until it ends.
pub(super) async fn copy(node: MachineKey, stream: impl AsyncRead + Unpin) {
    let prefix = prefix(node, is_colored());
    let mut lines = BufReader::new(stream);
    let mut line = Vec::new();
    while matches!(lines.read_until(b'\n', &mut line).await, Ok(1..)) {
        let text = String::from_utf8_lossy(&line);
        // Standard error may be closed; the cluster runs all the same.
        let _ = writeln!(io::stderr(), "{prefix}{}", text.trim_end_matches('\n'));
        line.clear();
    }
}

/// Writes a line of the supervisor itself.
pub(super) fn say(text: &str) {
    let name = if is_colored() { "dev".bold().to_string() } else { "dev".to_owned() };
    let _ = writeln!(io::stderr(), "{name} | {text}");
}

/// A path as a string: relative if it is below the current directory.
pub(super) fn short(path: &Path) -> String {
    let here = std::env::current_dir().unwrap_or_default();
    match path.strip_prefix(here) {
        Ok(below) if below.as_os_str().is_empty() => ".".to_owned(),
        Ok(below) => format!("./{}", below.display()),
        Err(_) => path.display().to_string(),
    }
}

/// The name in front of each log line of a machine. Servers take their colours from the start of [`COLORS`], and
/// workers from its end.
fn prefix(node: MachineKey, colored: bool) -> String {
    let (name, color) = match node {
        MachineKey::Server(id) => (format!("n{id}"), id - 1),
        MachineKey::Worker(number) => (format!("w{number}"), COLORS.len() - 1 - (number - 1) % COLORS.len()),
    };
    if colored { format!("{} | ", name.color(COLORS[color % COLORS.len()])) } else { format!("{name:3} | ") }
}
