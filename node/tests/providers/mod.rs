//! Two real OpenID providers on loopback. `script/lib/peers.sh` installs them into the cache.

use std::{fs, net::SocketAddr, path::PathBuf, process::Stdio};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

use crate::{
    harness::{PATIENCE, cached_tool},
    ports::free_address,
};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    OidcProvider,
    /// With a CA of its own, in `ca.pem`.
    OidcProviderWithTls,
    Glewlwyd,
}

/// It knows the client `capstan`, and the user ann in the group `shop`.
pub(crate) struct Provider {
    pub(crate) url: String,
    pub(crate) directory: TempDir,
    kind: Kind,
    address: SocketAddr,
    installed: PathBuf,
    running: Option<Child>,
}

impl Provider {
    /// `None` if it is not installed. The test then counts as skipped.
    pub(crate) fn new(kind: Kind) -> Option<Self> {
        let address = free_address();
        let (name, url) = match kind {
            Kind::OidcProvider => ("oidc-provider", format!("http://{address}")),
            Kind::OidcProviderWithTls => ("oidc-provider", format!("https://{address}")),
            Kind::Glewlwyd => ("glewlwyd", format!("http://{address}/api/oidc")),
        };
        let Some(installed) = cached_tool(name).filter(|directory| directory.join("installed").exists())
        else {
            capstan_testing::skip(&format!("needs {name}"));
            return None;
        };
        let directory = tempfile::tempdir().unwrap();
        let ca_key = KeyPair::generate().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "company");
        let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
        let own = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let own = own.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
        for (name, pem) in [("ca.pem", ca_pem), ("cert.pem", own.pem()), ("key.pem", key.serialize_pem())] {
            fs::write(directory.path().join(name), pem).unwrap();
        }
        Some(Self { url, directory, kind, address, installed, running: None })
    }

    /// Each start has a new signing key.
    pub(crate) async fn start(&mut self, redirect_uri: &str) {
        let mut command;
        if let Kind::Glewlwyd = self.kind {
            command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/providers/glewlwyd.sh"));
            command.arg(&self.installed).arg(self.address.port().to_string());
        } else {
            command = Command::new("node");
            command.arg(self.installed.join("oidc-provider.mjs")).arg(&self.url);
        }
        command
            .arg(redirect_uri)
            .current_dir(self.directory.path())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let child = self.running.insert(command.spawn().unwrap());
        let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
        while timeout(PATIENCE, lines.next_line()).await.unwrap().unwrap().expect("the provider starts")
            != "ready"
        {}
    }

    pub(crate) async fn stop(&mut self) {
        self.running.take().unwrap().kill().await.unwrap();
    }

    /// Follows a link as the browser of ann, and returns the last page.
    pub(crate) async fn browse(&self, url: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--location", "--noproxy", "*", "--cacert", "ca.pem"]);
        // The login page of Glewlwyd would add this parameter.
        curl.args(["--cookie", "cookies", "--header", "X-User: ann"]).arg(format!("{url}&g_continue"));
        let output = curl.current_dir(self.directory.path()).output().await.unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }
}
