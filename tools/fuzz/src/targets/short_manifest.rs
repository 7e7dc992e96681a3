//! Expands the short forms of manifests: in YAML as the commands do, and in JSON as the API does.

use capstan_client::{
    Extended,
    cluster::LrpManifest,
    short::{InvalidShortForm, ShortForms, without_env_map},
};
use capstan_formats::manifest::versioned_lrp_of_text;
use serde::{Serialize, de::DeserializeOwned};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "short_manifest", run, seeds };

type Expand<T> = fn(ShortForms, &mut T) -> Result<(), InvalidShortForm>;

/// Expands the input as an LRP in YAML, an LRP in JSON and a task in JSON, and checks that each expansion is
/// idempotent. Also checks that `without_env_map` keeps the length of every line.
fn run(input: &[u8]) -> Verdict {
    let line_lengths = |text: &[u8]| text.split(|byte| *byte == b'\n').map(<[u8]>::len).collect::<Vec<_>>();
    assert_eq!(line_lengths(&without_env_map(input)), line_lengths(input), "errors get wrong positions");

    let expand_lrp: Expand<Extended<LrpManifest>> = |short, manifest| short.expand_lrp(&mut manifest.lrp);
    let yaml = str::from_utf8(input).ok().and_then(|text| versioned_lrp_of_text(text).ok());
    let understood = [
        check_idempotent(yaml, expand_lrp),
        check_idempotent(read_and_expand(input, expand_lrp), expand_lrp),
        check_idempotent(read_and_expand(input, ShortForms::expand_task), ShortForms::expand_task),
    ];
    Verdict::of(understood.contains(&true))
}

/// Parses the JSON twice, for its short forms and as a long manifest, and expands the former into the latter. Returns
/// `None` if a step fails.
fn read_and_expand<T: DeserializeOwned>(json: &[u8], expand: Expand<T>) -> Option<T> {
    let short = serde_json::from_slice(json).ok()?;
    let mut long = serde_json::from_slice(&without_env_map(json)).ok()?;
    expand(short, &mut long).ok()?;
    Some(long)
}

/// Checks that a second expansion changes nothing: the commands send the long form, and the API expands it again.
/// Returns whether there is a manifest.
fn check_idempotent<T: Serialize + DeserializeOwned>(manifest: Option<T>, expand: Expand<T>) -> bool {
    let json = |manifest: T| serde_json::to_string(&manifest).expect("manifests are serialisable");
    let Some(long) = manifest.map(json) else { return false };
    assert_eq!(
        read_and_expand(long.as_bytes(), expand).map(json),
        Some(long),
        "a second expansion changes the manifest"
    );
    true
}

fn seeds() -> Vec<Seed> {
    vec![
        Seed::new(
            "container",
            "name: db\nimage: postgres:16\nrun: [a, b]\nuser: app\nenv: {A: 1.10, B: true}\ninstances: 2\n",
        ),
        Seed::new(
            "host",
            r#"{"name":"web","run":"a 'b;' 2>&1","env":{"A":1.10,
"B":"c"},"setup":{"try":{"action":{"run":{"path":"d"}}}}}"#,
        ),
        Seed::new(
            "task",
            r#"{"task_guid":"t","image":"host:5000/a/b:1","run":"a | b","env":[{"name":"A","value":"b"}]}"#,
        ),
    ]
}
