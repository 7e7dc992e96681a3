use capstan_types::{Extended, LrpManifest};
use serde_json::{Value, json};

use super::*;
use crate::{
    auth::{
        AuthCommand, Caller, CreateToken, Operation, PolicyChange, RecordExec, authorise, handle,
        token::{SecretHash, TokenId},
    },
    machine::{command::Command, rows::RowSink, state::State},
    processes::{
        lrp::{
            self,
            actual::ActualKey,
            command::{Apply, LrpCommand, OfVersion},
            validate::{ValidManifest, extended_manifest},
        },
        volumes::VolumeCommand,
    },
};

fn run(state: &mut State, command: &AuthCommand) -> Result<(), String> {
    let (_, events) = handle(state, state.log_time, command).map_err(|error| error.to_string())?;
    for event in &events {
        state.auth.evolve(event, &mut RowSink::new(1));
    }
    Ok(())
}

fn change(state: &mut State, name: &str, action: ProjectAction) -> Result<(), String> {
    run(state, &AuthCommand::ChangeProject(Box::new(ProjectChange { name: name.into(), action })))
}

fn create(host: &str) -> ProjectAction {
    ProjectAction::Create { allow_host: false, hosts: vec![host.to_owned()] }
}

fn cluster() -> State {
    let mut state = State::default();
    for (name, host) in [("shop", "*.shop.test"), ("shop-dev", "Dev.shop.test"), ("capstan", "c.test")] {
        change(&mut state, name, create(host)).unwrap();
    }
    state
}

fn requiring_tokens() -> State {
    let mut state = cluster();
    create_token(&mut state, "admin").unwrap();
    run(
        &mut state,
        &AuthCommand::ChangePolicy(PolicyChange { required: Some(true), ..PolicyChange::default() }),
    )
    .unwrap();
    state
}

fn caller(roles: &str) -> Caller {
    Caller { name: "ann".into(), roles: roles.split(',').map(Arc::from).collect() }
}

/// Applies `shop-dev-web`, a container with these further fields.
fn apply(fields: &Value) -> LrpCommand {
    let mut all =
        json!({ "process_guid": "shop-dev-web", "domain": "default", "rootfs": "docker://r.test/web#1" });
    all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let manifest: Extended<LrpManifest> = serde_json::from_str(&all.to_string()).unwrap();
    let ValidManifest { process_guid: guid, definition, health, changeable, rules, label } =
        extended_manifest(&manifest, &manifest.extras).unwrap();
    let definition = Arc::new(definition);
    let by = "".into();
    LrpCommand::Apply(Arc::new(Apply {
        guid,
        definition,
        health,
        changeable,
        rules,
        if_version: None,
        by,
        draw: 1,
        label,
        request: None,
    }))
}

/// Empty if the command is permitted.
fn denial(state: &State, roles: &str, command: &Command) -> String {
    let denied = authorise_command(state, &caller(roles), Operation::of(command).unwrap(), None, command);
    denied.err().map(|denied| denied.because.to_string()).unwrap_or_default()
}

fn host_process() -> Value {
    json!({ "rootfs": "preloaded:cflinuxfs2", "action": { "run": { "path": "sh", "user": "u" } } })
}

#[test]
fn a_name_belongs_to_the_longest_prefix() {
    let state = cluster();
    for (kind, name, owner) in [
        (ObjectKind::Lrp, "shop", Some("shop")),
        (ObjectKind::Lrp, "shop-devil", Some("shop")),
        (ObjectKind::Lrp, "shopping", None),
        (ObjectKind::Lrp, "capstan-ingress", None),
        (ObjectKind::Network, "shop-dev_back", Some("shop-dev")),
        (ObjectKind::Volume, "shop-dev.0.7", Some("shop-dev")),
        (ObjectKind::Endpoint, "shop-DEV-db", Some("shop-dev")),
        (ObjectKind::Secret, "compose/shop-dev-pr1/db", Some("shop-dev")),
        (ObjectKind::Secret, "shop/db", Some("shop")),
        (ObjectKind::Secret, "capstan-ingress-00", None),
        (ObjectKind::HostName, "dev.shop.test", Some("shop-dev")),
        (ObjectKind::HostName, "a.b.shop.test", Some("shop")),
        (ObjectKind::HostName, "shop.test", None),
    ] {
        assert_eq!(state.auth.policy().projects.owner(&kind.named(name)), owner, "{name}");
    }
}

