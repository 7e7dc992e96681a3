//! Turns the args of an `lrp/…` job into its order.

use std::time::Duration;

use capstan_client::receptor::DesiredLrpUpdate;
use capstan_formats::{
    manifest,
    text_file::{ParseError, json_error},
};
use capstan_model::{
    processes::lrp::{cell, guid::ProcessGuid, validate},
    requests::json::JsonMap,
};
use serde::de::DeserializeOwned;

use super::{
    LrpJobKind,
    order::{LrpOrder, OnFailure},
};
use crate::work::jobs::{ArgError, duration_arg, millis, optional_text_arg, quoted, text_arg, timeout_arg};

/// The time limit of a wait, unless the spec has another one.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The same for an update. The cluster itself ends one without progress.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Checks the args, but not the rules of Diego's LRPs: the cluster checks those when the job sends the
/// manifest.
///
/// # Errors
/// An arg is invalid.
pub(super) fn order(kind: LrpJobKind, args: &JsonMap) -> Result<LrpOrder, ArgError> {
    Ok(match kind {
        LrpJobKind::Desire => desire(args)?,
        LrpJobKind::Update => update(args)?,
        LrpJobKind::Scale => scale(args)?,
        LrpJobKind::WaitRunning => wait_running(args)?,
        LrpJobKind::Delete => LrpOrder::Delete {
            process_guid: guid(args)?,
            timeout_ms: timeout_arg(args, TIMEOUT, TIMEOUT_MAX)?,
        },
        LrpJobKind::Apply => apply(args)?,
    })
}

fn desire(args: &JsonMap) -> Result<LrpOrder, ArgError> {
    // Stricter than the API, which ignores misspelt fields: a shell would run without its script.
    let mut lrp = manifest_arg(args, manifest::lrp_of_text)?;
    if args.get("processGuid").is_some() {
        lrp.process_guid = guid(args)?;
    }
    if lrp.process_guid.parse::<ProcessGuid>().is_err() {
        return Err(ArgError::ManifestGuid(quoted(&lrp.process_guid), GUID_RULE));
    }
    Ok(LrpOrder::Desire { lrp: text_of(&lrp) })
}

/// Builds the order of `lrp/apply`. The args `processGuid` and `routes` replace those in the manifest.
fn apply(args: &JsonMap) -> Result<LrpOrder, ArgError> {
    let mut manifest = manifest_arg(args, manifest::versioned_lrp_of_text)?;
    if args.get("processGuid").is_some() {
        manifest.lrp.process_guid = guid(args)?;
    }
    if let Some(routes) = json_arg(args, "routes")? {
        manifest.lrp.routes = routes;
    }

    // Validates here, so that the caller who starts the request learns of all faults at once. This node cannot
    // resolve the name of a cell, so a copy of the manifest assumes that the cell exists.
    let mut checked = manifest.clone();
    cell::assume_known(&mut checked.lrp.cell);
    validate::extended_manifest(&checked, &checked.extras)
        .map_err(|faults| ArgError::content("lrp", faults))?;
    Ok(LrpOrder::Apply {
        lrp: text_of(&manifest),
        timeout_ms: timeout_arg(args, UPDATE_TIMEOUT, TIMEOUT_MAX)?,
    })
}

fn manifest_arg<T>(args: &JsonMap, read: fn(&str) -> Result<T, ParseError>) -> Result<T, ArgError> {
    let text = json_text(args, "lrp").ok_or(ArgError::Missing("lrp"))?;
    // The position of an error helps only in a string, which still has the lines that its author wrote.
    let is_string = args["lrp"].as_str().starts_with('"');
    read(&text).map_err(|error| {
        let at = if is_string { error.at } else { None };
        ArgError::content("lrp", ParseError { at, ..error })
    })
}

fn update(args: &JsonMap) -> Result<LrpOrder, ArgError> {
    let update = DesiredLrpUpdate {
        instances: instances(args)?,
        routes: json_arg(args, "routes")?,
        annotation: optional_text_arg(args, "annotation")?,
    };
    if update.instances.is_none() && update.routes.is_none() && update.annotation.is_none() {
        return Err(ArgError::NoChange);
    }
    Ok(LrpOrder::Update { process_guid: guid(args)?, update: text_of(&update) })
}

fn scale(args: &JsonMap) -> Result<LrpOrder, ArgError> {
    let instances = instances(args)?.ok_or(ArgError::Missing("instances"))?;
    let update = DesiredLrpUpdate { instances: Some(instances), ..DesiredLrpUpdate::default() };
    Ok(LrpOrder::Update { process_guid: guid(args)?, update: text_of(&update) })
}

fn wait_running(args: &JsonMap) -> Result<LrpOrder, ArgError> {
    let timeout_ms = timeout_arg(args, TIMEOUT, TIMEOUT_MAX)?;
    let stable = duration_arg(args, "stableFor")?;
    if let Some(stable) = stable.filter(|stable| millis(*stable) >= timeout_ms) {
        let stable = humantime::format_duration(stable);
        return Err(ArgError::value("stableFor", stable, "expected less than the timeout"));
    }
    Ok(LrpOrder::WaitRunning {
        process_guid: guid(args)?,
        timeout_ms,
        stable_ms: stable.map(millis),
        on_failure: on_failure(args)?,
    })
}

