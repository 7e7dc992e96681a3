//! Volumes, files and directories of the cell.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_container::request::{Bind, BindSource, FileContent, Launch};
use capstan_fixtures::FIRST_ID;
use nix::sys::signal::Signal;
use serde_json::json;
use tar::{Builder, Header};

use super::cell::{Cell, NOBODY, ROOT, bind, stdout};

fn file(path: &str, text: &str) -> FileContent {
    FileContent { path: path.into(), base64: STANDARD.encode(text), mode: 0o600, source: None }
}

#[test]
fn the_upper_of_127_layers_hide_the_lower_ones() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let layer = |files: &[(&str, &[u8])]| {
        let mut archive = Builder::new(Vec::new());
        for (path, content) in files {
            let mut header = Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o755);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, path, *content).unwrap();
        }
        archive.into_inner().unwrap()
    };
    let busybox = capstan_fixtures::busybox();
    let mut layers = vec![layer(&[("bin/sh", &busybox), ("d/gone", b""), ("d/kept", b""), ("e/old", b"")])];
    layers.extend((2..127).map(|number| layer(&[("top", format!("{number}\n").as_bytes())])));
    layers.push(layer(&[("d/.wh.gone", b""), ("e/.wh..wh..opq", b""), ("e/new", b"")]));
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let image = cell.registry.push("deep:1", &json!({"architecture": architecture, "os": "linux"}), &layers);
    let launch = Launch { image, ..cell.launch("box", "read -r top </top; echo $top /d/* /e/*") };
    assert_eq!(stdout(cell.command(launch.invocation()).output().unwrap()), "126 /d/kept /e/new\n");
}

#[test]
fn a_volume_gets_the_files_of_the_image_and_of_the_manifest() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let data = cell.dir("data");
    let fresh = cell.dir("fresh");
    let secrets = cell.dir("secrets");
    fs::write(secrets.join("key"), "secret\n").unwrap();
    let run = |conf: &str, script: &str| {
        let mut launch = cell.launch("box", script);
        launch.container.user = "app".into();
        launch.container.tmpfs = vec!["/data/memory".into()];
        launch.mounts = vec![
            bind(BindSource::Volume(data.clone()), "/data"),
            bind(BindSource::Volume(fresh.clone()), "/not/in/image"),
            bind(BindSource::CopyOf("SECRETS".into()), "/data/secrets"),
        ];
        launch.files =
            vec![file("/data/etc/conf", conf), file("/data/memory/a", "a\n"), file("/etc/b", "b\n")];
        cell.command(launch.invocation()).env("SECRETS", &secrets).output().unwrap()
    };
    let script =
        "cd /data; cat seed etc/conf memory/a /etc/b secrets/key && echo edited >etc/conf && rm seed &&
        touch /not/in/image/new";
    assert_eq!(stdout(run("one\n", script)), "seed\none\na\nb\nsecret\n");
    assert_eq!(fs::metadata(&data).unwrap().uid(), FIRST_ID + 1000);
    assert_eq!(fs::read(data.join("secrets/key")).unwrap(), b"", "a secret reached the disk");
    assert_eq!(stdout(run("one\n", "cat /data/etc/conf; test ! -e /data/seed")), "edited\n");
    assert_eq!(stdout(run("two\n", "cat /data/etc/conf")), "two\n");

    fs::remove_dir_all(data.join("etc")).unwrap();
    symlink(&fresh, data.join("etc")).unwrap();
    let refused = run("three\n", "true");
    assert!(String::from_utf8(refused.stderr).unwrap().contains("etc is a symlink"));
    assert!(refused.status.code() == Some(125) && !fresh.join("conf").exists());
}

#[test]
fn a_mount_hides_what_is_below_it_and_changes_nothing_there() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let data = cell.dir("data");
    let secrets = cell.dir("secrets");
    fs::write(secrets.join("key"), "secret\n").unwrap();
    let script =
        "cat /data/seed /www/conf/a && ls /www && stat -c '%a %u' /www/conf/a /www/empty /key /scratch &&
        echo shared >/www/part/file && cat /data/sub/dir/file &&
        for file in /data/seed /www/new /www/conf/a; do touch $file 2>&1 | grep -c Read-only; done";
    let mut launch = cell.launch("box", script);
    launch.container.tmpfs = vec!["/www".into(), "/scratch".into()];
    launch.mounts = vec![
        bind(BindSource::Volume(data.clone()), "/data"),
        bind(BindSource::Volume(data.clone()), "/www/part"),
        bind(BindSource::CopyOf("SECRETS".into()), "/run/secrets"),
    ];
    launch.files = vec![file("/data/seed", "mounted\n"), file("/www/conf/a", "a\n")];
    let paths = json!({
        "/data/seed": {"mount": "ro"}, "/www": {"mount": "ro"}, "/www/empty": {"directory": true, "mode": "0700"},
        "/www/part": {"subpath": "sub/dir"}, "/key": {"secret": "key", "mode": "0400", "uid": 70},
    });
    launch.extras.paths = serde_json::from_value(paths).unwrap();
    let seen = stdout(cell.command(launch.invocation()).env("SECRETS", &secrets).output().unwrap());
    assert_eq!(seen, "mounted\na\nconf\nempty\npart\n600 0\n700 0\n400 70\n1777 0\nshared\n1\n1\n1\n");
    assert_eq!(fs::read_to_string(data.join("seed")).unwrap(), "seed\n");
}

