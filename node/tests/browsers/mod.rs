//! Checks in a real browser that pages of other sites cannot change or read a cluster.

mod site;

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    time::{Duration, Instant},
};

use capstan_client::{
    Client, Precondition, ReadOptions,
    cluster::{AuthChange, TokenCreate},
    spin_cycle::RequestFilter,
};
use capstan_testing::shared_tempdir;
use tempfile::TempDir;

use self::site::Site;
use crate::{
    browser::{Browser, PATIENCE, url},
    dev_cluster::{Dev, client},
};

/// A foreign name. In the browser it leads to this machine, as its owner could arrange.
const EVIL: &str = "evil.example";
/// It leads to this machine too, and the nodes accept it as their name.
const OWN_NAME: &str = "capstan.example";

/// All kinds of calls that a page can send to another origin without its consent, here to TARGET. A failed
/// call does not stop the others.
const ATTACK: &str = r#"(async () => {
  const lrp = guid => JSON.stringify({
    process_guid: guid, domain: "d", rootfs: "preloaded:host", instances: 0,
    action: {run: {path: "/bin/true", user: "root"}}, annotation: "=",
  });
  const form = (action, guid) => new Promise(done => {
    const frame = document.createElement("iframe");
    frame.name = guid;
    document.body.append(frame);
    const form = document.createElement("form");
    Object.assign(form, {method: "POST", enctype: "text/plain", target: guid, action});
    const field = document.createElement("input");
    [field.name, field.value] = lrp(guid).split("=");
    form.append(field);
    document.body.append(form);
    frame.onload = done;
    form.submit();
  });
  const send = (url, body) => fetch(url, {method: "POST", mode: "no-cors", body}).catch(() => {});
  const image = url => new Promise(done => {
    const image = new Image();
    image.onload = image.onerror = done;
    image.src = url;
  });
  await form("TARGET/v1/desired_lrps", "by-form");
  await send("TARGET/v1/desired_lrps", lrp("by-fetch"));
  await send("TARGET/api/v1/requests", new URLSearchParams({type: "test"}));
  await send("TARGET/cluster/v1/auth/tokens", '{"name":"page","roles":["admin"]}');
  await send("TARGET/cluster/v1/auth/sessions/codes", "");
  await send("TARGET/cluster/v1/nodes/1/drain", "");
  await image("TARGET/cluster/v1/nodes/1/drain");
  if ("REDIRECT") {
    await form("REDIRECT?TARGET/v1/desired_lrps", "by-redirected-form");
    await send("REDIRECT?TARGET/v1/desired_lrps", lrp("by-redirected-fetch"));
  }
})()"#;

/// Shows the web UI of TARGET in a frame, if its node allows that.
const FRAME: &str = r#"{
  const frame = document.createElement("iframe");
  frame.src = "TARGET/ui/";
  document.body.append(frame);
}"#;

/// Signs in to the web UI as its script does, and waits for a page.
const SIGN_IN: &str = r#"new Promise(done => {
  localStorage.token = "TOKEN";
  const look = () => document.querySelector("main[data-version]") ? done() : setTimeout(look, 20);
  visit(location.href);
  look();
})"#;

/// The changes that pages have made in a cluster.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changes {
    lrps: Vec<String>,
    requests: usize,
    tokens: Vec<String>,
    is_drained: bool,
}

impl Changes {
    async fn of(cluster: &Client) -> Self {
        let mut lrps: Vec<_> = cluster
            .desired_lrps(None)
            .await
            .unwrap()
            .into_iter()
            .map(|lrp| lrp.manifest.process_guid)
            .collect();
        lrps.sort();
        let requests =
            cluster.requests(&RequestFilter::default(), ReadOptions::default()).await.unwrap().len();
        // Soon after tokens become required, the node creates one for its own jobs.
        let tokens = cluster.tokens().await.unwrap().into_iter().map(|token| token.name);
        let tokens = tokens.filter(|name| name != "node 1").collect();
        let is_drained = cluster.cluster_status().await.unwrap().nodes.iter().any(|node| node.draining);
        Self { lrps, requests, tokens, is_drained }
    }
}

/// Starts a cluster of one node, and returns a client of it and its address.
async fn start(directory: &TempDir) -> (Dev<'_>, Client, SocketAddr) {
    let specs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/specs");
    let more = ["--specs", specs.to_str().unwrap()];
    let dev = Dev::start_with(directory.path(), 1, &more, &[("CAPSTAN_HTTP_NAMES", OWN_NAME)]);
    let node = dev.ready(|_| true).await.nodes.remove(0);
    let address = node.url.trim_start_matches("http://").parse().unwrap();
    (dev, client(&node), address)
}

