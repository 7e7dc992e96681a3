//! The ways in which a node starts, and `capstan server --check`.

use capstan_model::{
    ids::{ClusterId, DiskId, NodeId},
    time::Timestamp,
};
use capstan_node::config::{Config, RestoreSource, Start};
use capstan_raft_store::{engine::RocksDisk, identity, peer::JoinResult};
use clap::Parser;

use crate::{
    config::{Cli, NODE, TOKEN, with_voters},
    harness,
};

/// Loads these flags alone.
fn load_flags(flags: &[&str]) -> Result<Config, String> {
    let cli = Cli::try_parse_from(["capstan"].iter().chain(flags)).map_err(|error| error.to_string())?;
    Config::load(cli.server).map_err(|error| error.to_string())
}

#[test]
fn an_empty_directory_needs_a_way_to_start() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().to_str().unwrap();
    let error = load_flags(&["--data", data]).unwrap_err();
    for way in ["--bootstrap ", "--join TOKEN ", "[[voter]] and node.id "] {
        assert!(error.contains(way), "{error}");
    }

    let address = ["--data", data, "--address", "10.0.0.11"];
    let config = load_flags(&[&address[..], &["--found"]].concat()).unwrap();
    assert_eq!((&config.start, config.node()), (&Start::Found, Some(NodeId(1))));
    assert_eq!(
        (&*config.http_listen.to_string(), &*config.peer_listen.to_string()),
        ("0.0.0.0:8641", "0.0.0.0:8741")
    );
    assert_eq!(config.founders(), [NodeId(1)]);
    let host = config.host.clone().unwrap();
    assert_eq!(
        (&*config.http_address(&host), &*config.peer_address(&host)),
        ("10.0.0.11:8641", "10.0.0.11:8741")
    );
    assert!(config.http_needs_auth, "other machines can call it");

    let config = load_flags(&["--data", data, "--join", TOKEN]).unwrap();
    assert_eq!((config.start.clone(), config.node()), (Start::Join(TOKEN.parse().unwrap()), None));
    assert_eq!((config.founders(), &config.seeds[..]), (vec![], &["10.0.0.1:8741".to_owned()][..]));

    std::fs::write(directory.path().join("found.wanted"), "").unwrap();
    assert_eq!(load_flags(&address).unwrap().start, Start::Found);
    std::fs::write(directory.path().join("join.wanted"), TOKEN).unwrap();
    assert_eq!(load_flags(&address).unwrap().start, Start::Join(TOKEN.parse().unwrap()));
}

#[test]
fn a_backup_is_restored_only_if_it_is_there() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().to_owned();
    let data = dir.join("data");
    let file = dir.join("a.backup");
    std::fs::write(&file, "").unwrap();
    let [data, file, dir] = [&data, &file, &dir].map(|path| path.to_str().unwrap());
    let load =
        |flags: &[&str]| load_flags(&[&["--data", data, "--address", "10.0.0.11"][..], flags].concat());
    let config = load(&["--restore", dir, "--until", "2026-12-18T13:05:00+01:00"]).unwrap();
    let until = Some(Timestamp(1_797_595_500_000_000_000));
    assert_eq!(config.start, Start::Restore(RestoreSource { from: dir.into(), until, backup: None }));
    assert_eq!((config.node(), config.founders(), config.host.as_deref()), (None, vec![], Some("10.0.0.11")));
    let cases: [(&[&str], &str); 6] = [
        (&["--restore", "/no/such"], "--restore /no/such: there is no such file or directory"),
        (&["--restore", file, "--until", "2026-12-18T12:05:00Z"], "is a single backup"),
        (&["--restore", file, "--until", "noon"], "expected a time, such as 2026-12-18T12:05:00Z"),
        (&["--until", "2026-12-18T12:05:00Z"], "--restore"),
        (&["--restore", file, "--found"], "cannot be used with"),
        (&["--restore", file, "--node-id", "1"], "leave it out"),
    ];
    for (flags, expected) in cases {
        let error = load(flags).unwrap_err();
        assert!(error.contains(expected), "{flags:?}: {error}");
    }
}

