//! When hosts get certificates, from where, and how long they keep them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_model::{
    certificates::{
        CERTIFICATES_MAX, CertificateCommand, CertificateOrigin, Config, PublicKeys, SealedValue,
        host_secret, keys_secret, plan,
    },
    ingress::PROXY,
    machine::{
        command::{Command, StoredCommand},
        encoding,
        reply::Reply,
        rows::Table,
        versions,
    },
    placement::auction::{self, Auction, work::work},
    processes::lrp::{
        actual::ActualKey,
        command::{Desire, LrpCommand},
        validate,
    },
    secrets::{Key, SecretName, SecretsCommand},
    time::Timestamp,
};
use capstan_types::cluster::IngressConfig;
use serde_json::{Value, json};

use crate::{
    golden_common::{compare, hex},
    steps_world::World,
};

const KEY: Key = Key([1; 32]);
const SHOP: &str = "shop.example.com";
const WIKI: &str = "wiki.internal";
const DAY: Duration = Duration::from_secs(24 * 3_600);

fn apply(world: &mut World, command: CertificateCommand) -> Reply {
    world.apply(Command::Certificates(Box::new(command)))
}

fn config(fields: Value) -> Config {
    serde_json::from_value::<IngressConfig>(fields).unwrap().try_into().unwrap()
}

fn configure(world: &mut World, directory: &str) {
    let config = Some(config(json!({ "acme_directory": directory })));
    apply(world, CertificateCommand::Configure { config, lost_keys: vec![] }).unwrap();
}

fn world() -> World {
    let mut world = World::new();
    world.raise(versions::V5);
    world.apply(Command::Secrets(SecretsCommand::UseKey { key: KEY.id(), replaces: None })).unwrap();
    configure(&mut world, "https://ca.invalid");
    let public = PublicKeys { ca: "ca".into(), thumbprint: "thumb".into() };
    let private = SealedValue::new(&KEY, &keys_secret(), b"keys", 0);
    apply(&mut world, CertificateCommand::SetKeys { public, private }).unwrap();
    world
}

fn source(world: &World, host: &str) -> CertificateOrigin {
    plan::source(world.state(), host).unwrap()
}

fn begin(world: &mut World, host: &str) -> Reply {
    let source = source(world, host);
    apply(world, CertificateCommand::Begin { host: host.into(), source })
}

fn fail(world: &mut World, host: &str) {
    refuse(world, host, Duration::ZERO);
}

fn refuse(world: &mut World, host: &str, retry_after: Duration) {
    let source = source(world, host);
    apply(world, CertificateCommand::Fail { host: host.into(), source, error: "no".into(), retry_after })
        .unwrap();
}

fn issue(world: &mut World, host: &str) {
    begin(world, host).unwrap();
    let source = source(world, host);
    let lifetime = 90 * DAY;
    let expires_at = world.now().after(lifetime);
    let pem = SealedValue::new(&KEY, &host_secret(host), b"pem", 0);
    apply(world, CertificateCommand::Store { host: host.into(), source, expires_at, lifetime, pem }).unwrap();
}

fn put_own(world: &mut World, name: &str, revision: u64) {
    let name = format!("ingress/own/{name}").parse().unwrap();
    let put = SecretsCommand::Put { name, revision, key: KEY.id(), sealed: vec![0; 40].into() };
    world.apply(Command::Secrets(put)).unwrap();
}

/// The time from the last entry to the next attempt.
fn wait(world: &World, host: &str) -> Option<Duration> {
    plan::next_attempt(world.state(), host, &source(world, host)).map(|at| at.since(world.state().log_time()))
}

#[test]
fn failures_back_off_and_an_interrupted_attempt_is_repeated_soon() {
    let mut world = world();
    let waits = [true, true, false, false, true, true, true].map(|has_result| {
        world.advance(wait(&world, SHOP).unwrap());
        begin(&mut world, SHOP).unwrap();
        assert!(begin(&mut world, SHOP).is_err(), "a second leader orders nothing");
        if has_result {
            fail(&mut world, SHOP);
        }
        wait(&world, SHOP).unwrap().as_secs()
    });
    assert_eq!(waits, [15, 120, 15, 3_000, 7_200, 21_600, 21_600]);
    configure(&mut world, "https://ca.invalid");
    assert!(begin(&mut world, SHOP).is_err(), "the same configuration keeps the back-off");
    apply(&mut world, CertificateCommand::Retry { host: SHOP.into() }).unwrap();
    begin(&mut world, SHOP).unwrap();
}

