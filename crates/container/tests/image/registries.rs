//! Tags, logins, and registries that fail.

use std::{fs, net::TcpListener, sync::mpsc};

use capstan_container::{
    image::{EXIT_REFUSED, EXIT_TEMPORARY, RETRY_PREFIX},
    request::{ImageHealth, ImageRequest},
};
use capstan_fixtures::Registry;
use serde_json::json;

use super::{
    Cell, NOBODY, Tar, config, finish,
    proxy::{Fault, Proxy},
};

/// The path by which skopeo gets the layer with this content.
pub(super) fn blob_path(layer: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, layer);
    digest.as_ref().iter().fold("/blobs/sha256:".to_owned(), |path, byte| format!("{path}{byte:02x}"))
}

#[test]
fn a_tag_is_read_each_time_and_its_last_digest_serves_while_the_registry_fails() {
    let Some(cell) = Cell::new() else { return };
    let proxy = Proxy::start(&cell.registry);
    let image = proxy.route(&cell.registry.tag("busybox", "app:1"));
    let first = cell.registry.digest(&image);
    assert_eq!(cell.resolve(&image).stdout, format!("{first}\n").as_bytes());
    let (pulled, progress) = cell.pull(&image);
    assert_eq!((&pulled.digest, pulled.health), (&first, None));
    assert_eq!(progress, format!("pulling {image}\nunpacking {image}\n"));

    cell.registry.tag("web", "app:1");
    let second = cell.registry.digest(&image);
    let web = cell.acquire(&image);
    assert_eq!(web.digest, second);
    let config = &web.config;
    assert_eq!((&*config.user, &*config.working_dir, &*config.stop_signal), ("app", "/www", "SIGKILL"));
    assert_eq!([&config.entrypoint[..], &config.cmd].concat(), ["httpd", "-f", "-p", "8080"]);
    assert_eq!((&config.env[1][..], &config.volumes[0][..]), ("GREETING=hello", "/data"));
    let ImageHealth { command, every_ms, timeout_ms, retries, .. } = config.health().unwrap();
    assert_eq!((&*command[0], every_ms, timeout_ms, retries), ("wget", 1000, 5000, 2));

    // A present image needs no registry, and a digest overrides the tag.
    let requests = proxy.requests("/");
    let (pulled, progress) = cell.pull(&format!("{image}@{first}"));
    assert_eq!((pulled.digest, &*progress, proxy.requests("/")), (first, "", requests));

    proxy.spoil("/manifests/", Fault::Status("503 Service Unavailable"));
    let refusal = cell.resolve(&image);
    assert_eq!(refusal.status.code(), Some(EXIT_TEMPORARY.into()));
    assert!(refusal.stderr.ends_with(format!("a node has {image}@{second}\n").as_bytes()));
    proxy.spoil("/manifests/", Fault::Status("503 Service Unavailable"));
    let (pulled, progress) = cell.pull(&image);
    assert_eq!(pulled.digest, second);
    assert!(progress.starts_with("using the last digest") && progress.contains("503"), "{progress}");

    // A tag that was deleted is not a failure of the registry.
    for _ in 0..2 {
        proxy.spoil("/manifests/", Fault::Status("404 Not Found"));
    }
    cell.assert_refused(&image, "404");
}

