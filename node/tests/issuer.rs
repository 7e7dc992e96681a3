//! The certificates of the ingress: from Pebble on loopback, from the internal CA, and from an operator.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    process::Stdio,
    sync::{Arc, Mutex},
    thread,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use capstan_model::certificates::{CertificateOrigin, Config};
use capstan_node::{
    net::tls::issuer::{CertificateOrder, Issuer, RealIssuer, check, check_own},
    os::clock::SystemClock,
};
use capstan_raft_store::ports::Clock;
use capstan_types::cluster::IngressConfig;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod,
    KeyPair, date_time_ymd, generate_simple_self_signed,
};
use rustls::{
    RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::ring::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
};
use serde_json::{Value, json};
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
        CertificateOrigin::Internal
    } else {
        CertificateOrigin::Acme { directory: directory.into() }
    };
    CertificateOrder {
        host: host.into(),
        source,
        config,
        secret: keys.to_vec(),
        replaces: Vec::new(),
        now: SystemClock.wall(),
    }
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
    let issuer = RealIssuer::default();
    let directory = tempfile::tempdir().unwrap();
    let (public, keys) = issuer.generate_keys(SystemClock.wall());
    let [acme, dns, management] = [(); 3].map(|()| free_address());
    let tls = generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let ca = tls.cert.pem();
    let config = json!({ "pebble": { "listenAddress": acme.to_string(), "certificate": "tls.pem", "privateKey": "tls.pem",
        "httpPort": respond_to_challenges(public.thumbprint), "certificateValidityPeriod": 3_600 } });
    fs::write(directory.path().join("tls.pem"), ca.clone() + &tls.signing_key.serialize_pem()).unwrap();
    fs::write(directory.path().join("pebble.json"), config.to_string()).unwrap();
    let start = |program: &str, args: String| {
        let mut command = Command::new(program);
        command.args(args.split(' ')).envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        command.current_dir(directory.path()).stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap()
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
        let error = issue(host, path, ca).await.err().unwrap().reason;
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
    let exact = signed("a.b.com", 2100);
    let wildcard = signed("*.b.com", 2100);
    let private = key.serialize_pem();
    let checked = |host: &str, pem: String| {
        let checked = check("it", host, pem.as_bytes(), SystemClock.wall());
        checked.map(|it| it.pem).map_err(|error| error.to_string())
    };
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

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

#[test]
fn an_own_certificate_that_visitors_would_refuse_replaces_none() {
    let new_key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(authority("root"), new_key()).unwrap();
    let [ca, other] =
        ["ca", "other"].map(|it| CertifiedIssuer::signed_by(authority(it), new_key(), &root).unwrap());
    let key = new_key();
    let leaf = |change: fn(&mut CertificateParams)| {
        let mut params = CertificateParams::new(["a.test".to_owned()]).unwrap();
        change(&mut params);
        params.signed_by(&key, &ca).unwrap().pem()
    };
    let good = leaf(|_| {});
    let ca = ca.pem();
    let other = other.pem();
    let checked = |chain: &str, replaced: &str| {
        let name = "ingress/own/a.test".parse().unwrap();
        let pem = format!("{chain}{}", key.serialize_pem());
        check_own(&name, "a.test", pem.as_bytes(), replaced.as_bytes(), SystemClock.wall()).map(drop)
    };
    let full = format!("{good}{ca}");
    for (chain, replaced) in [(&full, &full), (&format!("{good}{other}{ca}"), &full), (&good, &good)] {
        assert_eq!(checked(chain, replaced), Ok(()));
    }
    for (chain, problem) in [
        (leaf(|it| it.not_before = date_time_ymd(2100, 1, 1)) + &ca, "valid only from 2100"),
        (leaf(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]) + &ca, "serverAuth"),
        (format!("{good}{other}"), "is not signed by"),
        (good.clone(), "without its issuer"),
    ] {
        let error = checked(&chain, &full).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}

/// The path and the payload of each call.
type Calls = Arc<Mutex<Vec<(String, Value)>>>;

/// Serves ACME without checking anything, and refuses the first order and the first download. Returns its directory, its
/// certificate and its calls.
fn serve_busy_ca() -> (String, String, Calls) {
    let tls = generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(tls.signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![tls.cert.der().clone()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let base = format!("https://{}", listener.local_addr().unwrap());
    let calls = Arc::<Mutex<Vec<_>>>::default();
    let served = (format!("{base}/dir"), tls.cert.pem(), Arc::clone(&calls));
    thread::spawn(move || {
        let mut replaces = Value::Null;
        for stream in listener.incoming().flatten() {
            let stream = StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), stream);
            let mut stream = BufReader::new(stream);
            let head: Vec<_> =
                (&mut stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            stream.read_exact(&mut body).unwrap();
            let jws: Value = serde_json::from_slice(&body).unwrap_or_default();
            let payload = BASE64_URL_SAFE_NO_PAD.decode(jws["payload"].as_str().unwrap_or_default()).unwrap();
            let payload: Value = serde_json::from_slice(&payload).unwrap_or_default();
            let path = head[0].split(' ').nth(1).unwrap().to_owned();
            let is_first = calls.lock().unwrap().iter().all(|(called, _)| *called != path);
            if path == "/new" {
                replaces = payload["replaces"].clone();
            }
            let order = |status: &str| {
                json!({ "status": status, "authorizations": [], "replaces": replaces,
                    "finalize": format!("{base}/finalize"), "certificate": format!("{base}/download") })
            };
            let (status, wait, body) = match &*path {
                "/dir" => (
                    200,
                    1,
                    json!({ "newNonce": format!("{base}/nonce"), "newAccount": format!("{base}/account"),
                    "newOrder": format!("{base}/new"), "renewalInfo": format!("{base}/info") }),
                ),
                "/new" if is_first => (429, 3_600, json!({ "detail": "too many" })),
                "/download" if is_first => (503, 7, json!({})),
                "/new" => (201, 1, order("ready")),
                "/finalize" | "/order" => (200, 1, order("valid")),
                "/info/AQID.AIc" => (
                    200,
                    600,
                    json!({ "suggestedWindow":
                    { "start": "1970-01-01T00:00:01Z", "end": "1970-01-01T00:00:02Z" } }),
                ),
                _ => (200, 1, json!({ "status": "valid" })),
            };
            let body = if path == "/nonce" { String::new() } else { body.to_string() };
            calls.lock().unwrap().push((path, payload));
            let headers = format!(
                "Replay-Nonce: a\r\nLocation: {base}/order\r\nRetry-After: {wait}\r\nConnection: close"
            );
            let response =
                format!("HTTP/1.1 {status} X\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    served
}

#[tokio::test]
async fn a_busy_ca_gets_its_wait_the_contact_and_one_order() {
    let issuer = RealIssuer::default();
    let (directory, ca, calls) = serve_busy_ca();
    let (_, keys) = issuer.generate_keys(SystemClock.wall());
    let mut params = authority("ca");
    params.key_identifier_method = KeyIdMethod::PreSpecified(vec![1, 2, 3]);
    let signer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let mut old = CertificateParams::new(["a.example.com".to_owned()]).unwrap();
    old.serial_number = Some(0x87.into());
    old.use_authority_key_identifier_extension = true;
    let old = old.signed_by(&KeyPair::generate().unwrap(), &signer).unwrap().pem().into_bytes();
    let renewal =
        || CertificateOrder { replaces: old.clone(), ..order("a.example.com", &directory, &ca, &keys) };

    let window = issuer.renewal_window(renewal().config, old.clone()).await.unwrap();
    assert_eq!(
        [window.start.as_secs(), window.end.as_secs(), window.retry_after.unwrap().as_secs()],
        [1, 2, 600]
    );
    // The last download works, but is no certificate.
    for (wait, reason) in [(3_600, "too many"), (7, "503"), (0, "the response of the CA")] {
        let error = issuer.issue(renewal()).await.err().unwrap();
        assert!(error.retry_after.as_secs() == wait && error.reason.contains(reason), "{error:?}");
    }
    let calls = calls.lock().unwrap();
    let sent = |path: &str| Vec::from_iter(calls.iter().filter(|it| it.0 == path).map(|it| &it.1));
    assert_eq!(sent("/account")[0]["contact"], json!(["mailto:ops@example.com"]));
    assert_eq!(sent("/new")[1]["replaces"], "AQID.AIc");
    assert_eq!(["/new", "/finalize", "/download"].map(|path| sent(path).len()), [2, 1, 2]);
}