#[test]
fn with_nocopy_the_first_writer_gets_only_the_files_of_the_manifest() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let data = cell.dir("data");
    for (read_only, script) in
        [(true, "ls /data"), (false, "ls /data && echo >>/data/own && touch /data/new")]
    {
        let mut launch = cell.launch("box", script);
        launch.container.user = "app".into();
        launch.mounts = vec![Bind { read_only, ..bind(BindSource::Volume(data.clone()), "/data") }];
        launch.files = vec![file("/data/own", "")];
        launch.extras.paths.entry("/data".into()).or_default().nocopy = true;
        assert_eq!(stdout(cell.command(launch.invocation()).output().unwrap()), "own\n");
    }
}

#[test]
fn a_host_path_works_or_the_output_has_the_remedy() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let host = cell.dir("host").join("new/media");
    let mut launch = cell.launch("box", "touch /media/file && rm /media/file");
    launch.container.user = "1000:1000".into();
    launch.mounts = vec![bind(BindSource::Host(host.clone()), "/media")];
    launch.extras.paths.entry("/media".into()).or_default().directory = true;
    stdout(cell.command(launch.invocation()).output().unwrap());
    let owner = fs::metadata(&host).unwrap().uid();
    chown(&host, Some(1000), Some(1000)).unwrap();
    let remedy = format!("chown -R {owner}:{owner} '{}'", host.display());
    for source in [BindSource::Host(host.clone()), BindSource::Volume(host)] {
        launch.mounts[0].source = source;
        let (_, output) = cell.failure(launch.invocation());
        assert!(output.contains(&remedy), "{output}");
    }
}

#[test]
fn a_container_gets_its_sysctls_groups_devices_and_limit_of_processes() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let script = "cat /proc/sys/net/ipv4/ip_unprivileged_port_start; id -G; head -c 3 /dev/own | wc -c
        for number in 2 3 4 5 6; do sleep 600 & echo $number; done";
    let mut launch = cell.launch("box", script);
    let extras = json!({
        "sysctls": {"net.ipv4.ip_unprivileged_port_start": "77"}, "group_add": ["4321"],
        "devices": {"/dev/own": "/dev/zero"}, "pids_limit": 4,
    });
    launch.extras = serde_json::from_value(extras).unwrap();
    let output = cell.command(launch.invocation()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "77\n0 4321\n3\n2\n3\n4\n", "{output:?}");
}

#[test]
fn root_in_a_container_cannot_read_the_files_of_the_cell() {
    for user in [ROOT, NOBODY] {
        let Some(cell) = Cell::new(user) else { return };
        let host = cell.dir("host");
        let own = cell.dir("own");
        let other = cell.dir("other");
        fs::set_permissions(&host, Permissions::from_mode(0o777)).unwrap();
        for (name, mode) in [("key", 0o660), ("public", 0o644)] {
            fs::write(host.join(name), "text").unwrap();
            chown(host.join(name), Some(user), Some(user)).unwrap();
            fs::set_permissions(host.join(name), Permissions::from_mode(mode)).unwrap();
        }
        let mut neighbour = cell.launch("neighbour", "");
        neighbour.mounts = vec![bind(BindSource::Volume(other.clone()), "/data")];
        let _neighbour = cell.start(&neighbour);
        let mut launch = cell.launch("box", "");
        launch.mounts = vec![
            Bind { read_only: true, ..bind(BindSource::Host(host), "/host") },
            bind(BindSource::Volume(own), "/data"),
        ];
        let _launcher = cell.start(&launch);
        let script = format!(
            "for file in /host/public /data/seed /host/key /data/../other/seed {}/seed; do
                cat $file >/dev/null 2>&1 && echo $file
            done; touch /host/new 2>/dev/null || stat -c %u /host/key",
            other.display()
        );
        assert!(other.join("seed").exists());
        assert_eq!(cell.run("box", &script), "/host/public\n/data/seed\n65534\n");
    }
}

#[test]
fn the_last_container_hands_a_shared_directory_back() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let shared = cell.dir("shared");
    // As in the directory of a job, the group is that of the node.
    fs::write(shared.join("status"), "").unwrap();
    fs::set_permissions(shared.join("status"), Permissions::from_mode(0o640)).unwrap();
    for path in [shared.clone(), shared.join("status")] {
        chown(path, Some(NOBODY), Some(54_321)).unwrap();
    }
    let launchers = [("first", "app"), ("second", "root")].map(|(name, user)| {
        let mut launch = cell.launch(name, "");
        launch.container.user = user.into();
        launch.mounts = vec![bind(BindSource::Shared(shared.clone()), "/capstan")];
        let launcher = cell.start(&launch);
        cell.run(name, "cd /capstan && mkdir -p new && whoami >>status && whoami >>new/file");
        launcher
    });
    for (mut launcher, owner) in launchers.into_iter().zip([FIRST_ID + 1000, NOBODY]) {
        launcher.signal(Signal::SIGTERM);
        assert_eq!(launcher.end().0, Some(0));
        assert_eq!(fs::metadata(shared.join("new/file")).unwrap().uid(), owner);
    }
    for file in ["status", "new/file"] {
        assert_eq!(fs::read_to_string(shared.join(file)).unwrap(), "app\nroot\n");
    }
    let status = fs::metadata(shared.join("status")).unwrap();
    assert_eq!((status.gid(), status.mode() & 0o007), (54_321, 0));
}
