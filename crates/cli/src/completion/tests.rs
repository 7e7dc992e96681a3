use std::{env, fs, os::unix::fs::PermissionsExt, process::Command};

use clap::CommandFactory;
use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::testing::{Capstan, node, ok};

/// The candidates for the end of a line. ADDR in it stands for the node.
async fn offered(line: &str, node: &str) -> Option<Vec<String>> {
    let words: Vec<_> = line.replace("ADDR", node).split(' ').map(str::to_owned).collect();
    candidates(&words, Capstan::command(), &Store::default()).await
}

#[tokio::test]
async fn arguments_get_the_names_of_their_kind() {
    let types = ["deploy", "test", "de\nceive"].map(|name| json!({ "Name": name, "Args": [] }));
    let machine = json!({
        "id": 2, "name": "db7", "kind": "server", "state": "up", "reserved": false, "labels": {},
        "requests": 0, "jobs": 0, "instances": 0, "tasks": 0,
    });
    let node = node(vec![
        ok("GET /api/v1/request-list", json!(types).to_string()),
        ok("GET /cluster/v1/machines", json!({ "machines": [machine], "next": null }).to_string()),
    ])
    .await;
    let cases = [
        ("request start --addr ADDR de", "deploy"),
        ("request --addr ADDR ls --type=t", "test"),
        ("node drain --addr ADDR ", "db7\tnode 2"),
        ("event ls --addr ADDR --node ", "db7\tnode 2"),
        ("volume create data --addr ADDR --cell ", "db7\tnode 2"),
        ("process ls --context ", "local\tthis machine"),
        ("context use l", "local\tthis machine"),
    ];
    for (line, name) in cases {
        assert_eq!(offered(line, &node).await, Some(vec![name.to_owned()]), "{line}");
    }
    for line in
        ["", "requ", "request ", "request start -", "request start test ", "node withdraw ", "task rm ", "x "]
    {
        assert_eq!(offered(line, &node).await, None, "{line}");
    }
}

#[tokio::test]
async fn a_node_that_hangs_has_no_names() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = listener.local_addr().unwrap().to_string();
    assert_eq!(offered("lrp show --addr ADDR ", &node).await, Some(Vec::new()));
}

/// Stands for the binary. It has names only for the lines that the test completes.
const BINARY: &str = r#"#!/bin/sh
case "$*" in
"__complete process show --addr db7:1 w" | "__complete lrp ls --context w") printf 'web\tabout\nweb:2\n' ;;
*) exit 1 ;;
esac
"#;

/// Prints the candidates for `$LINE` with the script in the file `_capstan`.
const BASH: &str = r#"source _capstan; COMP_LINE=$LINE COMP_POINT=${#LINE} COMP_WORDS=($LINE)
COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
_capstan capstan "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; printf '%s\n' "${COMPREPLY[@]}""#;
const FISH: &str = "source _capstan; complete -C $LINE | cut -f1";
/// Zsh completes only at a terminal, so the functions that would show the candidates print them.
const ZSH: &str = r#"compdef() { :; }; compset() { :; }; _arguments() { print start; }
_describe() { print -rl -- ${${${(@P)3}%:about}//\\/}; }
source ./_capstan; words=(${=LINE}); CURRENT=$#words; PREFIX=$words[-1]; _capstan"#;

#[test]
#[ignore = "needs zsh and fish"]
fn each_shell_offers_names_and_commands() {
    let directory = tempfile::tempdir().unwrap();
    let binary = directory.path().join("capstan");
    fs::write(&binary, BINARY).unwrap();
    fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", directory.path().display(), env::var("PATH").unwrap());
    let cases = [
        ("capstan process show --addr db7:1 w", "web\nweb:2\n"),
        ("capstan lrp ls --context w", "web\nweb:2\n"),
        ("capstan request sta", "start\n"),
    ];
    for (shell, name, program) in
        [(Shell::Bash, "bash", BASH), (Shell::Zsh, "zsh", ZSH), (Shell::Fish, "fish", FISH)]
    {
        if !capstan_fixtures::require_programs(&[name]) {
            continue;
        }
        fs::write(directory.path().join("_capstan"), script(shell, Capstan::command()).unwrap()).unwrap();
        for (line, expected) in cases {
            let mut command = Command::new(name);
            command.args(["-c", program]).current_dir(directory.path()).env_clear();
            let ran = command.env("HOME", directory.path()).env("PATH", &path).env("LINE", line).output();
            let ran = ran.unwrap();
            let [out, err] = [&ran.stdout, &ran.stderr].map(|bytes| String::from_utf8_lossy(bytes));
            assert_eq!((&*out, &*err), (expected, ""), "{name}: {line}");
        }
    }
}
