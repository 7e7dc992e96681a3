//! Pages of a cluster that needs tokens.

use capstan_client::cluster::AuthChange;
use serde_json::json;

use crate::{
    harness::{Cluster, Plan, cli::User, until},
    providers::{Kind, Provider},
    ui::{
        reader::Reader,
        world::{World, token},
    },
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn browsers_sign_in_with_a_token_or_with_a_code_of_capstan_ui() {
    let Some(readers) = Reader::both().await else { return };
    let world = World::start().await;
    let id = world.asking(&world.client(), &["web-01"]).await;
    let path = format!("requests/{id}");
    let root = token(&world.client(), "root", "admin").await.token;
    // From now on, only admins may decide about requests.
    let rules = AuthChange { required: Some(true), strict: Some(true), ..AuthChange::default() };
    let admin = world.client().with_token(&root).unwrap();
    admin.change_auth(&rules).await.unwrap();
    for mut reader in readers {
        reader.open(&world.page(1, &path)).await;
        reader.sees("#sign-in", "Paste a token").await;
        let content = reader.run("document.querySelector('main').childElementCount").await;
        assert_eq!(content, 0, "a visitor sees data");
        reader.looks_right("sign-in").await;

        let ann = token(&admin, "ann", "reader").await;
        reader.tap("#token", "").await;
        reader.write(&ann.token).await;
        reader.tap("#sign-in button", "Sign in").await;
        // The page that the visitor wanted, with controls for other roles.
        reader.sees("#problems", "Release it?").await;
        reader.sees("#problems .refused", "needs the role admin").await;
        let is_disabled = reader.run("!document.querySelector('#problems button:enabled')").await;
        assert_eq!(is_disabled, true, "a button works without its role");
        reader.looks_right("without-permission").await;

        admin.revoke_token(&ann.id).await.unwrap();
        // The browser itself logs refused calls, and streams that end early.
        reader.expect(&["status of 4", "net::ERR_"]);
        reader.sees("#sign-in", "The session has ended.").await;
        reader.looks_right("session-ended").await;

        let user = User::of(&world.cluster.addresses(&[1])).with_token(&root);
        let address = user.done(&["ui", "--no-open", &path]).await;
        reader.open_beside(address.trim_end()).await;
        reader.sees("#problems button:enabled", "Approve").await;
        assert_eq!(reader.run("location.href").await, world.page(1, &path), "the code is in the address");
        reader.tap(".menu summary", "More").await;
        reader.sees(".menu p", "Signed in as root").await;
        reader.looks_right("signed-in").await;
        reader.tap(".menu button", "Sign out").await;
        reader.sees("#sign-in", "Paste a token").await;
        until("the end of the session", async || {
            let tokens = admin.tokens().await.unwrap();
            tokens.iter().all(|token| token.session_of.is_none()).then_some(())
        })
        .await;
        // A code works only once.
        reader.open_beside(address.trim_end()).await;
        reader.sees("#sign-in", "this code was used or has expired").await;
    }
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn browsers_sign_in_at_an_issuer() {
    let Some(mut provider) = Provider::new(Kind::OidcProvider) else { return };
    let Some(readers) = Reader::both().await else { return };
    let world = World { cluster: Cluster::start_newest(Plan::default()).await };
    provider.start(&world.page(1, "")).await;
    let user = User::of(&world.cluster.addresses(&[1]));
    user.done(&["project", "create", "shop"]).await;
    until("a volume", async || {
        (user.run(&["volume", "create", "shop-data", "--cell", "cell-1"]).await.code == 0).then_some(())
    })
    .await;
    let admin = world.client().with_token(&token(&world.client(), "root", "admin").await.token).unwrap();
    admin.change_auth(&AuthChange { required: Some(true), ..AuthChange::default() }).await.unwrap();
    let issuers = json!({ "company": {
        "issuer": provider.url, "audience": "capstan", "scopes": ["openid", "email", "groups"],
        "grants": [{ "claims": { "groups": "shop" }, "roles": ["reader@shop"] }],
    } });
    admin.set_issuers(&serde_json::from_value(issuers).unwrap()).await.unwrap();
    for mut reader in readers {
        reader.expect(&["status of 4", "net::ERR_"]);
        reader.open(&world.page(1, "processes")).await;
        reader.tap("#issuers button", "Sign in with company").await;
        reader.tap("a[href^='?user']", "eve").await;
        reader.sees("#sign-in-failure", "no grant of company matches").await;
        reader.sees("#issuers button", "company").await;
        reader.looks_right("sign-in-rejected").await;

        reader.tap("#issuers button", "Sign in with company").await;
        reader.tap("a[href^='?user']", "ann").await;
        reader.sees("#live", "live").await;
        assert_eq!(reader.run("location.href").await, world.page(1, "processes"));
        reader.open(&world.page(1, "volumes")).await;
        // A link to the machine would lead to a denial.
        reader.sees("td a:not([href])", "").await;
        reader.looks_right("volumes-of-a-project").await;
        reader.tap(".menu summary", "More").await;
        reader.sees(".menu p", "Signed in as company:ann@example.com").await;
        reader.tap(".menu button", "Sign out").await;
        until("the end of the token", async || {
            let tokens = admin.tokens().await.unwrap();
            tokens.iter().all(|token| !token.name.starts_with("company:")).then_some(())
        })
        .await;
    }
    world.cluster.end().await;
}