#[test]
fn a_directory_in_use_needs_no_further_setting() {
    let data = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(data.path()).unwrap();
    let joined = JoinResult { cluster: ClusterId(1), node: NodeId(4), peers: vec![], learner: false };
    identity::adopt(&disk, &joined, DiskId(1)).unwrap();
    let address = ["--data", data.path().to_str().unwrap(), "--address", "db4.example"];
    for more in [&[][..], &["--found"], &["--join", TOKEN], &["--voter", "1=127.0.0.1:1,127.0.0.1:2"]] {
        let config = load_flags(&[&address[..], more].concat()).unwrap();
        assert_eq!((config.start.clone(), config.founders()), (Start::Node(NodeId(4)), vec![]), "{more:?}");
        assert_eq!(config.peer_address("db4.example"), "db4.example:8741");
        assert_eq!(config.invitation.is_some(), more.contains(&"--join"), "it helps to find the members");
    }
}

#[test]
fn a_damaged_join_token_is_not_shown() {
    let error = load_flags(&["--data", "/d", "--join", &TOKEN.replace('@', "")]).unwrap_err();
    assert!(error.contains("a join token") && !error.contains("0a0b0c"), "{error}");
}

#[test]
fn every_way_to_start_can_be_checked() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let check = |flags: &[&str]| {
        let mut command = harness::capstan();
        let output = command.args(["server", "--check", "--address", "10.0.0.11", "--data"]).arg(&data);
        let output = output.args(flags).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code(), said)
    };
    let fine = |what: &str| (Some(0), format!("the configuration is fine: the node {what} a cluster\n"));
    assert_eq!(check(&["--found"]), fine("bootstraps"));
    assert_eq!(check(&["--join", TOKEN]), fine("joins"));
    let (code, said) = check(&[]);
    assert_eq!(code, Some(78), "{said}");
    assert!(said.contains("there is no [[voter]], and node.id is missing\nnext: choose"), "{said}");
    assert!(said.contains("--check --bootstrap changes nothing"), "{said}");
    assert!(!data.exists(), "a check writes nothing");
}

#[test]
fn a_check_reads_what_the_node_would_read() {
    let directory = tempfile::tempdir().unwrap();
    for dir in ["specs", "jobs", "backups"] {
        std::fs::create_dir(directory.path().join(dir)).unwrap();
    }
    std::fs::write(directory.path().join("specs/a.yaml"), "sequences: [").unwrap();
    std::fs::copy("/bin/true", directory.path().join("jobs/noop")).unwrap();
    for (flags, exit_code, expected) in [
        ("--found --specs specs", 0, "a.yaml"),
        ("--found --jobs jobs", 0, "a built-in type has the same name"),
        ("--found --http-certificate specs/a.yaml --http-key specs/a.yaml", 78, "has no certificate in PEM"),
        ("--found --cell-address lo", 78, "is a network interface"),
        ("--restore backups", 78, "has no backup"),
        ("--restore specs/a.yaml", 78, "it is not a backup"),
    ] {
        let mut command = harness::capstan();
        command
            .args(["server", "--check", "--address", "10.0.0.11", "--data", "data"])
            .args(flags.split(' '));
        let output = command.current_dir(directory.path()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(exit_code) && said.contains(expected), "{flags}: {said}");
        assert!(!String::from_utf8_lossy(&output.stdout).contains("fine"), "{flags}");
    }
}

#[test]
fn a_good_configuration_can_be_checked_without_starting_anything() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("capstan.toml");
    std::fs::write(&path, with_voters(NODE)).unwrap();
    let mut command = harness::capstan();
    let output = command.args(["server", "--check", "--config"]).arg(&path).output().unwrap();
    assert!(output.status.success());
    assert_eq!(String::from_utf8_lossy(&output.stdout), "the configuration of node 1 is fine\n");
}