#[test]
fn a_manifest_references_only_its_own_project() {
    let state = cluster();
    let roles = "operator@shop,operator@shop-dev";
    let image = format!("images.capstan/shop-web@sha256:{:064}", 1);
    let download = json!({ "download": { "from": "http://a.test/a", "to": "/a", "user": "u" } });
    for (fields, named) in [
        (json!({ "domain": "shop" }), "domain shop,"),
        (json!({ "secrets": { "A": "shop/db" } }), "secret shop/db"),
        (json!({ "secret_files": { "a": "db" } }), "secret db"),
        (json!({ "volumes": [{ "name": "shop-db", "path": "/a" }] }), "volume shop-db"),
        (json!({ "network": { "name": "shop-dev" }, "networks": [{ "name": "shop" }] }), "network shop,"),
        (json!({ "rootfs": format!("docker://{image}") }), "image shop-web"),
        (json!({ "paths": { "/a": { "mount": "ro", "image": image } } }), "image shop-web"),
        (json!({ "routes": { "names": ["shop-db"] } }), "endpoint shop-db"),
        (json!({ "routes": { "hosts": ["www.shop.test/a"] } }), "host name www.shop.test"),
        (json!({ "routes": { "cf-router": [{ "hostnames": ["b.test"] }] } }), "host name b.test"),
        (json!({ "volumes": [{ "host": "/srv", "path": "/a" }] }), "the host path /srv"),
        (json!({ "publish": ["80:80"] }), "the fixed port 80"),
        (json!({ "devices": { "/dev/fuse": "/dev/fuse" } }), "a device"),
        (json!({ "action": { "try": { "action": download } } }), "a download"),
        (host_process(), "a host process"),
    ] {
        let denied = denial(&state, roles, &Command::Lrp(apply(&fields)));
        assert!(denied.starts_with(&format!("project shop-dev may not use {named}")), "{fields}: {denied}");
    }
    let own = Command::Lrp(apply(&json!({
        "secrets": { "A": "shop-dev/db" }, "routes": { "hosts": ["dev.shop.test"] },
        "volumes": [{ "host": "/etc/localtime", "path": "/etc/localtime" }],
    })));
    assert_eq!(denial(&state, roles, &own), "");
    assert_eq!(
        denial(&state, "admin@shop", &own),
        "LRP shop-dev-web belongs to project shop-dev, so it takes one of operator@shop-dev, lrps:write@shop-dev, \
         admin@shop-dev"
    );
}

#[test]
fn a_role_that_the_caller_has_in_no_project_is_named_with_its_scope() {
    let denied = authorise_somewhere(
        requiring_tokens().auth.policy(),
        &caller("operator@shop"),
        Operation::WriteSpecs,
    );
    assert_eq!(
        denied.unwrap_err().because.to_string(),
        "in project shop, it takes one of specs:write@shop, admin@shop"
    );
}

#[test]
fn the_admin_of_a_project_removes_its_volumes_and_administers_nothing_else() {
    let state = requiring_tokens();
    let remove = Command::Volume(VolumeCommand::Remove { name: "shop-dev-data".parse().unwrap() });
    assert_eq!(denial(&state, "admin@shop-dev", &remove), "");
    for role in ["operator@shop-dev", "admin@shop"] {
        assert!(denial(&state, role, &remove).ends_with("admin@shop-dev"), "{role}");
    }
    let revoke = Command::Auth(AuthCommand::RevokeToken { id: TokenId([1; 8]) });
    for command in [revoke, Command::Release] {
        assert_ne!(denial(&state, "admin@shop-dev", &command), "");
    }
}