#[test]
fn an_attempt_waits_for_the_ca_but_not_beyond_the_expiry() {
    let mut world = world();
    world.raise(versions::V6);
    let attempt = |world: &mut World, hours: u64| {
        world.advance(wait(world, SHOP).unwrap());
        begin(world, SHOP).unwrap();
        refuse(world, SHOP, Duration::from_secs(hours * 3_600));
        (wait(world, SHOP).unwrap().as_secs() + 30) / 60
    };
    assert_eq!([1, 1_000].map(|hours| attempt(&mut world, hours)), [60, 7 * 24 * 60]);

    world.advance(wait(&world, SHOP).unwrap());
    issue(&mut world, SHOP);
    let expires_at = world.state().certificates.issued(SHOP).unwrap().expires_at;
    let reschedule = |expires_at| CertificateCommand::Reschedule {
        host: SHOP.into(),
        expires_at,
        wait: 90 * DAY - Duration::from_secs(4 * 3_600),
    };
    apply(&mut world, reschedule(expires_at.after(DAY))).unwrap();
    assert!(wait(&world, SHOP).unwrap() <= 60 * DAY, "the CA meant another certificate");
    apply(&mut world, reschedule(expires_at)).unwrap();
    // Four hours are left. The last attempt comes at the expiry.
    assert_eq!([9; 4].map(|hours| attempt(&mut world, hours)), [120, 60, 30, 15]);
    assert_eq!([0; 3].map(|hours| attempt(&mut world, hours)), [15, 50, 50]);
}

#[test]
fn the_additions_of_version_6_need_it_and_their_bytes_stay() {
    let host = SHOP.to_owned();
    let source = CertificateOrigin::Internal;
    let error = "no".to_owned();
    let fields = json!({
        "trusted_proxies": ["10.0.0.1", "fd00::/8"], "tls_offload": true, "hooks_host": "H.test", "ui_host": "u.test",
    });
    let commands = [
        CertificateCommand::Configure { config: Some(config(fields)), lost_keys: vec![] },
        CertificateCommand::Fail { host: host.clone(), source, error, retry_after: DAY },
        CertificateCommand::Reschedule { host, expires_at: Timestamp(7), wait: DAY },
    ];
    let lines = commands.map(|command| {
        let command = Command::Certificates(Box::new(command));
        let bytes = encoding::encode(&command);
        assert_eq!((command.since(), encoding::decode(&bytes)), (versions::V6, Ok(command)));
        hex(&bytes) + "\n"
    });
    compare("certificates-6.txt", &lines.concat());
}

#[test]
fn a_certificate_is_replaced_after_two_thirds_or_with_its_source() {
    let mut world = world();
    issue(&mut world, SHOP);
    apply(&mut world, CertificateCommand::Retry { host: SHOP.into() }).unwrap();
    assert!(begin(&mut world, SHOP).is_err(), "a retry orders no duplicate");
    configure(&mut world, "https://other.invalid");
    assert!(world.state().certificates.issued(SHOP).is_some(), "it serves until there is a new one");
    issue(&mut world, SHOP);
    assert_eq!(wait(&world, SHOP), Some(60 * DAY));
    for (name, revision) in [("_.example.com", 1), (SHOP, 1), (SHOP, 2)] {
        put_own(&mut world, name, revision);
        issue(&mut world, SHOP);
        assert_eq!(wait(&world, SHOP), None);
    }
    assert!(source(&world, "example.com").is_acme() && source(&world, "a.b.example.com").is_acme());
}

#[test]
fn the_longest_domain_decides_what_is_internal() {
    let config =
        config(json!({ "internal_domains": [".Corp.com"], "acme_domains": ["www.corp.com", "pki.lan"] }));
    for internal in ["nas", "a.home.arpa", "a.lan", "corp.com", "a.corp.com"] {
        assert!(config.is_internal(internal), "{internal}");
    }
    for public in ["a.contest", "acorp.com", "www.corp.com", "a.pki.lan"] {
        assert!(!config.is_internal(public), "{public}");
    }
}