const GUID_RULE: &str = "expected letters, digits, _ and -";

fn guid(args: &JsonMap) -> Result<String, ArgError> {
    let text = text_arg(args, "processGuid")?;
    match text.parse::<ProcessGuid>() {
        Ok(_) => Ok(text),
        Err(_) => Err(ArgError::value("processGuid", quoted(&text), GUID_RULE)),
    }
}

fn instances(args: &JsonMap) -> Result<Option<i64>, ArgError> {
    let Some(text) = optional_text_arg(args, "instances")? else { return Ok(None) };
    let count = text
        .parse::<u32>()
        .map_err(|_| ArgError::value("instances", quoted(&text), "expected a whole number"))?;
    Ok(Some(count.into()))
}

fn on_failure(args: &JsonMap) -> Result<OnFailure, ArgError> {
    match optional_text_arg(args, "onFailure")?.as_deref() {
        None | Some("keep") => Ok(OnFailure::Keep),
        Some("delete") => Ok(OnFailure::Delete),
        Some(other) => Err(ArgError::value("onFailure", quoted(other), "expected keep or delete")),
    }
}

fn json_arg<T: DeserializeOwned>(args: &JsonMap, name: &'static str) -> Result<Option<T>, ArgError> {
    let Some(text) = json_text(args, name) else { return Ok(None) };
    let wrong = |error| ArgError::content(name, json_error::describe(text.as_bytes(), &error));
    serde_json::from_str(&text).map(Some).map_err(wrong)
}

/// Returns the JSON text of an arg, which may be an object, or a string with JSON. An empty string counts as not
/// set, because the default of an arg in a spec is often one.
fn json_text(args: &JsonMap, name: &str) -> Option<String> {
    let arg = args.get(name).filter(|arg| arg.as_str() != "null")?;
    let text = arg.to_text().unwrap_or_else(|| arg.as_str().to_owned());
    if text.is_empty() { None } else { Some(text) }
}

fn text_of(body: &impl serde::Serialize) -> String {
    serde_json::to_string(body).expect("maps with string keys become JSON")
}

#[cfg(test)]
mod tests {
    use capstan_client::{cluster::LrpManifest, receptor::DesiredLrpCreate};

    use super::*;
    use crate::work::jobs::tests::args;