/// The number of calls that the node has refused. `header` is a line for this call, or nothing.
async fn refused(node: SocketAddr, header: &str) -> u64 {
    let call = format!("GET /metrics HTTP/1.0\r\n{header}\r\n");
    let metrics = tokio::task::spawn_blocking(move || {
        let mut text = String::new();
        let mut stream = TcpStream::connect(node).unwrap();
        stream.write_all(call.as_bytes()).unwrap();
        stream.read_to_string(&mut text).unwrap();
        text
    });
    let metrics = metrics.await.unwrap();
    let counts = metrics
        .lines()
        .filter(|line| line.starts_with("capstan_http_calls_total{") && line.contains("outcome=\"refused\""));
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Checks that pages of another site change nothing, and cannot show the web UI in a frame. [`refused`] gets
/// `header`.
async fn attack(browser: &mut Browser, cluster: &Client, node: SocketAddr, header: &str) {
    let site = Site::start().await;
    let target = url("127.0.0.1", node);
    let before = Changes::of(cluster).await;
    // For a browser the first name is the same site as the node, but another origin.
    for name in ["127.0.0.1", EVIL] {
        let refused_before = refused(node, header).await;
        let page = url(name, site.address);
        let redirect = format!("{}/redirect", url(name, site.address));
        let page = browser.open(&page).await;
        browser.run(&page, &ATTACK.replace("TARGET", &target).replace("REDIRECT", &redirect)).await;
        let refused = refused(node, header).await - refused_before;
        assert_eq!(refused, 9, "every call has reached the node from {name}");
        assert_eq!(Changes::of(cluster).await, before, "{name}");

        // Discard the earlier lines.
        browser.logged(&page).await;
        browser.run(&page, &FRAME.replace("TARGET", &target)).await;
        let begun = Instant::now();
        while !browser.logged(&page).await.iter().any(|line| line.contains("frame-ancestors")) {
            assert!(begun.elapsed() < PATIENCE, "{name} shows the pages of the node in a frame");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test]
async fn only_pages_of_the_node_itself_can_change_anything() {
    let Some(mut browser) = Browser::start(&[EVIL]).await else { return };
    let directory = shared_tempdir();
    let (_dev, cluster, node) = start(&directory).await;
    attack(&mut browser, &cluster, node, "").await;
    assert_eq!(Changes::of(&cluster).await, Changes::default());

    // The same script works in a page of the node.
    let target = url("127.0.0.1", node);
    let page = browser.open(&format!("{target}/health")).await;
    browser.run(&page, &ATTACK.replace("TARGET", &target).replace("REDIRECT", "")).await;
    let all = Changes {
        lrps: vec!["by-fetch".to_owned(), "by-form".to_owned()],
        requests: 1,
        tokens: vec!["page".to_owned()],
        is_drained: true,
    };
    assert_eq!(Changes::of(&cluster).await, all);
}

#[tokio::test]
async fn other_sites_cannot_use_the_session_of_a_browser() {
    let Some(mut browser) = Browser::start(&[EVIL]).await else { return };
    let directory = shared_tempdir();
    let (_dev, anyone, node) = start(&directory).await;
    let root =
        TokenCreate { name: "root".to_owned(), roles: vec!["admin".to_owned()], expires_in_seconds: None };
    let root = anyone.create_token(&root).await.unwrap().token;
    let cluster = anyone.with_token(&root).unwrap();
    let require = AuthChange { required: Some(true), ..AuthChange::default() };
    cluster.change_auth(&require).await.unwrap();

    let page = browser.open(&format!("{}/ui/", url("127.0.0.1", node))).await;
    browser.run(&page, &SIGN_IN.replace("TOKEN", &root)).await;
    attack(&mut browser, &cluster, node, &format!("Authorization: Bearer {root}\r\n")).await;
}

#[tokio::test]
async fn a_foreign_name_for_the_node_gives_no_access() {
    let Some(mut browser) = Browser::start(&[EVIL, OWN_NAME]).await else { return };
    let directory = shared_tempdir();
    let (_dev, cluster, node) = start(&directory).await;
    cluster.put_variable("plan", "the plan", Precondition::default()).await.unwrap();
    let site = Site::start().await;
    let read =
        r#"fetch("/cluster/v1/variables/plan", {headers: {"Accept-Language": ""}}).then(a => a.text())"#;
    let write = r#"fetch("/cluster/v1/variables/by-page", {method: "PUT", body: "x"}).then(a => a.status)"#;

    for (name, is_own) in [(EVIL, false), (OWN_NAME, true), ("127.0.0.1", true)] {
        site.lead_to(None);
        let page = browser.open(&url(name, site.address)).await;
        site.lead_to(Some(node));
        let told = browser.run(&page, read).await;
        assert_eq!(told == "the plan", is_own, "{name}: {told}");
        assert_eq!(browser.run(&page, write).await, if is_own { 201 } else { 403 }, "{name}");
        let written = cluster.get_variable("by-page", ReadOptions::default()).await;
        assert_eq!(written.is_ok(), is_own, "{name}");
        if is_own {
            cluster.delete_variable("by-page", Precondition::default()).await.unwrap();
        }
    }
}
