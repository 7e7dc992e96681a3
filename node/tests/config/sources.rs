//! The configuration file and the flags: their precedence, and the place of a mistake.

use std::{path::Path, time::Duration};

use capstan_model::ids::NodeId;
use capstan_node::config::{Config, LogFormat};
use clap::Parser;

use crate::config::{Cli, NODE, TOKEN, load, with_voters};

#[test]
fn the_documented_file_is_a_configuration() {
    let text = r#"
node = { id = 1, data = "/var/lib/capstan" }
http = { listen = "127.0.0.1:8641" }
peer = { listen = "127.0.0.1:8741", dial = { 2 = "127.0.0.1:9742" } }
timing = { lease = "4s", snapshot_bytes = "1MiB" }
jobs = { slots = 3 }
log = { format = "json", level = "warn,capstan_node=debug" }
"#;
    let config = load(&with_voters(text), &[]).unwrap();
    assert_eq!((config.node(), config.data.as_path()), (Some(NodeId(1)), Path::new("/var/lib/capstan")));
    assert_eq!((config.http_listen.port(), config.peer_listen.port()), (8641, 8741));
    assert_eq!(config.voters.iter().map(|voter| voter.id.0).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(config.me().unwrap().http, "127.0.0.1:8641");
    assert_eq!(config.peers().into_iter().collect::<Vec<_>>(), [(NodeId(2), "127.0.0.1:9742".to_owned())]);
    assert_eq!((config.timing.lease, config.timing.snapshot_bytes), (Duration::from_secs(4), 1 << 20));
    assert_eq!((config.slots, config.settings.log.format), (3, LogFormat::Json));
}

#[test]
fn flags_win_over_the_file() {
    let flags = [
        "--node-id",
        "2",
        "--data",
        "/elsewhere",
        "--http-listen",
        "127.0.0.1:1",
        "--peer-listen",
        "127.0.0.1:2",
        "--peer-dial",
        "1=127.0.0.1:9",
        "--jobs-slots",
        "7",
        "--timing-lease",
        "3s",
        "--log-format",
        "json",
    ];
    let config = load(&with_voters(&format!("{NODE}\njobs = {{ slots = 3 }}")), &flags).unwrap();
    assert_eq!((config.node(), config.data.to_str()), (Some(NodeId(2)), Some("/elsewhere")));
    assert_eq!((config.http_listen.port(), config.peer_listen.port()), (1, 2));
    assert_eq!(config.peers().into_iter().collect::<Vec<_>>(), [(NodeId(1), "127.0.0.1:9".to_owned())]);
    assert_eq!((config.slots, config.timing.lease), (7, Duration::from_secs(3)));
    assert_eq!(config.settings.log.format, LogFormat::Json);
}

#[test]
fn flags_alone_are_enough() {
    let flags = [
        "capstan",
        "--node-id",
        "1",
        "--node-data",
        "/d",
        "--voter",
        "1=127.0.0.1:2,127.0.0.1:1",
        "--voter",
        "2=b:2,b:1",
    ];
    let config = Config::load(Cli::try_parse_from(flags).unwrap().server).unwrap();
    assert_eq!(config.voters[1].http, "b:1");
    assert_eq!((config.http_listen.port(), config.peer_listen.port()), (1, 2));
}

#[test]
fn errors_name_the_place_and_the_remedy() {
    let cases: &[(&str, &[&str], &str)] = &[
        (
            "node = { id = 1, date = \"/d\" }",
            &[],
            "capstan.toml:1:18: in `node = { id = 1, date = \"/d\" }`: unknown key `date`; did you mean `data`? \
             (known here: id, name, data, worker_threads)",
        ),
        ("noode = { id = 1 }", &[], "unknown key `noode`; did you mean `node`?"),
        (
            "\n\nhttp = { listen = \"here\" }",
            &[],
            "capstan.toml:3:19: in `http = { listen = \"here\" }`: not an address: expected IP:PORT",
        ),
        ("node = { id = 1", &[], "capstan.toml:3:1: in `[[voter]]`: missing key for inline table element"),
        ("timing = { lease = \"5 parsecs\" }", &[], "capstan.toml:1:"),
        ("log = { format = \"xml\" }", &[], "unknown value `xml`: expected `text` or `json`"),
        ("node = { id = 1 }", &[], "node.data is missing"),
        ("node = { data = \"/d\" }", &[], "node.id is missing"),
        (NODE, &["--node-id", "3"], "node.id = 3 is not among the voters (1, 2)"),
        (
            NODE,
            &["--peer-listen", "10.1.2.3:80"],
            "peer.listen = 10.1.2.3:80 can be reached from other machines",
        ),
        (NODE, &["--peer-listen", "10.1.2.3:80"], "set the same peer.secret on every node"),
        (NODE, &["--peer-secret", "short"], "peer.secret is too short: it must have at least 16 characters"),
        (NODE, &["--peers", "10.1.2.3"], "peer.members: \"10.1.2.3\" is not host:port"),
        (NODE, &["--address", "10.1.2.3:80"], "peer.address = \"10.1.2.3:80\" is not a host"),
        (NODE, &["--http-key", "/dev/null"], "http.key = /dev/null: there is no such file"),
        (
            NODE,
            &["--http-key", "/proc/self/exe"],
            "http.certificate is missing: set it together with http.key",
        ),
        (NODE, &["--found"], "leave out either --bootstrap or every [[voter]]"),
        (NODE, &["--join", TOKEN], "node.id = 1: the cluster chooses the id of a node that joins"),
        (NODE, &["--join", "cap1-0"], "a join token, as capstan node invite prints it"),
        (NODE, &["--found", "--join", TOKEN], "cannot be used with"),
        (NODE, &["--peer-listen", "127.0.0.1:8641"], "http.listen and peer.listen are both 127.0.0.1:8641"),
        (
            NODE,
            &["--peer-listen", "127.0.0.1:8742"],
            "voter 2: peer = 127.0.0.1:8742 is where this node listens",
        ),
        (NODE, &["--peer-dial", "1=127.0.0.1:9"], "peer.dial: 1 is this node itself"),
        (NODE, &["--peer-dial", "2=127.0.0.1:8741"], "points at this node itself"),
        (NODE, &["--peer-dial", "9=127.0.0.1:9"], "peer.dial: \"9\" is not the id of a voter"),
        (NODE, &["--peer-dial", "2=nowhere"], "is not host:port"),
        (NODE, &["--peer-dial", "2"], "expected ID=HOST:PORT"),
        (NODE, &["--jobs-slots", "0"], "jobs.slots = 0"),
        (NODE, &["--jobs-token", "0123456789abcdef"], "jobs.token is not ID.SECRET"),
        (NODE, &["--jobs-token", "ann.secret"], "jobs.token is not ID.SECRET"),
        (NODE, &["--specs", "/no/such"], "specs.directory = /no/such: there is no such directory"),
        ("node = 5", &[], "capstan.toml:1:8: in `node = 5`: found the number 5, expected a table"),
        (
            "[node]\nid = \"1\"",
            &[],
            "capstan.toml:2:6: in `[node] id = \"1\"`: found the text \"1\", expected a whole number",
        ),
        ("timing = { election = { min = \"1s\" } }", &[], "unknown key `election`; did you mean `election_m"),
        (
            NODE,
            &["--data", "~ann/capstan"],
            "node.data = ~ann/capstan: `~` stands for the home directory only before",
        ),
        (NODE, &["--specs", "~/no/such"], "/no/such: there is no such directory"),
        (NODE, &["--timing-lease", "12s"], "timing: (ack_age_max + lease + kill) / 0.9"),
        (NODE, &["--log-level", "capstan=loud"], "log.level = \"capstan=loud\": \"loud\" is not a level"),
        (NODE, &["--check", "--log-level", "verbose"], "use one of off, error, warn, info, debug, trace"),
        (NODE, &["--voter", "1=a:1,a:2", "--voter", "1=b:1,b:2"], "voter 1 is listed twice"),
        (NODE, &["--voter", "1=a:1,a:2", "--voter", "2=a:1,b:2"], "voters 1 and 2 share the address a:1"),
        (NODE, &["--voter", "1=a:1,a:1"], "voter 1: peer and http are both a:1"),
        (
            NODE,
            &["--voter", "1=a:1,a:2"],
            "http.listen is missing, and the address of this voter is not an IP address",
        ),
        (NODE, &["--voter", "0=a:1,a:2"], "ids start at 1"),
    ];
    for (text, flags, expected) in cases {
        let error = load(&with_voters(text), flags).unwrap_err();
        assert!(error.contains(expected), "{text} {flags:?}\n  said {error}\n  not  {expected}");
    }
}

#[test]
fn all_problems_are_reported_at_once() {
    let error = load("jobs = { slots = 0 }", &[]).unwrap_err();
    for expected in ["there is no [[voter]]", "node.id is missing", "node.data is missing", "jobs.slots = 0"]
    {
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_missing_file_is_named() {
    let cli = Cli::try_parse_from(["capstan", "--config", "/no/such.toml"]).unwrap();
    let error = Config::load(cli.server).unwrap_err().to_string();
    assert!(error.contains("cannot read /no/such.toml: No such file"), "{error}");
}

#[test]
fn paths_may_begin_in_the_home_directory() {
    let home = std::path::PathBuf::from(std::env::var_os("HOME").expect("tests run with one"));
    let in_the_file = load(&with_voters("node = { id = 1, data = \"~/capstan\" }"), &[]).unwrap();
    let behind_a_flag = load(&with_voters(NODE), &["--data=~/capstan"]).unwrap();
    assert_eq!((in_the_file.data, behind_a_flag.data), (home.join("capstan"), home.join("capstan")));
}

#[test]
fn a_file_may_be_saved_by_any_editor() {
    let text = with_voters(&format!("{NODE} # à la carte"));
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("capstan.toml");
    let read = |bytes: Vec<u8>| {
        std::fs::write(&path, bytes).unwrap();
        let cli = Cli::try_parse_from(["capstan", "--config", path.to_str().unwrap()]).unwrap();
        Config::load(cli.server).map(|config| config.node()).map_err(|error| error.to_string())
    };
    let utf_16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [format!("\u{feff}{text}").into_bytes(), utf_16, text.replace('\n', "\r\n").into_bytes()] {
        assert_eq!(read(bytes), Ok(Some(NodeId(1))));
    }
    let latin_1 = text.chars().map(|letter| u8::try_from(letter).unwrap()).collect();
    let said = read(latin_1).unwrap_err();
    let expected =
        "capstan.toml: line 1, column 48: byte 0xe0 (à in Latin-1) is not UTF-8; save the file as UTF-8";
    assert!(said.ends_with(expected), "{said}");
}
