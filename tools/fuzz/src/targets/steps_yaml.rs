//! Lints files in the steps format, and builds their requests. Unlike in `spec_yaml`, the rules of a push apply.

use std::sync::Arc;

use capstan_formats::spec::{JobTypes, lint};
use capstan_model::{
    machine::encoding,
    requests::{json::JsonMap, steps::Frame},
};

use super::spec_yaml;
use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "steps_yaml", run, seeds };

/// Checks that the files lint the same twice, that their steps survive storage, and that neither printing a finding
/// nor building a request panics. A NUL separates the files of an input: 0.yaml, 1.yaml and so on.
fn run(input: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(input) else { return Verdict::Refused };
    let files = || (0_u32..).zip(text.split('\0')).map(|(number, text)| (format!("{number}.yaml"), Ok(text)));
    let [linted, again] = [files(), files()].map(|files| lint(files, &JobTypes::default()));
    assert_eq!(linted.findings, again.findings, "the same files have different findings");
    for finding in &linted.findings {
        finding.to_string();
    }

    let Ok(specs) = linted.into_specs().map(Arc::new) else { return Verdict::Refused };
    for sequence in specs.sequences().take(spec_yaml::BUILT_MAX) {
        let Some(frame) = &sequence.frame else { continue };
        let stored = encoding::decode_whole::<Frame>(&encoding::encode(&**frame));
        assert_eq!(stored.as_ref(), Ok(&**frame), "the stored steps cannot be read again");
        drop(spec_yaml::build_request(&specs, sequence, &JsonMap::new(), |calls| calls));
    }
    Verdict::Understood
}

fn seeds() -> Vec<Seed> {
    vec![Seed::new("hello", "steps:\n  hello: echo hello\n"), Seed::new("everything", EVERYTHING.join("\0"))]
}

const EVERYTHING: [&str; 3] = [
    r#"
args: {v: {pattern: '\w+', default: a}, l: [1, 2], n: {type: number, choices: [1], default: 1}}
limit: {max: 1, by: [v]}
files: [1.yaml]
acl: [{role: ops, ops: [start]}]
schedule: {cron: "30 2 * * *", zone: Europe/Berlin, overlap: wait}
triggers: {h: {webhook: s, args: {v: "${{ body.v }}"}}, e: {after: lrp/*, state: CRASHED}}
steps:
  a: |
    echo "$v"
  b: {each: "${{ args.l }}", parallel: 2, if: item != 1, run: [x, "${{ item }}"], lock: {name: l, by: [item]}}
  c: {needs: [a], retry: {times: 3, wait: 5s, backoff: 2}, timeout: 1m, uses: x, with: {y: 1}, env: {E: 1}}
  g:
    workspace: true
    steps:
      d: {approve: "${{ steps.a.v }}?"}
      e: {apply: {file: 1.yaml, set: {env.0.value: "${{ args.v }}"}}}
      f: {request: other, continue_on_error: true}
finally:
  z: {secrets: {T: t}, http: {url: "https://h/${{ secrets.T }}", body: {a: "${{ request.state }}"}}}
"#,
    "env: [{name: a, value: b}]",
    "{name: other, steps: {a: {sleep: 1s}}}",
];
