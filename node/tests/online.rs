//! Runs `installed/online/run`, which tests ingress, deployments and backups of data on an installed cluster.

use std::process::{Command, Stdio};

use capstan_testing::{require_container_programs, require_programs};

use crate::harness::program;

#[test]
fn slow_an_application_goes_online_stays_there_and_gets_its_data_back() {
    let programs = ["dpkg-shlibdeps", "curl", "jq", "openssl", "pebble", "traefik", "weed"];
    if !require_container_programs() || !require_programs(&programs) {
        return;
    }
    let mut cluster = Command::new("../script/cluster");
    cluster
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/installed/online/run"))
        .env("CAPSTAN_BIN", program())
        .stdin(Stdio::null());
    let output = cluster.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success(), "{printed}");
    println!("{printed}");
}