#[test]
fn orders_wait_for_the_proxies() {
    let mut world = world();
    let is_due_after = |world: &World, secs: u64| {
        let hosts = [SHOP, WIKI].map(str::to_owned).into();
        let due = plan::due(world.state(), &hosts, world.state().log_time().after(Duration::from_secs(secs)));
        assert!(due.iter().any(|(host, _)| host == WIKI), "the internal CA needs no proxy");
        due.len() == 2
    };
    world.announce(1, 100, None);
    let body = json!({ "process_guid": PROXY, "domain": "d", "rootfs": "preloaded:host", "instances": 2,
        "action": { "run": { "path": "p", "user": "u" } } });
    let lrp = validate::desired(&serde_json::from_str(&body.to_string()).unwrap()).unwrap();
    let guid = lrp.process_guid;
    let definition = Arc::new(lrp.definition);
    let desire = Desire { guid: guid.clone(), definition, changeable: lrp.changeable, draw: 1 };
    world.apply(Command::Lrp(LrpCommand::Desire(Arc::new(desire)))).unwrap();
    let work = work(world.state(), world.now(), 2);
    let mut draws = 1..;
    let outcomes = auction::plan(&mut Auction::about(world.state(), &work), work);
    for command in auction::commands(outcomes, || draws.next().unwrap()) {
        world.apply(command).unwrap();
    }
    assert!(!is_due_after(&world, 1_000));
    for (index, secs) in [(0, 60), (1, 3)] {
        let key = ActualKey { guid: guid.clone(), index };
        let instance = world.state().lrps.group(&key).unwrap().instance.as_ref().unwrap().instance().unwrap();
        world.apply(Command::Lrp(LrpCommand::Running { key, instance, net: Arc::default() })).unwrap();
        assert!(!is_due_after(&world, secs - 1) && is_due_after(&world, secs), "proxy {index}");
    }
}

#[test]
fn a_host_without_a_route_keeps_its_certificate_until_it_expires_or_is_in_the_way() {
    let mut world = world();
    issue(&mut world, WIKI);
    world.advance(DAY);
    issue(&mut world, SHOP);
    let unused = |hosts: BTreeSet<String>, days: u32| {
        plan::unused(world.state(), &hosts, world.now().after(DAY * days))
    };
    assert!(unused([].into(), 88).is_empty());
    assert_eq!(unused([WIKI.to_owned()].into(), 91), [SHOP]);
    assert_eq!(unused((1..CERTIFICATES_MAX).map(|number| format!("h{number}")).collect(), 0), [WIKI]);
}

#[test]
fn managed_secrets_are_out_of_reach_until_their_key_is_lost() {
    let mut world = world();
    issue(&mut world, SHOP);
    for name in [keys_secret(), host_secret(SHOP)] {
        assert!(
            name.as_str().parse::<SecretName>().is_err()
                && world.state().secrets.get(name.as_str()).is_none()
        );
        assert!(world.apply(Command::Secrets(SecretsCommand::Delete { name })).is_err());
    }
    for (lost_keys, left) in [(vec![], 2), (vec![KEY.id()], 0)] {
        apply(&mut world, CertificateCommand::Configure { config: None, lost_keys }).unwrap();
        assert_eq!(world.state().secrets.iter().count(), left);
    }
}

#[test]
fn a_late_command_drops_no_certificate_of_a_host_that_is_routed_again() {
    let mut world = world();
    world.raise(versions::V6);
    issue(&mut world, SHOP);
    issue(&mut world, WIKI);
    let config = Some(config(json!({ "ui_host": WIKI })));
    apply(&mut world, CertificateCommand::Configure { config, lost_keys: vec![] }).unwrap();
    apply(&mut world, CertificateCommand::Forget { hosts: vec![SHOP.into(), WIKI.into()] }).unwrap();
    assert_eq!([SHOP, WIKI].map(|host| world.state().certificates.issued(host).is_some()), [false, true]);
}

#[test]
fn stored_bytes_of_certificates_are_as_shipped() {
    let mut world = world();
    issue(&mut world, SHOP);
    issue(&mut world, WIKI);
    put_own(&mut world, SHOP, 1);
    begin(&mut world, SHOP).unwrap();
    fail(&mut world, SHOP);
    apply(&mut world, CertificateCommand::Retry { host: WIKI.into() }).unwrap();
    apply(&mut world, CertificateCommand::Forget { hosts: vec![WIKI.into()] }).unwrap();
    let commands =
        world.commands.iter().filter(|command| matches!(command, Command::Certificates(_))).map(|command| {
            assert_eq!(command.since(), versions::V5);
            let stored = StoredCommand::V1 { idempotency: None, command: command.clone() };
            let unset = r#", trusted_proxies: [], tls_offload: false, hooks_host: "", ui_host: """#;
            let shown = format!("{command:?}").replace(unset, "").replace(", retry_after: 0ns", "");
            format!("{shown} = {}\n", hex(&encoding::encode(&stored)))
        });
    let rows = world.replica.rows.iter().filter_map(|(key, value)| {
        let table = Table::of(key).filter(|table| matches!(table, Table::Ingress | Table::Certificate))?;
        Some(format!("row {table:?} {} = {}\n", hex(key), hex(value)))
    });
    compare("certificates.txt", &commands.chain(rows).collect::<String>());
}
