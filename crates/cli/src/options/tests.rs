use clap::Parser;

use super::*;
use crate::testing::{Capstan, node, ok};

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: CallOptions,
}

const AUTHORITY: &str = "\
-----BEGIN CERTIFICATE-----
MIIBgDCCASagAwIBAgIUUtdu1tMSMfQdJLQ0DVFnoCxJjZYwCgYIKoZIzj0EAwIw
HjEcMBoGA1UEAwwTQ2Fwc3RhbiBDQSBjNGE3N2QyZjAeFw0yNjEyMjMxNjE4MDBa
Fw00NjEyMTgxNjE4MDBaMB4xHDAaBgNVBAMME0NhcHN0YW4gQ0EgYzRhNzdkMmYw
WTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAATUhfIfBC+/tlOw3e1hjwHUKWJmLBdp
5gAyKnUySTB4qUnWIfOLoe5uSCQOdM6v31pbGPHrFgAh5iCbYtky6b06o0IwQDAP
BgNVHRMBAf8EBTADAQH/MA4GA1UdDwEB/wQEAwIBBjAdBgNVHQ4EFgQU/USldZlS
tj3+kjwAARMAgqqFHe4wCgYIKoZIzj0EAwIDSAAwRQIhAJY+bxFzdF888FC7iWyJ
QnD4+9WZgC9dhXgiYJ6uv0RiAiAawtjfvvHn+N4DVJGcRMgcI0sL9xbCT1x6CErQ
HXSyFQ==
-----END CERTIFICATE-----
";

fn options(line: &[&str]) -> CallOptions {
    Line::parse_from(["capstan"].iter().chain(line)).options
}

#[test]
fn a_token_may_have_the_quotes_and_the_name_of_an_environment_file() {
    for text in ["a.b\r\n", "\"a.b\"\n", "CAPSTAN_TOKEN=a.b", "export CAPSTAN_TOKEN='a.b'\n", "Bearer a.b"] {
        assert_eq!(bare_token(text), "a.b", "{text:?}");
    }
}

#[test]
fn a_token_may_be_the_whole_output_of_its_creation() {
    assert_eq!(bare_token("ID       a\nTOKEN    a.b\nEXPIRES  never\n"), "a.b");
}

#[test]
fn an_authority_is_a_hash_or_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), AUTHORITY).unwrap();
    let hash = format!("sha256:{}", "ab".repeat(32));
    for ca in [&*hash, file.path().to_str().unwrap()] {
        let client = options(&["--addr", "10.0.0.11:8641", "--ca", ca]).client().unwrap();
        assert_eq!(client.addresses(), ["https://10.0.0.11:8641"], "{ca}");
    }
    for (ca, message) in [("/nowhere/ca.pem", "cannot read /nowhere/ca.pem"), ("sha256:1", "sha256:1")] {
        let Err(Failure::Message(error)) = options(&["--ca", ca]).client() else { panic!("{ca}") };
        assert!(error.text.contains(message) && error.exit == Exit::Usage, "{error:?}");
        assert!(error.next.contains("capstan cluster ca"), "{error:?}");
    }
}

#[tokio::test]
async fn a_node_on_this_machine_names_the_authority_of_the_others() {
    let newer = node(vec![ok("GET /cluster/v1/ca.pem ", AUTHORITY)]).await;
    let older = node(vec![]).await;
    for (given, expected) in [(&newer, "https://10.0.0.12:8641"), (&older, "http://10.0.0.12:8641")] {
        let options = options(&["--addr", given]).with_local_node_ca().await;
        assert_eq!(options.single_node_client("10.0.0.12:8641").unwrap().addresses(), [expected]);
        assert_eq!(options.single_node_client(given).unwrap().addresses(), [format!("http://{given}")]);
    }
}

#[test]
fn only_the_cluster_of_this_machine_gets_its_admin_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "a.b\n").unwrap();
    let ca = format!("sha256:{}", "ab".repeat(32));
    let cases = [
        ("127.0.0.1:8641", "127.0.0.1:8641", true),
        // A node on this machine has named it.
        ("127.0.0.1:8641", "10.0.0.12:8641", true),
        ("127.0.0.1:8641", "http://10.0.0.12:8641", false),
        // It may belong to another cluster.
        ("https://10.0.0.11:8641", "https://10.0.0.11:8641", false),
        ("127.0.0.1:8641,10.0.0.11:8641", "127.0.0.1:8641", false),
    ];
    for (given, called, expected) in cases {
        let options = options(&["--addr", given, "--ca", &ca]);
        let client = options.single_node_client(called).unwrap();
        let found = options.admin_token(&client, file.path());
        assert_eq!(found.is_some(), expected, "{called}, named by {given}");
        assert_eq!(options.admin_token(&client, Path::new("/nowhere/admin-token")), None);
    }
}

#[test]
fn help_leaves_out_the_credentials_of_the_receptor() {
    let help = Capstan::try_parse_from(["capstan", "compose", "--help"]);
    let help = help.unwrap_err().to_string();
    assert!(help.contains("--token") && !help.contains("receptor"), "{help}");
}
