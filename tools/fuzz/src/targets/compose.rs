//! Converts compose stacks to manifests.

use std::path::Path;

use capstan_compose::files::convert_compose_files;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "compose", run, seeds };

/// A NUL separates the files of an input.
const FILES: [&str; 4] = ["compose.yaml", ".env", "compose.override.yaml", "conf/a"];

/// Splits the input at NUL bytes into the files of a stack, and converts them. Checks that no finding has a control
/// character, and that exactly the failed conversions have a `next:` line.
fn run(input: &[u8]) -> Verdict {
    let paths = FILES.iter().map(|name| Path::new("/project").join(name));
    let files = paths.zip(input.split(|byte| *byte == 0).map(<[u8]>::to_vec)).collect();
    let (manifests, findings) = convert_compose_files(&files);
    assert!(!findings.iter().any(|line| line.contains(char::is_control)), "a finding controls the terminal");
    assert_eq!(manifests.is_none(), findings.iter().any(|line| line.starts_with("next: ")), "{findings:?}");
    if manifests.is_some() { Verdict::Understood } else { Verdict::Refused }
}

fn seeds() -> Vec<Seed> {
    vec![Seed::new("everything", EVERYTHING.join("\0"))]
}

const EVERYTHING: [&str; 4] = [
    r#"x-a: &a {image: "a:${TAG:-${B:?b}}", env_file: .env, ulimits: {nofile: 1}}
services:
  a:
    <<: *a
    command: a 'b c' "d\"e"
    ports: [80, "127.0.0.1:8-9:80-81/udp", {target: 1, published: "2"}]
    volumes: [./conf:/c:ro, ./d:/d, v:/v, {type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 0777}}]
    healthcheck: {test: [CMD, a], interval: 1m30s}
    depends_on: {b: {condition: service_completed_successfully}}
    networks: {default: {aliases: [c]}}
    secrets: [s]
  b: {<<: *a, environment: [A=$$1, B], configs: [{source: c, mode: 0440}], mem_limit: 1.5g}
volumes: {v: }
secrets: {s: {file: conf/a}}
configs: {c: {content: x}}
"#,
    "export B='1' # c\r\nC=\"$B\\n\"\n",
    "services: {a: {ports: !reset [], command: !override [f]}}",
    "a",
];
