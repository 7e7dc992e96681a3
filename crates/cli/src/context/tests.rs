use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    thread,
};

use clap::Parser;

use super::*;
use crate::{
    console::Terminal,
    testing::{Ran, Reply, node, ok, run_with_contexts, store},
};

/// A node that rejects each call, and says whether it got the token `a.stored` or `b.given`.
async fn telling_node(name: &str) -> String {
    let said = |call, token: &str| Reply {
        call,
        status: "409 Conflict",
        body: json!({ "message": format!("{name} got {token}") }).to_string(),
    };
    node(vec![said("Bearer a.stored", "the stored token"), said("Bearer b.given", "the given token")]).await
}

/// Stores a context, and makes it the current one.
fn add(store: &Store, name: &str, address: &str) {
    let context = Context {
        addresses: vec![format!("http://{address}")],
        ca: None,
        token: Some(Password("a.stored".to_owned())),
        user: Some("ann".to_owned()),
        sso: None,
    };
    let added = store.update(|stored| {
        stored.contexts.insert(name.to_owned(), context);
        stored.current = Some(name.to_owned());
        Ok(())
    });
    added.unwrap();
}

async fn capstan(store: &Store, line: &[&str]) -> Ran {
    run_with_contexts(store, "", Terminal::default(), line).await
}

#[tokio::test]
async fn flags_win_over_the_context_and_its_token_stays_with_its_addresses() {
    let (_directory, store) = store();
    let test = telling_node("test").await;
    let prod = telling_node("prod").await;
    let other = telling_node("other").await;
    add(&store, "test", &test);
    add(&store, "prod", &prod);
    let cases: [(&[&str], &str); 8] = [
        (&[], "prod got the stored token"),
        (&["--context", "test"], "test got the stored token"),
        (&["--token", "b.given"], "prod got the given token"),
        (&["--addr", &prod], "prod got the stored token"),
        // The node knows no call without a token.
        (&["--addr", &other], "GET /cluster/v1/auth"),
        (&["--addr", &format!("{other},{prod}")], "GET /cluster/v1/auth"),
        (&["--addr", &other, "--context", "prod"], "is not an address of the context prod"),
        (&["--context", "gone"], "there is no context gone"),
    ];
    for (flags, expected) in cases {
        let ran = capstan(&store, &[&["auth", "show"], flags].concat()).await;
        assert!(ran.err.contains(expected), "{flags:?}: {}", ran.err);
    }
}

#[tokio::test]
async fn a_node_that_the_cluster_names_gets_the_token_only_if_the_context_has_it() {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: CallOptions,
    }
    let (_directory, store) = store();
    let own = telling_node("own").await;
    let named = telling_node("named").await;
    add(&store, "prod", &own);
    let mut options = Line::parse_from(["capstan"]).options;
    options.select_context(&store);
    for (address, status) in [(own, 409), (named, 404)] {
        assert_eq!(
            options.single_node_client(&address).unwrap().auth().await.unwrap_err().status(),
            Some(status)
        );
    }
}

#[tokio::test]
async fn a_rejected_token_names_its_context_and_the_next_login() {
    let (_directory, store) = store();
    let prod =
        node(vec![Reply { status: "401 Unauthorized", ..ok("GET", r#"{"message":"expired"}"#) }]).await;
    add(&store, "prod", &prod);
    let end =
        format!("\nthe command called the context prod\nnext: capstan login http://{prod} --name prod\n");
    let ran = capstan(&store, &["auth", "show"]).await;
    assert!(ran.err.ends_with(&end), "{}", ran.err);
}

#[tokio::test]
async fn contexts_are_listed_chosen_and_deleted() {
    let (_directory, store) = store();
    add(&store, "test", "127.0.0.1:1");
    add(&store, "prod", "127.0.0.1:2");
    assert_eq!(capstan(&store, &["context", "use", "test"]).await.out, "the current context is test\n");
    let table = "\
CURRENT  NAME   USER  ADDRESS
         local  -     http://127.0.0.1:8641 and 2 more
         prod   ann   http://127.0.0.1:2
*        test   ann   http://127.0.0.1:1
";
    assert_eq!(capstan(&store, &["context", "ls"]).await.out, table);
    let listed = capstan(&store, &["context", "ls", "-o", "json"]).await.out;
    assert!(listed.contains("\"ann\"") && !listed.contains("a.stored"), "{listed}");

    for (verb, name, exit) in
        [("use", "x", Exit::NotFound), ("rm", "x", Exit::NotFound), ("rm", LOCAL, Exit::Usage)]
    {
        assert_eq!(capstan(&store, &["context", verb, name]).await.exit, exit, "{verb} {name}");
    }
    let removed = capstan(&store, &["context", "rm", "test"]).await;
    assert!(removed.err.starts_with("the current context is local\n"), "{removed:?}");
    let stored = store.read().unwrap();
    assert_eq!((stored.current, stored.contexts.into_keys().collect()), (None, vec!["prod".to_owned()]));
}

#[test]
fn concurrent_writers_lose_nothing_and_leave_a_private_file() {
    let (_directory, store) = store();
    thread::scope(|scope| {
        for writer in 0..8 {
            let store = &store;
            scope.spawn(move || add(store, &format!("c{writer}"), "127.0.0.1:1"));
        }
    });
    assert_eq!(store.read().unwrap().contexts.len(), 8);
    let directory = store.directory.unwrap();
    let modes =
        [directory.join("contexts.json"), directory].map(|path| path.metadata().unwrap().mode() & 0o777);
    assert_eq!(modes, [0o600, 0o700]);
}

#[tokio::test]
async fn an_open_or_damaged_file_stops_only_commands_that_need_it() {
    let (_directory, store) = store();
    let prod = telling_node("prod").await;
    add(&store, "prod", &prod);
    let file = store.directory.as_ref().unwrap().join("contexts.json");
    let whole = fs::read_to_string(&file).unwrap();
    let cases =
        [(&*whole, 0o640, "next: chmod 600 "), (r#"{"contexts":"a.stored"}"#, 0o600, "malformed at line 1")];
    for (content, mode, expected) in cases {
        fs::write(&file, content).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        for line in [&["auth", "show"][..], &["context", "use", LOCAL]] {
            let ran = capstan(&store, line).await;
            assert!(ran.exit == Exit::Usage && ran.err.contains(expected), "{line:?}: {ran:?}");
            assert!(!ran.err.contains("a.stored"), "{ran:?}");
        }
        assert_eq!(fs::read_to_string(&file).unwrap(), content);
        assert_eq!(capstan(&store, &["spec", "schema"]).await.exit, Exit::Done);
        let ran = capstan(&store, &["auth", "show", "--addr", &prod, "--token", "b.given"]).await;
        assert!(ran.err.contains("prod got the given token"), "{ran:?}");
    }
}
