//! What reading a tag costs, and what happens if the registry does not tell it.

use std::{env, fs, process::Command, sync::mpsc};

use capstan_container::image::EXIT_TEMPORARY;
use capstan_fixtures::Registry;
use serde_json::json;

use super::{
    Cell, Tar, finish,
    proxy::{Fault, Proxy},
};

const GET: &str = "GET /v2/app/manifests/";
/// `user:secret`
const LOGIN: &str = "dXNlcjpzZWNyZXQ=";

/// Returns the proxy, its address, and an image behind it.
fn serve(cell: &Cell) -> (Proxy, String, String) {
    let proxy = Proxy::start(&cell.registry);
    let image = proxy.route(&cell.push("app", &[Tar::new().file("a", "").bytes()]));
    (proxy, image.replace("/app:1", ""), image)
}

/// Its mounts are in the namespace of the test.
fn shell(cell: &Cell, script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).current_dir(&cell.dir).status().expect("sh").success());
}

#[test]
fn a_present_image_costs_no_pull_with_a_login_or_a_credential_helper() {
    let Some(mut cell) = Cell::new() else { return };
    cell.registry = Registry::start_with_login();
    let home = cell.dir.path().to_owned();
    let (proxy, host, image) = serve(&cell);
    fs::write(home.join("login"), r#"{"Username": "user", "Secret": "secret"}"#).unwrap();
    shell(&cell, r"printf '#!/bin/sh\ncat ~/login' >docker-credential-test; chmod 755 docker-*");
    cell.store.auth_file = Some(home.join("auth.json"));
    let path = format!("{}:{}", home.display(), env::var("PATH").unwrap());
    for logins in [json!({"credHelpers": {&host: "test"}}), json!({"auths": {&host: {"auth": LOGIN}}})] {
        fs::write(home.join("auth.json"), logins.to_string()).unwrap();
        finish(cell.pull_command(&image).env("HOME", &home).env("PATH", &path).spawn().unwrap());
        assert_eq!(proxy.requests(GET), 1, "only the download counts");
    }
}

#[test]
fn a_tag_is_read_with_a_token_as_on_docker_hub() {
    let Some(cell) = Cell::new() else { return };
    let (proxy, host, image) = serve(&cell);
    let digest = cell.registry.digest(&image);
    let challenge = format!(r#"WWW-Authenticate: Bearer realm="http://{host}/token",service="hub""#);
    proxy.spoil("HEAD", Fault::Response(format!("401 Unauthorized\n{challenge}\n\n")));
    proxy.spoil(
        "/token?service=hub&scope=repository%3Aapp%3Apull",
        Fault::Response("200 OK\n\n{\"token\": \"granted\"}".into()),
    );
    assert_eq!(cell.resolve(&image).stdout.trim_ascii(), digest.as_bytes());
    assert_eq!((proxy.requests("Bearer granted"), proxy.requests(GET)), (1, 0));

    for useless in ["405 Method Not Allowed", "200 OK", "200 OK\nDocker-Content-Digest: sha256:../a"] {
        proxy.spoil("HEAD", Fault::Response(format!("{useless}\n\n")));
        assert_eq!(cell.resolve(&image).stdout.trim_ascii(), digest.as_bytes(), "{useless}");
    }
}

#[test]
fn a_mirror_replaces_its_registry() {
    let Some(cell) = Cell::new() else { return };
    let (proxy, host, image) = serve(&cell);
    let mirror = cell.registry.address();
    let config = format!("[[registry]]\nlocation = '{host}'\n[[registry.mirror]]\nlocation = '{mirror}'");
    fs::write(cell.dir.path().join("mirror"), config).unwrap();
    shell(&cell, "mount --bind mirror /etc/containers/registries.conf");
    cell.pull(&image);
    assert_eq!(proxy.requests("/"), 0);
}

#[test]
fn the_image_of_an_lrp_starts_by_its_tag_while_the_registry_hangs_limits_or_has_no_address() {
    let Some(cell) = Cell::new() else { return };
    let (proxy, _, image) = serve(&cell);
    let digest = String::from_utf8(cell.resolve(&image).stdout).unwrap();
    cell.pull(&format!("{image}@{}", digest.trim()));
    let (_stalled, forever) = mpsc::channel();
    for (fault, reason) in
        [(Fault::Stall(forever), "no data"), (Fault::Status("429 Slow Down"), "rate limit")]
    {
        proxy.spoil("HEAD", fault);
        let (_, progress) = cell.pull(&image);
        assert!(progress.starts_with("using the last digest") && progress.contains(reason), "{progress}");
    }

    proxy.spoil("HEAD", Fault::Cut);
    shell(&cell, r"printf '#!/bin/sh\necho lookup a: no such host >&2; exit 1' >skopeo; chmod 755 skopeo");
    let pull = |image: &str| cell.pull_command(image).env("PATH", cell.dir.path()).spawn().unwrap();
    assert!(finish(pull(&image)).1.contains("no such host"));
    assert!(!pull(&format!("{image}-absent")).wait().unwrap().success());
}

#[test]
fn a_rate_limit_is_named_while_skopeo_waits_for_its_end() {
    let Some(cell) = Cell::new() else { return };
    let (proxy, _, image) = serve(&cell);
    for request in ["HEAD", GET] {
        proxy.spoil(request, Fault::Response("429 Too Many Requests\nRetry-After: 3600\n\n".into()));
    }
    let output = cell.resolve(&image);
    let reason = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(EXIT_TEMPORARY.into()) && reason.contains("rate limit"), "{reason}");
}