#[test]
fn neither_exec_nor_a_revert_reaches_a_host_process_of_an_admin() {
    let mut state = cluster();
    for event in lrp::handle(&state, state.log_time, &apply(&host_process())).unwrap() {
        state.lrps.evolve(&event, &mut RowSink::new(1));
    }
    let of = OfVersion { guid: "shop-dev-web".parse().unwrap(), if_version: None, by: "".into(), draw: 2 };
    let exec = RecordExec { key: ActualKey::new(&of.guid, 0), user: None, command: "sh".to_owned() };
    let commands = [
        Command::Auth(AuthCommand::RecordExec(Box::new(exec))),
        Command::Lrp(LrpCommand::Revert { of: of.clone(), to: Some(1) }),
        Command::Lrp(LrpCommand::RestartAll(of)),
    ];
    let permitted =
        |state: &State| commands.each_ref().map(|it| denial(state, "operator@shop-dev", it).is_empty());
    assert_eq!(permitted(&state), [false, false, true]);
    let allow = ProjectAction::Update {
        allow_volume_removal: None,
        allow_host: Some(true),
        add_hosts: vec![],
        remove_hosts: vec![],
        sources: None,
        network: None,
    };
    change(&mut state, "shop-dev", allow).unwrap();
    assert_eq!(permitted(&state), [true; 3]);
}

fn create_token(state: &mut State, roles: &str) -> Result<(), String> {
    let token = CreateToken {
        id: TokenId([1; 8]),
        caller: "ann".into(),
        roles: caller(roles).roles.to_vec(),
        hash: SecretHash([1; 32]),
        created_by: "".into(),
        lifetime_secs: None,
    };
    run(state, &AuthCommand::CreateToken(Box::new(token)))
}

#[test]
fn a_misspelt_project_gets_no_token_once_the_cluster_has_projects() {
    let error = create_token(&mut cluster(), "reader@shop,operator@shpo").unwrap_err();
    assert!(
        error.contains("operator@shpo does not exist") && error.ends_with("did you mean shop?"),
        "{error}"
    );
    assert_eq!(create_token(&mut cluster(), "ann@example.com"), Ok(()));
    assert_eq!(create_token(&mut State::default(), "operator@shpo"), Ok(()));
}

#[test]
fn the_roles_of_a_removed_project_grant_nothing() {
    let mut state = cluster();
    let ann = caller("admin@shop-dev");
    create_token(&mut state, "admin@shop-dev").unwrap();
    assert!(Operation::ALL.iter().all(|it| authorise(state.auth.policy(), &ann, *it, None).is_err()));
    change(&mut state, "shop-dev", ProjectAction::Remove).unwrap();
    assert!(Operation::ALL.iter().all(|it| authorise_somewhere(state.auth.policy(), &ann, *it).is_err()));
}

#[test]
fn invalid_projects_are_refused() {
    for (name, host, reason) in [
        ("compose", "a.test", "reserved"),
        ("ingress", "a.test", "reserved"),
        ("a_b", "a.test", "a-z and 0-9"),
        ("", "a.test", "a-z and 0-9"),
        ("shop", "a.test", "exists already"),
        ("blog", "*", "write it as"),
        ("blog", "DEV.shop.test", "from project shop-dev"),
    ] {
        let error = change(&mut cluster(), name, create(host)).unwrap_err();
        assert!(error.contains(reason), "{name} {host}: {error}");
    }
}

#[test]
fn roles_that_only_look_scoped_get_a_warning() {
    let state = cluster();
    let warnings = |roles: &str| role_warnings(state.auth.policy(), &caller(roles).roles).join("\n");
    for (roles, warning) in [
        ("lrps:write:staging", "as lrps:write@staging"),
        ("shop/operator", "as operator@shop"),
        ("operator@shpo", "no project shpo"),
        ("deploy@shpo", "did you mean shop?"),
        ("opertor@shop", "did you mean operator?"),
        ("cluster:write@shop", "concerns the whole cluster"),
        ("deploy,operator@shop", "role deploy is not scoped"),
    ] {
        assert!(warnings(roles).contains(warning), "{roles}: {}", warnings(roles));
    }
    assert_eq!(["operator@shop,deploy@shop-dev", "lrps:write,team:a"].map(warnings), ["", ""]);
}
