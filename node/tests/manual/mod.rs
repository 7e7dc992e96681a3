//! Runs the commands of the README and of the tutorial as a reader would, and compares what they print.
//!
//! * `page` says what the blocks of such a page mean.
//! * `pattern` compares output, with `…` as a wildcard.
//! * `terminal` is the reader's shell, on a machine of its own.

mod page;
mod pattern;
mod terminal;

use std::{
    env, fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use capstan_testing::{require_container_programs, require_programs};

use self::{
    page::Block,
    terminal::{POLL_EVERY, Terminal},
};
use crate::dev_cluster::PATIENCE;

const BINARY: &str = env!("CARGO_BIN_EXE_capstan");
/// The section of the README that needs an installed cluster.
const ONLINE: &str = "## Put a compose file online";
const BOOT_OR_DEPLOYMENT_WITHIN: Duration = Duration::from_secs(300);

fn checkout() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The reader is in a clone. Its `script/dev` starts the binary of the tests instead of building one. That runs
/// until the end, so `script/test` on the next line never starts.
#[test]
fn the_commands_of_the_readme_print_what_it_shows() {
    let Some(simulator) = env::var_os("CAPSTAN_SIM") else {
        return capstan_testing::skip("needs the simulator in CAPSTAN_SIM, as script/test system sets it");
    };
    if !require_programs(&["curl", "pkill"]) {
        return;
    }
    let Some(mut terminal) = Terminal::open() else { return };
    let clone = terminal.home();
    fs::create_dir_all(clone.join("target/release")).unwrap();
    symlink(BINARY, clone.join("target/release/capstan")).unwrap();
    symlink(checkout().join("examples"), clone.join("examples")).unwrap();
    fs::create_dir(clone.join("script")).unwrap();
    let script = "#!/bin/sh\nexec target/release/capstan dev --specs examples/specs --jobs examples/jobs\n";
    fs::write(clone.join("script/dev"), script).unwrap();
    fs::set_permissions(clone.join("script/dev"), fs::Permissions::from_mode(0o755)).unwrap();
    symlink(simulator, clone.join("script/sim")).unwrap();
    follow_sections("README.md", &mut terminal, |heading| heading != ONLINE);
}

/// The reader has `capstan` in `PATH`, and no clone.
#[test]
fn the_commands_of_the_tutorial_print_what_it_shows() {
    if !require_programs(&["curl", "jq", "python3", "redis-server"]) {
        return;
    }
    let Some(mut terminal) = Terminal::open() else { return };
    let bin = terminal.home().join("bin");
    fs::create_dir(&bin).unwrap();
    symlink(BINARY, bin.join("capstan")).unwrap();
    terminal.run("PATH=~/bin:$PATH");
    follow("docs/start/tutorial.md", &mut terminal);
}

/// The reader is logged in at an installed cluster.
#[test]
fn slow_the_commands_of_the_second_tutorial_print_what_it_shows() {
    if !require_container_programs() || !require_programs(&["dpkg-shlibdeps", "curl", "jq", "traefik"]) {
        return;
    }
    let mut cluster = Command::new(checkout().join("script/cluster"));
    let mut terminal = Terminal::start(cluster.env("CAPSTAN_BIN", BINARY), BOOT_OR_DEPLOYMENT_WITHIN);
    follow("docs/start/tutorial-https.md", &mut terminal);
    terminal.run("cd");
    follow_sections("README.md", &mut terminal, |heading| heading == ONLINE);
}

fn follow(path: &str, terminal: &mut Terminal) {
    follow_sections(path, terminal, |_| true);
}

fn follow_sections(path: &str, terminal: &mut Terminal, is_wanted: fn(&str) -> bool) {
    let text = fs::read_to_string(checkout().join(path)).unwrap();
    let mut blocks = page::blocks(&text).unwrap_or_else(|problem| panic!("{path}:{problem}"));
    blocks.retain(|block| is_wanted(page::section(&text, block)));
    assert!(!blocks.is_empty(), "{path} has no such section");
    let has_cluster = terminal.run("test -d \"$INSTALLED_CLUSTER\"").0 == 0;
    assert!(has_cluster || blocks.iter().any(Block::starts_cluster), "{path} starts no cluster");
    for block in &blocks {
        let begun = Instant::now();
        while let Err(problem) = run(block, terminal) {
            assert!(block.repeats() && begun.elapsed() < PATIENCE, "{path}:{}: {problem}", block.line);
            thread::sleep(POLL_EVERY);
        }
        println!("{path}:{} took {:.1?}", block.line, begun.elapsed());
    }
}

fn run(block: &Block, terminal: &mut Terminal) -> Result<(), String> {
    let (printed, unstated) = if block.starts_cluster() {
        (terminal.start_cluster(&block.commands.join("\n")), "…")
    } else {
        let mut printed = String::new();
        for command in &block.commands {
            let (code, output) = terminal.run(command);
            printed += &output;
            if code != page::exit_code(command) {
                return Err(format!("`{command}` exited with {code} after this output:\n{printed}"));
            }
        }
        (printed, "")
    };
    let shown = block.output.as_deref().unwrap_or(unstated);
    if pattern::matches(shown, &printed) {
        Ok(())
    } else {
        Err(format!("the page shows:\n{shown}\nthe commands printed:\n{printed}"))
    }
}
