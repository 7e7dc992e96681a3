//! Reads the manifest of an LRP with versions.

use std::collections::{BTreeMap, BTreeSet};

use capstan_formats::manifest::{forms::lrp_fields, value::suggestion};
use capstan_types::{
    Extended,
    cluster::{Health, LrpManifest, StopRules, UpdateRules, member_names},
    short::{ShortForms, without_env_map},
};
use serde_json::value::RawValue;

use crate::http::{
    error::InputError,
    json_body,
    quote::{excerpt, quoted},
};

type Members = BTreeMap<String, Box<RawValue>>;

/// Returns the names of the fields of a type.
type Names = fn() -> &'static [&'static str];

/// The fields that are objects, and that Diego does not have.
const GROUPS: [(&str, Names); 3] = [
    ("health", member_names::<Health>),
    ("stop", member_names::<StopRules>),
    ("update", member_names::<UpdateRules>),
];

/// Reads the manifest of the LRP that the path names, and expands its short forms. It may leave out its
/// `process_guid`.
///
/// Unlike the API of Diego, this refuses unknown fields of the manifest and of its `health`, `stop` and
/// `update`: a misspelled one would have no effect. It does not look inside Diego's fields, such as `action`.
///
/// # Errors
/// [`InputError::Body`], which names the field.
pub(super) fn read(guid: &str, body: &[u8]) -> Result<Extended<LrpManifest>, InputError> {
    let mut manifest = read_unnamed(body)?;
    let manifest_guid = &mut manifest.lrp.process_guid;
    if manifest_guid.is_empty() {
        guid.clone_into(manifest_guid);
    } else if *manifest_guid != guid {
        let manifest_guid = quoted(&excerpt(manifest_guid));
        let guid = quoted(&excerpt(guid));
        let reason = format!("the manifest has the process_guid {manifest_guid}, but the path names {guid}");
        return Err(InputError::Body { reason });
    }
    Ok(manifest)
}

/// Reads a manifest, rejects unknown fields, and expands its short forms. Unlike [`read`], it does not compare the
/// `process_guid` with the path.
pub(crate) fn read_unnamed(body: &[u8]) -> Result<Extended<LrpManifest>, InputError> {
    // The short forms, the manifest, its field names and its extras are each parsed from the same body.
    let short: ShortForms = json_body::read(body)?;
    let mut manifest: LrpManifest = json_body::read(&without_env_map(json_body::text(body)?))?;
    let fields: Members = json_body::read(body)?;
    let known: Vec<&str> = BTreeSet::from_iter(lrp_fields()).into_iter().collect();
    check("the manifest", &fields, &known)?;
    for (name, known) in GROUPS {
        let group = fields.get(name).and_then(|group| serde_json::from_str::<Members>(group.get()).ok());
        check(name, &group.unwrap_or_default(), known())?;
    }
    short.expand_lrp(&mut manifest.lrp).map_err(|error| InputError::Body { reason: error.to_string() })?;
    Ok(Extended::new(manifest, json_body::read(body)?))
}