    fn made(kind: LrpJobKind, object: &str) -> Result<LrpOrder, String> {
        order(kind, &args(object)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_manifest_is_an_object_or_a_text_and_may_get_another_name() {
        let object = r#"{"lrp":{"domain":"d","instances":2,"routes":{"r":[1, 2]}},"processGuid":"green"}"#;
        let text =
            r#"{"lrp":"{\"domain\":\"d\",\"instances\":2,\"routes\":{\"r\":[1, 2]}}","processGuid":"green"}"#;
        for given in [object, text] {
            let LrpOrder::Desire { lrp } = made(LrpJobKind::Desire, given).unwrap() else {
                panic!("not that order")
            };
            let lrp: DesiredLrpCreate = serde_json::from_str(&lrp).unwrap();
            assert_eq!((&*lrp.process_guid, lrp.instances, &*lrp.domain), ("green", 2, "d"));
            assert!(lrp.routes.contains_key("r"));
        }
    }

    #[test]
    fn an_update_has_only_the_given_members() {
        let update = |kind, object: &str| match made(kind, object).unwrap() {
            LrpOrder::Update { process_guid, update } => (process_guid, update),
            other => panic!("{other:?}"),
        };
        let cases = [
            (LrpJobKind::Scale, r#"{"processGuid":"p","instances":"3"}"#, r#"{"instances":3}"#),
            (
                LrpJobKind::Update,
                r#"{"processGuid":"p","routes":{"r":{"a":2}}}"#,
                r#"{"routes":{"r":{"a":2}}}"#,
            ),
            (
                LrpJobKind::Update,
                r#"{"processGuid":"p","routes":"{}","annotation":""}"#,
                r#"{"routes":{},"annotation":""}"#,
            ),
        ];
        for (kind, object, expected) in cases {
            assert_eq!(update(kind, object), ("p".to_owned(), expected.to_owned()), "{object}");
        }
    }

    #[test]
    fn waits_have_defaults() {
        let waits = made(LrpJobKind::WaitRunning, r#"{"processGuid":"p"}"#).unwrap();
        let expected = LrpOrder::WaitRunning {
            process_guid: "p".to_owned(),
            timeout_ms: 300_000,
            stable_ms: None,
            on_failure: OnFailure::Keep,
        };
        assert_eq!(waits, expected);
        let waits = made(LrpJobKind::WaitRunning, r#"{"processGuid":"p","stableFor":"1500ms"}"#).unwrap();
        assert!(matches!(waits, LrpOrder::WaitRunning { stable_ms: Some(1_500), .. }), "{waits:?}");
        let deletes = made(LrpJobKind::Delete, r#"{"processGuid":"p","timeout":"10s"}"#).unwrap();
        assert_eq!(deletes, LrpOrder::Delete { process_guid: "p".to_owned(), timeout_ms: 10_000 });
    }

    #[test]
    fn a_manifest_with_versions_is_applied_under_another_name() {
        let object = r#"{"lrp":{"domain":"d","action":{"run":{"path":"a","user":"u"}},"update":{"at_once":2}},
            "processGuid":"web","routes":{"names":["w"]}}"#;
        let LrpOrder::Apply { lrp, timeout_ms } = made(LrpJobKind::Apply, object).unwrap() else {
            panic!("not that order")
        };
        let manifest: LrpManifest = serde_json::from_str(&lrp).unwrap();
        assert_eq!((&*manifest.lrp.process_guid, timeout_ms), ("web", 3_600_000));
        assert_eq!(manifest.own.update.and_then(|update| update.at_once), Some(2));
        assert_eq!(manifest.lrp.routes["names"].get(), r#"["w"]"#);
        let without_routes = object.replace(r#"{"names":["w"]}"#, "\"\"");
        assert!(made(LrpJobKind::Apply, &without_routes).is_ok());
    }

    #[test]
    fn a_manifest_may_be_short() {
        let object = r#"{"lrp":"{name: web, image: 'shop/web:1.8', env: {V: 1.10}, label: 2}"}"#;
        let LrpOrder::Apply { lrp, .. } = made(LrpJobKind::Apply, object).unwrap() else {
            panic!("not that order")
        };
        let LrpManifest { lrp, own } = serde_json::from_str(&lrp).unwrap();
        assert_eq!((&*lrp.process_guid, &*lrp.rootfs), ("web", "docker:///shop/web#1.8"));
        assert_eq!((&*lrp.env[0].value, own.label.as_deref()), ("1.10", Some("2")));
    }

    #[test]
    fn errors_name_the_arg_and_the_mistake() {
        let cases = [
            (LrpJobKind::Desire, "{}", "required arg lrp is not set"),
            (LrpJobKind::Desire, r#"{"lrp":{"instances":"2"}}"#, "instances must be a whole number"),
            (
                LrpJobKind::Desire,
                r#"{"lrp":{"action":{"run":{"arg":["-c"]}}}}"#,
                "action.run has no field arg",
            ),
            (LrpJobKind::Desire, r#"{"lrp":{}}"#, "expected letters, digits"),
            (LrpJobKind::Desire, r#"{"lrp":{},"processGuid":"a b"}"#, "arg processGuid is \"a b\""),
            (LrpJobKind::Apply, "{}", "required arg lrp is not set"),
            (LrpJobKind::Apply, r#"{"lrp":{"update":{"canary":1}}}"#, "arg lrp: update has no field canary"),
            (
                LrpJobKind::Apply,
                r#"{"lrp":"run: ! grep x f"}"#,
                "arg lrp: line 1, column 6: YAML drops this '!'",
            ),
            (
                LrpJobKind::Apply,
                r#"{"lrp":{"update":{"order":"rolling"}},"processGuid":"p"}"#,
                "update.order",
            ),
            (LrpJobKind::Update, r#"{"processGuid":"p"}"#, "nothing would change"),
            (
                LrpJobKind::Update,
                r#"{"processGuid":"p","routes":[1]}"#,
                "arg routes: line 1 column 1: found a list, expected an object",
            ),
            (
                LrpJobKind::Update,
                r#"{"processGuid":"p","routes":"{"}"#,
                "arg routes: line 1 column 1: the JSON ends inside an object",
            ),
            (LrpJobKind::Scale, r#"{"processGuid":"p"}"#, "required arg instances is not set"),
            (LrpJobKind::Scale, r#"{"processGuid":"p","instances":-1}"#, "expected a whole number"),
            (LrpJobKind::WaitRunning, "{}", "required arg processGuid is not set"),
            (LrpJobKind::WaitRunning, r#"{"processGuid":"p","timeout":"25h"}"#, "at most 24h"),
            (
                LrpJobKind::WaitRunning,
                r#"{"processGuid":"p","timeout":"3s","stableFor":"3s"}"#,
                "expected less than the timeout",
            ),
            (LrpJobKind::WaitRunning, r#"{"processGuid":"p","stableFor":"long"}"#, "arg stableFor is"),
            (
                LrpJobKind::WaitRunning,
                r#"{"processGuid":"p","onFailure":"retry"}"#,
                "expected keep or delete",
            ),
            (LrpJobKind::Delete, r#"{"processGuid":"p","timeout":"soon"}"#, "arg timeout is"),
        ];
        for (kind, object, part) in cases {
            let error = made(kind, object).unwrap_err();
            assert!(error.contains(part), "{object}: {error}");
        }
    }
}