#[test]
fn a_pull_waits_for_a_registry_that_is_overloaded_cuts_or_stalls() {
    let Some(cell) = Cell::new() else { return };
    let (_stalled, forever) = mpsc::channel();
    let overloaded = || (0..5).map(|_| Fault::Status("429 Too Many Requests")).collect();
    let cases: [(Option<&str>, Vec<Fault>, &str); 6] = [
        (Some("/manifests/sha256"), overloaded(), "429"),
        (None, overloaded(), "429"),
        (Some("GET /v2/"), vec![Fault::Status("500 Internal Server Error")], "Internal Server Error"),
        (None, vec![Fault::Status("502 Bad Gateway")], "Bad Gateway"),
        // Newer versions of skopeo resume once.
        (None, vec![Fault::Cut, Fault::Cut], "unexpected EOF"),
        (None, vec![Fault::Stall(forever)], "the registry sent no data for 5 s"),
    ];
    let pulls = cases.into_iter().enumerate().map(|(index, (path, faults, reason))| {
        let proxy = Proxy::start(&cell.registry);
        let layer = Tar::new().file("index", index.to_string()).bytes();
        for fault in faults {
            proxy.spoil(path.unwrap_or(&blob_path(&layer)), fault);
        }
        let image = proxy.route(&cell.push(&format!("app{index}"), &[layer]));
        let progress = cell.dir.path().join(format!("progress{index}"));
        fs::write(&progress, "").unwrap();
        std::os::unix::fs::chown(&progress, Some(NOBODY), None).unwrap();
        let request =
            ImageRequest::Pull { store: cell.store.clone(), image, progress: Some(progress.clone()) };
        let mut command = cell.command(&request);
        if reason.contains("no data") {
            command.env("CAPSTAN_TEST_STALL_SECONDS", "5");
        }
        (command.spawn().unwrap(), progress, reason)
    });
    for (pull, progress, reason) in pulls.collect::<Vec<_>>() {
        assert_eq!(finish(pull).1, "");
        let progress = fs::read_to_string(progress).unwrap();
        let is_retry = |line: &str| line.starts_with(RETRY_PREFIX) && line.contains(reason);
        assert!(progress.lines().any(is_retry), "{reason}: {progress}");
    }

    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    assert_eq!(cell.resolve(&format!("{closed}/app")).status.code(), Some(EXIT_TEMPORARY.into()));
}

#[test]
fn an_unknown_damaged_or_foreign_image_is_refused_with_the_reason() {
    let Some(cell) = Cell::new() else { return };
    let unknown = format!("{}/unknown:1", cell.registry.address());
    assert_eq!(cell.resolve(&unknown).status.code(), Some(EXIT_REFUSED.into()));
    cell.assert_refused(&unknown, "manifest unknown");
    cell.assert_refused("Not an image", "the name may have only");

    let proxy = Proxy::start(&cell.registry);
    let layers = [Tar::new().file("a", "a").bytes()];
    let native = cell.push("app", &layers);
    proxy.spoil(&blob_path(&layers[0]), Fault::Damage);
    cell.assert_refused(&proxy.route(&native), "Digest did not match");

    let foreign_platform = json!({"os": "linux", "architecture": "s390x"});
    let foreign = cell.registry.push("app:foreign", &foreign_platform, &layers);
    cell.assert_refused(&foreign, "the image is for linux/s390x");
    cell.assert_refused(&foreign, "select them with 'where'");
    let index = |tag: &str, members: &[(&str, &serde_json::Value)]| {
        let manifests = members.iter().map(|(image, platform)| {
            let kind = "application/vnd.oci.image.manifest.v1+json";
            let digest = cell.registry.digest(image);
            json!({"mediaType": kind, "size": 1, "digest": digest, "platform": platform})
        });
        let kind = "application/vnd.oci.image.index.v1+json";
        let manifests = manifests.collect::<Vec<_>>();
        let index = json!({"schemaVersion": 2, "mediaType": kind, "manifests": manifests});
        cell.registry.publish(tag, index.to_string().as_bytes())
    };
    cell.assert_refused(&index("app:other", &[(&foreign, &foreign_platform)]), "no image found");
    let both = index("app:both", &[(&foreign, &foreign_platform), (&native, &config())]);
    assert_eq!(cell.pull(&both).0.digest, cell.registry.digest(&both));
}

#[test]
fn a_registry_gets_the_login_of_the_auth_file() {
    let Some(mut cell) = Cell::new() else { return };
    cell.registry = Registry::start_with_login();
    let image = cell.registry.image("busybox");
    cell.assert_refused(&image, "the login in cell.auth_file");

    let file = cell.dir.path().join("auth.json");
    cell.store.auth_file = Some(file.clone());
    cell.assert_refused(&image, "auth.json: No such file");
    let log_in = |base64: &str| {
        let logins = json!({"auths": {cell.registry.address().to_string(): {"auth": base64}}});
        fs::write(&file, logins.to_string()).unwrap();
        std::os::unix::fs::chown(&file, Some(NOBODY), None).unwrap();
    };
    // user:wrong
    log_in("dXNlcjp3cm9uZw==");
    cell.assert_refused(&image, "authentication required");
    // user:secret
    log_in("dXNlcjpzZWNyZXQ=");
    cell.pull(&image);
}
