//! Runs `installed/online/run` and the scripts in `installed/backups`, `installed/monitoring` and `installed/network`,
//! which need their own installed clusters.

use std::process::{Command, Stdio};

use capstan_testing::{require_container_programs, require_programs};

use crate::harness::program;

#[test]
fn slow_an_application_goes_online_stays_there_and_gets_its_data_back() {
    run(&[], &[]);
}

#[test]
fn slow_sites_work_behind_haproxy_with_grpc_and_with_webhooks_of_gitea() {
    run(&["edge"], &["gitea", "grpcurl"]);
}

#[test]
fn slow_a_stack_survives_the_loss_of_a_machine_and_of_all() {
    run_script("backups/run", &[], &["restic"]);
}

#[test]
fn slow_bad_input_and_a_faulty_repository_of_backups_change_nothing() {
    run_script("backups/faults", &[], &["restic"]);
}

#[test]
fn slow_data_that_a_backup_lacks_is_named_and_surviving_data_stays() {
    run_script("backups/gaps", &[], &["restic"]);
}

#[test]
fn slow_a_standby_takes_over_from_a_lost_primary() {
    run_script("backups/standby", &[], &["restic"]);
}

#[test]
fn slow_the_network_is_private_and_follows_its_rules() {
    run_script("network/run", &[], &[]);
}

#[test]
fn slow_logs_and_metrics_arrive_and_each_alert_is_true() {
    run_script("monitoring/run", &[], &["prometheus"]);
}

fn run(stages: &[&str], further_programs: &[&str]) {
    run_script("online/run", stages, further_programs);
}

fn run_script(script: &str, stages: &[&str], further_programs: &[&str]) {
    let programs = ["dpkg-shlibdeps", "curl", "jq", "openssl", "pebble", "traefik", "weed"];
    if !require_container_programs() || !require_programs(&[&programs, further_programs].concat()) {
        return;
    }
    let mut cluster = Command::new("../script/cluster");
    cluster
        .arg(format!("{}/tests/installed/{script}", env!("CARGO_MANIFEST_DIR")))
        .args(stages)
        .env("CAPSTAN_BIN", program())
        .stdin(Stdio::null());
    let output = cluster.output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(output.status.success(), "{printed}");
    println!("{printed}");
}
