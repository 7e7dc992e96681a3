//! The certificates of the ingress: from Pebble on loopback, from the internal CA, and from an operator.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    process::Stdio,
    sync::Arc,
    thread,
};

use capstan_model::certificates::{Config, Source};
use capstan_node::{
    net::tls::issuer::{CertificateOrder, Issuer, RealIssuer, check},
    os::clock::SystemClock,
};
use capstan_raft_store::ports::Clock;
use capstan_types::cluster::IngressConfig;
use rcgen::{CertificateParams, KeyPair, date_time_ymd, generate_simple_self_signed};
use rustls::{
    RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::ring::default_provider,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};
use serde_json::json;
use tokio::process::Command;

use crate::{harness::until, ports::free_address};

fn order(host: &str, directory: &str, ca: &str, keys: &[u8]) -> CertificateOrder {
    let defaults = Config::try_from(IngressConfig::default()).unwrap();
    let config = Config {
        email: "ops@example.com".into(),
        acme_directory: directory.into(),
        acme_ca: ca.into(),
        ..defaults
    };
    let source = if config.is_internal(host) {
        Source::Internal
    } else {
        Source::Acme { directory: directory.into() }
    };
    CertificateOrder { host: host.into(), source, config, secret: keys.to_vec(), now: SystemClock.wall() }
}

/// Responds as servers do, except for hosts that begin with `wrong`. Returns its port.
fn respond_to_challenges(thumbprint: String) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let token = head.split(['/', ' ']).nth(4).unwrap_or_default();
            let status = if head.contains("Host: wrong") { 418 } else { 200 };
            _ = write!(stream, "HTTP/1.0 {status} X\r\n\r\n{token}.{thumbprint}");
        }
    });
    port
}

#[tokio::test]
async fn pebble_issues_for_the_hosts_that_respond() {
    if !capstan_testing::require_programs(&["pebble", "pebble-challtestsrv"]) {
        return;
    }
    let (issuer, folder) = (RealIssuer::default(), tempfile::tempdir().unwrap());
    let (public, keys) = issuer.generate_keys(SystemClock.wall());
    let [acme, dns, management] = [(); 3].map(|()| free_address());
    let tls = generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let ca = tls.cert.pem();
    let config = json!({ "pebble": { "listenAddress": acme.to_string(), "certificate": "tls.pem", "privateKey": "tls.pem",
        "httpPort": respond_to_challenges(public.thumbprint), "certificateValidityPeriod": 3_600 } });
    fs::write(folder.path().join("tls.pem"), ca.clone() + &tls.signing_key.serialize_pem()).unwrap();
    fs::write(folder.path().join("pebble.json"), config.to_string()).unwrap();
    let start = |program: &str, args: String| {
        let mut command = Command::new(program);
        command.args(args.split(' ')).envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        command.current_dir(folder.path()).stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap()
    };
    let only_dns = "-http01= -https01= -tlsalpn01= -defaultIPv6=";
    let _dns = start("pebble-challtestsrv", format!("-dns01 {dns} -management {management} {only_dns}"));
    let _pebble = start("pebble", format!("-config pebble.json -dnsserver {dns}"));
    until("Pebble to listen", async || TcpStream::connect(acme).and(TcpStream::connect(dns)).ok()).await;

    let issue = |host: &str, path: &str, ca: &str| {
        issuer.issue(order(host, &format!("https://{acme}/{path}"), ca, &keys))
    };
    let (first, second) =
        tokio::join!(issue("a.example.com", "dir", &ca), issue("b.example.com", "dir", &ca));
    for issued in [first, second, issue("a.example.com", "dir", &ca).await] {
        let left = issued.unwrap().expires_at.since(SystemClock.wall());
        assert!((3_000..=3_600).contains(&left.as_secs()), "{left:?}");
    }
    for (host, path, ca, reason) in [
        ("wrong.example.com", "dir", &ca, "returned 418"),
        ("a.example.com", "nothing", &ca, "status 404"),
        ("a.example.com", "dir", &public.ca, "invalid peer certificate"),
    ] {
        let error = issue(host, path, ca).await.err().unwrap();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn clients_of_the_internal_ca_trust_an_internal_host() {
    let issuer = RealIssuer::default();
    let (public, keys) = issuer.generate_keys(SystemClock.wall());
    let pem = issuer.issue(order("wiki.internal", "", "", &keys)).await.unwrap().pem;
    let [leaf, ca] = [pem, public.ca].map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap());
    let mut roots = RootCertStore::empty();
    roots.add(ca).unwrap();
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider()));
    let name = ServerName::try_from("wiki.internal").unwrap();
    verifier.build().unwrap().verify_server_cert(&leaf, &[], &name, &[], UnixTime::now()).unwrap();
}

#[test]
fn an_own_certificate_must_fit_its_host_its_key_and_the_time() {
    let key = KeyPair::generate().unwrap();
    let signed = |name: &str, year| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        params.self_signed(&key).unwrap().pem()
    };
    let (exact, wildcard, private) = (signed("a.b.com", 2100), signed("*.b.com", 2100), key.serialize_pem());
    let checked =
        |host: &str, pem: String| check("it", host, pem.as_bytes(), SystemClock.wall()).map(|it| it.pem);
    for (host, chain) in [("a.b.com", &exact), ("a.b.com", &wildcard), ("_.b.com", &wildcard)] {
        let untidy = format!("Bag Attributes\n{private}{chain}").replace('\n', "\r\n");
        assert_eq!(checked(host, untidy), Ok(format!("{chain}{private}")));
    }
    for (host, chain, key, problem) in [
        ("c.b.com", &exact, &private, "is not for c.b.com"),
        ("b.com", &wildcard, &private, "is not for b.com"),
        ("_.b.com", &exact, &private, "is not for *.b.com"),
        ("A.b.com", &exact, &private, "in lower case"),
        ("a.b.com", &exact, &KeyPair::generate().unwrap().serialize_pem(), "does not belong"),
        ("a.b.com", &signed("a.b.com", 2020), &private, "expired at 2020"),
    ] {
        let error = checked(host, format!("{chain}{key}")).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}
