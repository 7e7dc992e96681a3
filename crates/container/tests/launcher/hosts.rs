//! What differs between distributions and the versions of their programs.

use std::process::Command;

use capstan_container::{
    request::{BindSource, Launch},
    trial,
};
use serde_json::{from_value, json};

use super::cell::{Cell, NOBODY, bind, stdout};

/// Its mounts are in the namespace of the test.
fn prepare(cell: &Cell, script: &str) {
    stdout(Command::new("sh").args(["-ec", script]).current_dir(cell.at("")).output().unwrap());
}

#[test]
fn a_program_that_cannot_start_gives_126_or_127_also_with_an_init() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    prepare(
        &cell,
        r"mkdir own; printf '#!/bin/sh\r\n' >own/dos; printf '#! /bin/sh -e\nexit 7' >own/good
        chmod -R 755 own; install -m 744 own/good own/private",
    );
    let cases = [
        (false, "/etc", 126, ""),
        (false, "/missing", 127, "`/missing` not found"),
        (true, "missing", 127, "`missing` not found"),
        (true, "/etc", 126, "`/etc` is not executable"),
        (true, "/own/private", 126, "is not executable"),
        (true, "/own/dos", 127, r"the interpreter `/bin/sh\r`"),
        (true, "../../own/good", 7, ""),
        (true, "true", 0, ""),
    ];
    for (init, program, code, reason) in cases {
        let container = json!({"init": init, "entrypoint": [program], "user": "app", "dir": "/new/dir"});
        let launch = Launch {
            container: from_value(container).unwrap(),
            mounts: vec![bind(BindSource::Host(cell.at("own")), "/own")],
            ..cell.launch("box", "unused")
        };
        let failure = cell.failure(launch.invocation());
        assert!(failure.0 == code && failure.1.contains(reason), "{program}: {failure:?}");
    }
}

#[test]
fn the_trial_rejects_the_programs_of_ubuntu_22_04() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    for (name, version) in [("crun", "0.17"), ("skopeo", "1.4.1")] {
        prepare(
            &cell,
            &format!(r"printf '#!/bin/sh\necho {name} version {version}' >{name}; chmod 755 {name}"),
        );
        prepare(&cell, &format!("mount --bind {name} $(command -v {name})"));
        let (code, reason) = cell.failure(trial(cell.at("trial"), false));
        assert!(
            code == 125 && reason.starts_with(&format!("{name} {version} is too old\nnext:")),
            "{reason}"
        );
    }
}

#[test]
fn catatonit_may_be_in_libexec() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    prepare(
        &cell,
        "init=$(command -v catatonit); install -D $init libexec/podman/catatonit
        mount --bind /dev/null $init; mount --bind libexec /usr/libexec",
    );
    stdout(cell.command(trial(cell.at("trial"), false)).output().unwrap());
}

#[test]
fn a_denied_trial_names_apparmor_if_that_restricts_user_namespaces() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    prepare(&cell, "mkdir -m 700 denied; mount -t tmpfs tmpfs /proc/sys/kernel");
    for value in [0, 1] {
        prepare(&cell, &format!("echo {value} >/proc/sys/kernel/apparmor_restrict_unprivileged_userns"));
        let (_, reason) = cell.failure(trial(cell.at("denied/trial"), false));
        assert_eq!(reason.contains("AppArmor"), value == 1, "{reason}");
    }
}
