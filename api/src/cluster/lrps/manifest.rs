//! Reads the manifest of an LRP with versions.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::requests::spec::did_you_mean;
use capstan_types::{
    Extended, Extras,
    cluster::{Health, LrpManifest, OwnMembers, StopRules, UpdateRules, member_names},
    receptor::DesiredLrpCreate,
    short::{ShortForms, without_env_map},
};
use serde_json::value::RawValue;

use crate::http::{
    error::InputError,
    json_body,
    quote::{excerpt, quoted},
};

type Members = BTreeMap<String, Box<RawValue>>;

/// Returns the names of the members of a type.
type Names = fn() -> &'static [&'static str];

/// The members that are objects, and that Diego does not have.
const GROUPS: [(&str, Names); 3] = [
    ("health", member_names::<Health>),
    ("stop", member_names::<StopRules>),
    ("update", member_names::<UpdateRules>),
];

/// Reads the manifest of the LRP that the path names, and expands its short forms. It may leave out its
/// `process_guid`.
///
/// Unlike the API of Diego, this refuses unknown members of the manifest and of its `health`, `stop` and
/// `update`: a misspelled one would have no effect. It does not look inside Diego's fields, such as `action`.
///
/// # Errors
/// [`InputError::Body`], which names the member.
pub(super) fn read(guid: &str, body: &[u8]) -> Result<Extended<LrpManifest>, InputError> {
    let short: ShortForms = json_body::read(body)?;
    let mut manifest: LrpManifest = json_body::read(&without_env_map(json_body::text(body)?))?;
    let members: Members = json_body::read(body)?;
    let known = [
        member_names::<DesiredLrpCreate>(),
        member_names::<OwnMembers>(),
        member_names::<ShortForms>(),
        member_names::<Extras>(),
    ];
    let known: Vec<&str> = BTreeSet::from_iter(known.concat()).into_iter().collect();
    check("the manifest", &members, &known)?;
    for (name, known) in GROUPS {
        let inner = members.get(name).and_then(|inner| serde_json::from_str::<Members>(inner.get()).ok());
        check(name, &inner.unwrap_or_default(), known())?;
    }
    short.expand_lrp(&mut manifest.lrp).map_err(|error| InputError::Body { reason: error.to_string() })?;
    let named = &mut manifest.lrp.process_guid;
    if named.is_empty() {
        guid.clone_into(named);
    } else if *named != guid {
        let (named, guid) = (quoted(&excerpt(named)), quoted(&excerpt(guid)));
        let reason = format!("the manifest has the process_guid {named}, but the path names {guid}");
        return Err(InputError::Body { reason });
    }
    Ok(Extended::new(manifest, json_body::read(body)?))
}

fn check(of: &str, members: &Members, known: &[&str]) -> Result<(), InputError> {
    let Some(unknown) = members.keys().find(|name| !known.contains(&name.as_str())) else { return Ok(()) };
    let near = did_you_mean(unknown, known.iter().copied());
    let near = if near.is_empty() { format!("; it can have {}", known.join(", ")) } else { near };
    Err(InputError::Body { reason: format!("{of} has no field {}{near}", quoted(&excerpt(unknown))) })
}

#[cfg(test)]
mod tests {
    use super::*;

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
