//! The rules for single settings, and their defaults.

use std::time::Duration;

use capstan_api::{Access, Credentials, HostNames};
use capstan_node::config::{Config, Settings};

use crate::config::{NODE, load, with_voters};

#[test]
fn a_collector_of_traces_needs_no_password() {
    let with = |url: &str| load(&with_voters(&format!("{NODE}\ntelemetry.otlp = {url:?}")), &[]);
    assert_eq!(
        with("http://127.0.0.1:4318").unwrap().settings.telemetry.otlp.unwrap(),
        "http://127.0.0.1:4318"
    );
    for guarded in ["http://ann:secret@10.0.0.9", "http://ann:secret@10.0.0.9/?key=1"] {
        let problem = with(guarded).unwrap_err();
        assert!(
            problem.contains("telemetry.otlp has a name or a password") && !problem.contains("secret"),
            "{problem}"
        );
    }
    for wrong in ["127.0.0.1:4318", "grpc://10.0.0.9:4317", "http://", "http://10.0.0.9/?key=1", ""] {
        let problem = with(wrong).unwrap_err();
        assert!(problem.contains("is not the address of a collector"), "{wrong}: {problem}");
    }
}

#[test]
fn credentials_are_a_name_and_a_password() {
    let with = |section: &str| with_voters(&format!("{NODE}\nreceptor = {{ {section} }}"));
    let config = load(&with(r#"username = "u", password = "a:b", cors = true"#), &[]).unwrap();
    let credentials = Credentials { username: "u".to_owned(), password: "a:b".to_owned() };
    assert_eq!(config.receptor, Access { credentials: Some(credentials), cors: true });
    assert!(!format!("{config:?}").contains("a:b"), "a password is not shown");
    assert_eq!(load(&with_voters(NODE), &[]).unwrap().receptor, Access::default());
    let flags = ["--receptor-password", "p"];
    assert!(load(&with(r#"username = "u""#), &flags).unwrap().receptor.credentials.is_some());
    let cases = [
        (r#"username = "u""#, "receptor.password is missing"),
        (r#"password = "p""#, "receptor.username is missing"),
        (r#"username = "a:b", password = "p""#, "receptor.username = \"a:b\""),
        (r#"username = "", password = "p""#, "receptor.username = \"\""),
    ];
    for (section, expected) in cases {
        let told = load(&with(section), &[]).unwrap_err();
        assert!(told.starts_with(expected), "{section}: {told}");
    }
}

#[test]
fn browsers_may_use_the_names_of_all_voters_and_those_given() {
    let with = |section: &str| with_voters(&format!("{NODE}\nhttp = {{ {section} }}"));
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<HostNames>();
    let voters = "[[voter]]\nid = 1\npeer = \"127.0.0.1:8741\"\nhttp = \"127.0.0.1:8641\"\n\
                  [[voter]]\nid = 2\npeer = \"b.example:8741\"\nhttp = \"b.example:8641\"\n";
    let config = load(&format!("{NODE}\n{voters}"), &["--http-names", "Capstan.example"]).unwrap();
    assert_eq!(config.http_names, names(&["127.0.0.1", "b.example", "capstan.example"]));
    assert!(load(&with(r#"names = ["capstan.example", "c"]"#), &[]).is_ok());
    let told = load(&with(r#"names = ["https://capstan.example"]"#), &[]).unwrap_err();
    assert!(told.starts_with("http.names: \"https://capstan.example\" is not a host name"), "{told}");
}

#[test]
fn a_node_is_a_cell_by_default() {
    let with = |section: &str| with_voters(&format!("{NODE}\ncell = {{ {section} }}"));
    let Config { settings: Settings { cell, .. }, cell_address, .. } = load(&with_voters(NODE), &[]).unwrap();
    assert_eq!(
        (cell.enabled, &*cell.zone, cell_address.as_deref(), cell.containers),
        (true, "default", Some("127.0.0.1"), 256)
    );
    assert_eq!((cell.rootfs, cell.ports), (vec!["host".to_owned()], 61_001..=65_535));
    assert_eq!((cell.memory_mb, cell.disk_mb, cell.allow_root, cell.netns), (None, None, false, false));
    let none = load(&with("enabled = false, ports = \"1-2\", containers = 0, zone = \"\""), &[]).unwrap();
    assert!(!none.settings.cell.enabled, "its other settings have no effect");

    let section = r#"zone = "z1", address = "cell-1.example", memory_mb = 512, disk_mb = 0, containers = 3,
        rootfs = ["host", "cflinuxfs2"], ports = "2000-2009", allow_root = true, netns = true"#;
    let section = section.replace('\n', " ");
    let Config { settings: Settings { cell, .. }, cell_address, .. } = load(&with(&section), &[]).unwrap();
    assert_eq!((&*cell.zone, cell_address.as_deref(), cell.containers), ("z1", Some("cell-1.example"), 3));
    assert_eq!((cell.memory_mb, cell.disk_mb, cell.allow_root, cell.netns), (Some(512), Some(0), true, true));
    assert_eq!((cell.rootfs.len(), cell.ports), (2, 2_000..=2_009));
    let flags =
        ["--cell-zone", "z2", "--cell-rootfs", "a,b,c", "--cell-ports", "7-7", "--cell-memory-mb", "9"];
    let cell = load(&with(&section), &flags).unwrap().settings.cell;
    assert_eq!((&*cell.zone, cell.rootfs.len(), cell.ports, cell.memory_mb), ("z2", 3, 7..=7, Some(9)));
    assert_eq!(cell.containers, 3, "settings without a flag stay");
    let cell = load(&with(&section), &["--cell-containers", "256"]).unwrap().settings.cell;
    assert_eq!(cell.containers, 256, "a flag wins over the file, also with the default");

    let cases = [
        (r#"zone = " ""#, "cell.zone is empty"),
        (r#"address = "0.0.0.0""#, "cell.address = \"0.0.0.0\": callers cannot reach"),
        ("memory_mb = 0", "cell.memory_mb = 0: it must be at least 1"),
        (r#"folders = ["srv"]"#, "cell.folders: \"srv\" is not an absolute path"),
        (r#"volumes = "/""#, "cell.volumes = /: it overlaps the data directory"),
        ("containers = 0", "cell.containers = 0: it must be at least 1"),
        (r#"rootfs = ["preloaded:host"]"#, "cell.rootfs: \"preloaded:host\" is not a name"),
    ];
    for (section, expected) in cases {
        let told = load(&with(section), &[]).unwrap_err();
        assert!(told.starts_with(expected), "{section}: {told}");
    }
    for ports in ["0-5", "5-4", "5", "1-65536", ""] {
        let told = load(&with(&format!("ports = {ports:?}")), &[]).unwrap_err();
        assert!(
            told.contains(&format!("{ports:?} is not FIRST-LAST, such as 61001-65535")),
            "{ports}: {told}"
        );
    }
}

#[test]
fn listeners_default_to_the_voters_own_addresses() {
    let config = load(&with_voters(NODE), &[]).unwrap();
    assert_eq!(config.http_listen.to_string(), "127.0.0.1:8641");
    assert_eq!(config.peer_listen.to_string(), "127.0.0.1:8741");
}

#[test]
fn other_machines_can_call_with_auth_or_with_insecure() {
    let flags = ["--http-listen", "0.0.0.0:80", "--peer-listen", "0.0.0.0:81", "--insecure"];
    let config = load(&with_voters(NODE), &flags).unwrap();
    assert_eq!((&*config.http_listen.to_string(), config.http_needs_auth), ("0.0.0.0:80", false));
    // Only the state shows whether the cluster requires authentication, and the node loads it later.
    let config = load(&with_voters(NODE), &["--http-listen", "0.0.0.0:80"]).unwrap();
    assert!(config.http_needs_auth);
    assert!(!load(&with_voters(NODE), &[]).unwrap().http_needs_auth);
}

#[test]
fn backups_need_a_directory_and_a_node_does_not() {
    let with = |section: &str| with_voters(&format!("{NODE}\nbackup = {{ {section} }}"));
    let config = load(&with("every = \"30m\", keep = 0"), &[]).unwrap();
    assert_eq!(
        (config.settings.backup.directory, config.doubts.len()),
        (None, 0),
        "the others have no effect"
    );
    let config = load(&with("directory = \"/no/such\""), &[]).unwrap();
    assert_eq!(config.doubts, ["backup.directory = /no/such: there is no such directory"]);
    let backup = config.settings.backup;
    assert_eq!((*backup.every, backup.keep, backup.log), (Duration::from_secs(3_600), 48, false));
    let log_kept = |section: &str| load(&with(section), &[]).unwrap().timing.log_kept;
    assert!(
        log_kept("directory = \"/\", log = true") > log_kept("directory = \"/\""),
        "the log of the backups gets its entries from the Raft log"
    );
    let cases = [
        ("directory = \"/\", keep = 0", "backup.keep = 0: it must be at least 1"),
        ("directory = \"/\", every = \"10ms\"", "backup.every = 10ms: it must be from 1s to 365days"),
    ];
    for (section, expected) in cases {
        assert_eq!(load(&with(section), &[]).unwrap_err(), expected, "{section}");
    }
}

#[test]
fn voters_need_a_secret_beyond_loopback() {
    let flags = ["--peer-listen", "0.0.0.0:81", "--peer-secret", "0123456789abcdef"];
    let config = load(&with_voters(NODE), &flags).unwrap();
    assert!(!format!("{config:?}").contains("0123456789abcdef"), "the secret is not shown");
}

#[test]
fn at_most_seven_vote() {
    let voters: Vec<_> = (1..=8).map(|i| format!("{i}=n{i}:1,n{i}:2")).collect();
    let flags: Vec<_> = voters.iter().flat_map(|voter| ["--voter", voter]).collect();
    let error =
        load(NODE, &[&flags[..], &["--http-listen", "127.0.0.1:1", "--peer-listen", "127.0.0.1:2"]].concat());
    assert!(error.unwrap_err().contains("8 voters: a cluster has at most 7"));
}

#[test]
fn a_lease_that_is_not_given_fits_the_other_periods() {
    let lease = |periods: &str| {
        let text = with_voters(&format!("{NODE}\ntiming = {{ {periods} }}"));
        load(&text, &[]).map(|config| config.timing.lease)
    };
    // The second and the third were valid with the earlier defaults: a lease of 5 s, a takeover after 8 s.
    let cases = [
        ("", 10_000),
        (r#"owner_lost_after = "8s""#, 5_000),
        (r#"owner_lost_after = "15s", kill = "5s""#, 6_700),
        (r#"owner_lost_after = "60s""#, 10_000),
        (r#"lease = "5s""#, 5_000),
    ];
    for (periods, expected) in cases {
        assert_eq!(lease(periods), Ok(Duration::from_millis(expected)), "{periods}");
    }
    assert!(lease(r#"owner_lost_after = "1s""#).unwrap_err().contains("raise owner_lost_after"));
}

#[test]
fn periods_have_the_bounds_that_the_reference_names() {
    for (period, is_allowed) in [("1ms", true), ("365days", true), ("999us", false), ("366days", false)] {
        let text = with_voters(&format!("{NODE}\ntiming = {{ snapshot_every = \"{period}\" }}"));
        assert_eq!(load(&text, &[]).is_ok(), is_allowed, "{period}");
    }
}

#[test]
fn levels_have_their_usual_names() {
    let config = load(&with_voters(&format!("{NODE}\nlog = {{ level = \"Warning\" }}")), &[]).unwrap();
    assert_eq!((&*config.settings.log.level, config.doubts.len()), ("warn", 0));
    // Earlier versions accepted such words, and logged nothing.
    let config = load(&with_voters(&format!("{NODE}\nlog = {{ level = \"verbose\" }}")), &[]).unwrap();
    assert_eq!((&*config.settings.log.level, config.doubts.len()), ("info", 1));
    let config = load(&with_voters(&format!("{NODE}\nlog = {{ level = \"\" }}")), &["--check"]).unwrap();
    assert_eq!((&*config.settings.log.level, config.doubts.len()), ("info", 0));
}
