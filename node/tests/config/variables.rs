//! Variables of the environment. They belong to a process, so each test starts the program.

use crate::{
    config::{Cli, NODE, with_voters},
    harness,
};

#[test]
fn the_environment_wins_over_the_file_and_flags_over_the_environment() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("capstan.toml");
    std::fs::write(&path, with_voters(NODE)).unwrap();
    let check = |flags: &[&str]| {
        let output = harness::capstan()
            .args(["server", "--check"])
            .args(flags)
            .env("CAPSTAN_CONFIG", &path)
            .env("CAPSTAN_NODE_ID", "2")
            .env("CAPSTAN_PEER_DIAL", "1=127.0.0.1:9,2=127.0.0.1:10")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code(), text)
    };
    // Each voter is configured to dial itself, so the message shows the id that counts.
    let (code, text) = check(&[]);
    assert_eq!(code, Some(78), "{text}");
    assert!(text.contains("peer.dial: 2 is this node itself"), "{text}");
    let (code, text) = check(&["--node-id", "1"]);
    assert_eq!(code, Some(78), "{text}");
    assert!(text.contains("peer.dial: 1 is this node itself"), "{text}");
}

/// The exit code and the output of `capstan server --check` with these variables.
fn checked(variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("capstan.toml");
    std::fs::write(&path, with_voters(NODE)).unwrap();
    let mut command = harness::capstan();
    command.args(["server", "--check", "--config"]).arg(&path).envs(variables.iter().copied());
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn an_empty_variable_counts_as_not_set() {
    let command = <Cli as clap::CommandFactory>::command();
    let names: Vec<_> = command.get_arguments().filter_map(|arg| arg.get_env()?.to_str()).collect();
    assert!(names.contains(&"CAPSTAN_LOG_LEVEL") && names.contains(&"CAPSTAN_INSECURE"), "{names:?}");
    let empty: Vec<_> = names.iter().map(|name| (*name, "")).collect();
    assert_eq!(checked(&empty), (Some(0), "the configuration of node 1 is fine\n".to_owned()));
}

#[test]
fn a_misspelt_variable_is_named_with_the_right_one() {
    let (code, said) = checked(&[("CAPSTAN_HTTP_LISTN", "127.0.0.1:1"), ("CAPSTAN_ADDR", "127.0.0.1:1")]);
    let expected = "capstan: CAPSTAN_HTTP_LISTN is not a setting; did you mean CAPSTAN_HTTP_LISTEN?\n";
    assert_eq!((code, &*said), (Some(78), expected));
}

#[test]
fn a_variable_that_looks_like_a_setting_is_named_and_stops_no_node() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("capstan.toml");
    std::fs::write(&path, with_voters(NODE)).unwrap();
    let mut command = harness::capstan();
    // The node gets as far as its data directory, which cannot be below a file.
    command.args(["server", "--config"]).arg(&path).arg("--data").arg(path.join("data"));
    let output = command.env("CAPSTAN_HTTP_LISTN", "1").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("CAPSTAN_HTTP_LISTN is not a setting"), "{said}");
    assert!(said.contains("cannot use the data directory"), "{said}");
}

#[test]
fn a_client_command_names_a_misspelt_variable_and_runs() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = harness::capstan();
    command.args(["spec", "lint"]).arg(directory.path()).env("CAPSTAN_ADR", "127.0.0.1:1");
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        said.starts_with("capstan: CAPSTAN_ADR is not a setting; did you mean CAPSTAN_ADDR?\n"),
        "{said}"
    );
    assert_eq!(output.status.code(), Some(1));
}
