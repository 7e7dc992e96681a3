use super::*;
use crate::{
    console::Terminal,
    testing::{Reply, node, ok, run_with_contexts, store},
};

/// A node that accepts the token `a.b`, and no call without it.
async fn guarded_node() -> String {
    let caller = json!({ "name": "ann", "roles": ["operator"], "token": "a" });
    let status = json!({ "required": true, "strict": false, "admin_roles": [], "caller": caller });
    let refusal = Reply { status: "401 Unauthorized", ..ok("GET /cluster/v1/auth ", r#"{"message":"no"}"#) };
    node(vec![ok("Bearer a.b", status.to_string()), refusal]).await
}

#[tokio::test]
async fn the_token_comes_from_a_prompt_standard_input_or_a_flag() {
    let at_terminal = Terminal { input: true, err: true, ..Terminal::default() };
    let cases: [(_, _, &[&str], _); 3] = [
        ("a.b\n", at_terminal, &[], "token: \n"),
        ("CAPSTAN_TOKEN=a.b\r\n", Terminal::default(), &[], ""),
        ("", Terminal::default(), &["--token", "a.b"], ""),
    ];
    for (input, terminal, flags, prompt) in cases {
        let (_directory, store) = store();
        let node = guarded_node().await;
        let line = [&["login", &node, "--name", "prod"], flags].concat();
        let ran = run_with_contexts(&store, input, terminal, &line).await;
        let shown = format!("CONTEXT  prod\nSERVERS  http://{node}\nYOU      ann (operator)\n");
        assert_eq!((&*ran.out, &*ran.err), (&*shown, prompt));
        let stored = store.read().unwrap();
        assert_eq!(stored.current.as_deref(), Some("prod"));
        assert_eq!(stored.contexts["prod"].token.as_ref().unwrap().0, "a.b");
    }
}

#[tokio::test]
async fn of_several_contexts_with_an_address_a_login_renews_the_current_one() {
    let caller = json!({ "name": "", "roles": [], "token": null });
    let status = json!({ "required": false, "strict": false, "admin_roles": [], "caller": caller });
    let (_directory, store) = store();
    let node = node(vec![ok("GET /cluster/v1/auth ", status.to_string())]).await;
    for name in ["a", "c", "b"] {
        run_with_contexts(&store, "", Terminal::default(), &["login", &node, "--name", name]).await;
    }
    let ran = run_with_contexts(&store, "", Terminal::default(), &["login", &node]).await;
    assert!(ran.out.starts_with("CONTEXT  b\n") && ran.out.contains("anonymous"), "{ran:?}");
}

#[tokio::test]
async fn a_login_does_not_replace_the_context_of_another_cluster_by_its_default_name() {
    let (_directory, store) = store();
    let [one, other] = [guarded_node().await, guarded_node().await];
    let name = name_of(&other);
    run_with_contexts(&store, "a.b", Terminal::default(), &["login", &one, "--name", &name]).await;
    let ran = run_with_contexts(&store, "a.b", Terminal::default(), &["login", &other]).await;
    assert!(ran.exit == Exit::Usage && ran.err.contains("has other addresses"), "{ran:?}");
    assert_eq!(store.read().unwrap().contexts[&name].addresses, [format!("http://{one}")]);
}

#[tokio::test]
async fn a_failed_login_stores_nothing() {
    let (_directory, store) = store();
    let node = guarded_node().await;
    let plain = format!("http://{node}");
    let hash = "ab".repeat(32);
    let cases: [(_, &[&str], _); 7] = [
        ("", &[&node], "the cluster requires a token, and none was given"),
        ("a.wrong", &[&node], "next: ask an admin for a new token"),
        ("word", &[&node], "the token is malformed"),
        ("a.b", &[&node, "--name", "local"], "cannot have the name local"),
        ("a.b", &[&node, "--name", "two words"], "cannot have the name"),
        ("a.b", &[&node, "--addr", &node], "leave out --addr"),
        ("a.b", &[&plain, "--ca-fingerprint", &hash], "is plain HTTP, which has no certificate"),
    ];
    for (input, words, expected) in cases {
        let ran = run_with_contexts(&store, input, Terminal::default(), &[&["login"], words].concat()).await;
        assert!(ran.exit != Exit::Done && ran.err.contains(expected), "{words:?}: {ran:?}");
    }
    assert!(store.read().unwrap().contexts.is_empty());
}

#[test]
fn other_machines_are_called_with_https_and_name_the_context() {
    let cases = [
        ("10.0.0.11", "https://10.0.0.11:8641", "10.0.0.11"),
        ("db7:9000", "https://db7:9000", "db7-9000"),
        ("https://Capstan.example/", "https://capstan.example:443", "capstan.example"),
        ("[fd00::1]", "https://[fd00::1]:8641", "fd00--1"),
        ("localhost", "http://localhost:8641", "localhost"),
        ("local", "https://local:8641", "local-8641"),
    ];
    for (given, url, name) in cases {
        assert_eq!(urls(given, false).unwrap(), [url]);
        assert_eq!(validate_context_name(&name_of(url)).unwrap(), name);
    }
    assert_eq!(urls("localhost, db7", true).unwrap(), ["https://localhost:8641", "https://db7:8641"]);
    for wrong in ["", "http://10.0.0.11:8641", "https://db7/ui/", "db7:port"] {
        assert!(urls(wrong, false).is_err(), "{wrong}");
    }
}
