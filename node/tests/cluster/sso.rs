//! `capstan login --sso` at real providers. `api/tests/http/sso.rs` has the checks of ID tokens.

use std::{fs, process::Stdio};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::login::laptop;
use crate::{
    harness::{Cluster, Plan, cli::User, wire::Wire},
    ports::free_address,
    providers::{Kind, Provider},
};

/// Signs in as ann, with the contexts in the provider's directory. Returns the exit code and all output.
async fn login(user: &User, provider: &Provider, port: u16) -> (i32, String) {
    let mut command = user.command(&["login", "--sso", "company", "--sso-port", &port.to_string()]);
    command
        .env("XDG_CONFIG_HOME", provider.directory.path())
        .env_remove("DISPLAY")
        .env_remove("WAYLAND_DISPLAY");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut errors = BufReader::new(child.stderr.take().unwrap());
    let mut said = String::new();
    errors.read_line(&mut said).await.unwrap();
    if let Some(url) = said.trim_end().strip_prefix("sign in at ") {
        let stray = provider.browse(&format!("http://127.0.0.1:{port}/callback?code=1&state=other")).await;
        assert!(stray.contains("waits for another sign-in"), "{stray}");
        let page = provider.browse(url).await;
        assert!(page.contains("You are signed in") || page.contains("has failed"), "{page}");
    }
    errors.read_to_string(&mut said).await.unwrap();
    let output = child.wait_with_output().await.unwrap();
    (output.status.code().unwrap(), said + &String::from_utf8(output.stdout).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_sign_in_at_two_providers_across_an_outage_and_a_new_key() {
    let [Some(with_tls), Some(glewlwyd)] = [Kind::OidcProviderWithTls, Kind::Glewlwyd].map(Provider::new)
    else {
        return;
    };
    let cluster = Cluster::start_newest(Plan::default()).await;
    let first = User::of(&cluster.addresses(&[1]));
    let made = first.json(&["token", "create", "--name", "root", "--role", "admin"]).await;
    let admin = first.with_token(made["token"].as_str().unwrap());
    admin.done(&["auth", "require"]).await;
    let port = free_address().port();
    let redirect_uri = format!("http://127.0.0.1:{port}/callback");

    // Glewlwyd does not say that an address is verified.
    for (mut provider, is_verified) in [(with_tls, true), (glewlwyd, false)] {
        provider.start(&redirect_uri).await;
        let home = provider.directory.path().to_owned();
        let apply = async |issuer: &Value| {
            let file = home.join("issuers.yaml");
            fs::write(&file, json!({ "company": issuer }).to_string()).unwrap();
            admin.done(&["auth", "apply", file.to_str().unwrap()]).await;
        };
        let failure = async |node: u64| {
            let mut wire = Wire::to(cluster.addresses(&[node])[0]);
            let body = br#"{"issuer":"company","redirect_uri":""}"#;
            let response = wire.call("POST", "/cluster/v1/auth/sso", &[], body).await.unwrap();
            assert!(
                response.status == 503 && response.text().contains("cannot use the issuer company"),
                "{}",
                response.text()
            );
            response.text()
        };
        let grants = json!([{ "claims": { "groups": "shop" }, "roles": ["reader"] }]);
        let mut issuer = json!({ "issuer": provider.url, "audience": "capstan", "grants": grants });
        if provider.url.starts_with("https:") {
            apply(&issuer).await;
            let said = failure(1).await;
            assert!(said.contains("certificate"), "{said}");
            issuer["ca"] = json!("ca.pem");
            apply(&issuer).await;
            let (code, said) = login(&first, &provider, port).await;
            assert!(code == 1 && said.contains("no grant") && said.contains(r#"sub="ann""#), "{said}");
            issuer["scopes"] = json!(["openid", "email", "groups"]);
        }
        apply(&issuer).await;
        assert!(admin.done(&["auth", "show"]).await.contains("groups=shop"));
        let (code, said) = login(&first, &provider, port).await;
        assert!(code == 0 && said.contains("company:") && said.contains("(reader)"), "{said}");
        assert_eq!(said.contains("company:ann@example.com"), is_verified, "{said}");

        provider.stop().await;
        failure(2).await;
        assert_eq!(laptop(&home, &[], &["variable", "ls"]).await.0, 0);
        // The first server still has the old key.
        provider.start(&redirect_uri).await;
        let (code, said) = login(&first, &provider, port).await;
        assert_eq!(code, 0, "{said}");

        issuer["expires"] = json!("1h");
        apply(&issuer).await;
        let (code, said) = laptop(&home, &[], &["variable", "ls"]).await;
        assert!(code == 1 && said.contains("--sso company"), "{said}");
    }
    cluster.end().await;
}