/// Refuses a JSON object with a field that is not in `known`, and suggests a similar name.
fn check(object_name: &str, members: &Members, known: &[&str]) -> Result<(), InputError> {
    let Some(unknown) = members.keys().find(|name| !known.contains(&name.as_str())) else { return Ok(()) };
    let hint = suggestion(unknown, known);
    Err(InputError::Body {
        reason: format!("{object_name} has no field {}{hint}", quoted(&excerpt(unknown))),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use capstan_formats::{manifest, spec};
    use capstan_model::requests::steps::{Action, Scope};
    use serde_json::json;

    use super::*;

    /// The JSON that the job of an `apply` step gets.
    fn of_step(apply: &str, file: &str) -> String {
        let steps = format!("files: web.yaml\nsteps: {{a: {{apply: {apply}}}}}");
        let specs = spec::load([("deploy.yaml", &*steps), ("web.yaml", file)]).unwrap();
        assert_eq!(specs.warnings(), []);
        let frame = specs.sequence("deploy").unwrap().frame.as_ref().unwrap();
        let Action::Job { args, .. } = &frame.steps[0].action else { panic!("not a job") };
        args.render_fields(&Scope::default()).unwrap()["lrp"].as_str().to_owned()
    }

    /// The job and the API read a step's JSON as the CLI has read the file. The API also keeps what the CLI sends.
    fn assert_same(of_cli: &Extended<LrpManifest>, of_step: &str) {
        assert_eq!(json!(manifest::versioned_lrp_of_text(of_step).unwrap()), json!(of_cli), "{of_step}");
        for body in [of_step, &serde_json::to_string(of_cli).unwrap()] {
            let of_api = read(&of_cli.lrp.process_guid, body.as_bytes()).unwrap();
            assert_eq!(json!(of_api), json!(of_cli), "{body}");
        }
    }

    #[test]
    fn every_example_has_one_definition_on_all_paths() {
        for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/lrps")).unwrap() {
            let text = fs::read_to_string(file.unwrap().path()).unwrap();
            assert_same(&manifest::versioned_lrp_of_text(&text).unwrap(), &of_step("web.yaml", &text));
        }
    }

    #[test]
    fn odd_scalars_have_one_meaning_on_all_paths() {
        let text = "{name: web, run: [a, True, 010], label: 1.10, health: null, instances: 010, privileged: yes, \
            ports: [0x50], env: {Z: True, 8: 1.10, 010: 010, A: 'null', B: .inf}, routes: {r: [True, no, 1.10, ~]}}";
        let of_cli = manifest::versioned_lrp_of_text(text).unwrap();
        let env: Vec<_> = of_cli.lrp.env.iter().map(|set| format!("{}={}", set.name, set.value)).collect();
        assert_eq!(env, ["Z=True", "8=1.10", "010=010", "A=null", "B=.inf"]);
        assert_eq!(of_cli.own.instances, Some(10));
        assert_same(&of_cli, &of_step("web.yaml", text));
        assert_same(&of_cli, &of_step(text, text));
    }

    #[test]
    fn set_has_one_meaning_on_all_paths() {
        let text = "{name: web, run: a, annotation: '${{ data }}', ports: [1], env: null}";
        for given in ["env.A=True", "privileged=True", "label=1.10", "ports.0=010", "stop.after=1s"] {
            let mut tree = manifest::tree_of(text).unwrap();
            let manifest::Assignment { path, value } = given.parse().unwrap();
            manifest::set(&mut tree, &path, value).unwrap();
            let apply = format!("{{file: web.yaml, set: {{{}}}}}", given.replace('=', ": "));
            assert_same(&manifest::forms::versioned_lrp(&tree).unwrap(), &of_step(&apply, text));
        }
    }

    fn of(body: &str) -> Result<LrpManifest, String> {
        read("web", body.as_bytes()).map(|manifest| manifest.base).map_err(|error| error.to_string())
    }

    #[test]
    fn a_manifest_has_the_members_of_diego_and_those_of_capstan() {
        let body = r#"{"domain":"d","start_timeout":5,"instances":2,"stop":{"after":"1s"},"health":null}"#;
        let manifest = of(body).unwrap();
        assert_eq!((&*manifest.lrp.process_guid, manifest.own.instances), ("web", Some(2)));
        assert_eq!(manifest.own.stop.unwrap().after.as_deref(), Some("1s"));
        assert!(of(r#"{"process_guid":"web"}"#).is_ok());
    }

    #[test]
    fn a_misspelled_member_is_refused() {
        let cases = [
            (r#"{"instance":2}"#, "the manifest has no field \"instance\"; did you mean instances?"),
            (r#"{"update":{"canary":1}}"#, "update has no field \"canary\"; did you mean canaries?"),
            (
                r#"{"health":{"xyzzy":1}}"#,
                "health has no field \"xyzzy\"; it can have http, port, tcp, command, every, timeout, retries",
            ),
            (r#"{"imge":"a"}"#, "the manifest has no field \"imge\"; did you mean image?"),
            (r#"{"name":"api"}"#, "the manifest has the process_guid \"api\", but the path names \"web\""),
            (
                r#"{"process_guid":"api"}"#,
                "the manifest has the process_guid \"api\", but the path names \"web\"",
            ),
            (
                r#"{"update":{"at_once":"2"}}"#,
                "the body, line 1 column 24, member update.at_once: found the text \"2\", expected a whole \
                 number from 0 to 4294967295: remove the quotes",
            ),
        ];
        for (body, expected) in cases {
            assert_eq!(of(body).unwrap_err(), expected, "{body}");
        }
    }
}
