//! `sim try` finds the weaknesses of users' files, and its advice removes them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use tempfile::TempDir;

const COMMIT: &str = "commit=0123456789012345678901234567890123456789";
const URL: &str = "url=https://git.example.com/shop.git";

/// A directory in which the command runs.
struct Workspace(TempDir);

impl Workspace {
    fn with(files: &[(&str, &str)]) -> Self {
        let directory = TempDir::new().expect("there is a temporary directory");
        for (name, text) in files {
            fs::write(directory.path().join(name), text).expect("the directory is writable");
        }
        Self(directory)
    }

    /// The exit code, and the result as JSON.
    fn sim_try(&self, words: &str) -> (i32, Value) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sim"));
        command.current_dir(self.0.path()).env("DB_PASSWORD", "for-the-examples");
        let output = command.args(["try", "-o", "json"]).args(words.split(' ')).output().expect("sim starts");
        let result = serde_json::from_slice(&output.stdout);
        let result =
            result.unwrap_or_else(|_| panic!("{words}: {}", String::from_utf8_lossy(&output.stderr)));
        (output.status.code().expect("no signal ends it"), result)
    }

    /// The kind, the subject and the key of each finding.
    fn findings(&self, words: &str) -> Value {
        let (code, result) = self.sim_try(words);
        let findings = result["findings"].as_array().unwrap_or_else(|| panic!("{result:#}"));
        assert_eq!(code, i32::from(!findings.is_empty()), "{result:#}");
        findings.iter().map(|finding| json!([finding["kind"], finding["subject"], finding["key"]])).collect()
    }

    fn assert_rejected(&self, words: &str, expected: &str) {
        let (code, result) = self.sim_try(words);
        let message = format!("{} {}", result["error"], result["next"]);
        assert!(code == 2 && message.contains(expected), "{words}: exit code {code}, {result:#}");
    }
}

#[test]
fn the_advice_for_an_interrupted_step_removes_the_finding() {
    let workspace = Workspace::with(&[
        ("weak.yaml", "steps: {migrate: ./migrate}"),
        ("retried.yaml", "steps: {migrate: {run: ./migrate, retry: 1}}"),
        ("safe.yaml", "steps: {migrate: {run: ./migrate, idempotent: true}}"),
    ]);
    let findings = |file| workspace.findings(&format!("{file} --faults stop --count 3"));
    assert_eq!(findings("weak.yaml"), json!([["step_interrupted", "migrate", "idempotent"]]));
    assert_eq!(findings("retried.yaml"), json!([["ran_twice", "migrate", "idempotent"]]));
    assert_eq!(findings("safe.yaml"), json!([]));
}

#[test]
fn a_failing_step_in_a_list_of_another_spec_is_named_and_its_seed_replays() {
    let workspace = Workspace::with(&[
        ("outer.yaml", "{steps: {call: {request: inner}}, finally: {clean: ./clean}}"),
        ("inner.yaml", "steps: {upload: {each: [a, b], run: ./upload}}"),
        ("broken.yaml", "steps: 1"),
        ("stand-ins.yaml", "steps: {upload: {fails: 100%}}"),
    ]);
    let command = "outer.yaml --stand-ins stand-ins.yaml --faults drain";
    let (_, result) = workspace.sim_try(&format!("{command} --count 1"));
    let finding = &result["findings"][0];
    assert_eq!([&finding["subject"], &finding["key"]], ["upload", "retry"], "{result:#}");
    assert_eq!([&result["completed"], &result["finally_completed"]], [0, 1]);

    let (code, replay) = workspace.sim_try(&format!("{command} --seed {}", finding["seed"]));
    assert_eq!((code, &replay["findings"][0]), (1, finding));
    assert!(replay["timeline"].to_string().contains("exits with 1"), "{replay:#}");
}

#[test]
fn a_longer_grace_keeps_a_step_from_running_beside_its_frozen_try() {
    let workspace = Workspace::with(&[
        ("short.yaml", "steps: {a: {run: ./a, retry: 1, grace: 1s}}"),
        ("long.yaml", "steps: {a: {run: ./a, retry: 1, grace: 5m}}"),
    ]);
    let findings = |file| workspace.findings(&format!("{file} --faults freeze --count 2"));
    assert_eq!(findings("short.yaml"), json!([["tries_overlapped", "a", "grace"]]));
    assert_eq!(findings("long.yaml"), json!([]));
}

#[test]
fn a_step_whose_process_outlasts_the_fault_is_advised_a_grace() {
    let workspace = Workspace::with(&[
        ("none.yaml", "steps: {migrate: {run: ./migrate, grace: 0s}}"),
        ("long.yaml", "steps: {migrate: {run: ./migrate, grace: 3m}}"),
    ]);
    let findings = |file| workspace.findings(&format!("{file} --faults restart --count 3"));
    assert_eq!(findings("none.yaml"), json!([["step_interrupted", "migrate", "grace"]]));
    assert_eq!(findings("long.yaml"), json!([]));
}

#[test]
fn a_tolerated_failure_is_a_note_and_a_stand_in_without_effect_a_warning() {
    let workspace = Workspace::with(&[
        ("spec.yaml", "steps: {a: {run: ./a, continue_on_error: true}, b: {run: ./b, if: 1 == 2}}"),
        ("stand-ins.yaml", "steps: {a: {fails: 100%, outputs: {x: 1}}, b: {takes: 1s}}"),
    ]);
    let (code, result) = workspace.sim_try("spec.yaml --stand-ins stand-ins.yaml --faults drain --count 1");
    assert_eq!((code, &result["notes"][0]["kind"]), (0, &json!("failure_tolerated")), "{result:#}");
    let warnings = result["warnings"].to_string();
    assert!(warnings.contains("nothing reads the output x of step a"), "{warnings}");
    assert!(warnings.contains("step b has a stand-in, but does not run"), "{warnings}");
}

#[test]
fn a_service_that_never_starts_again_is_a_finding() {
    let workspace = Workspace::with(&[
        ("web.yaml", "{name: web, run: ./serve, instances: 3}"),
        ("broken.yaml", "services: {web: {fails: 100%}}"),
    ]);
    let findings = workspace.findings("web.yaml --stand-ins broken.yaml --faults stop --count 1");
    assert_eq!(findings, json!([["stuck", "web", null]]));
}

#[test]
fn replicas_remove_the_outage_of_a_service_with_a_fixed_port() {
    let workspace = Workspace::with(&[
        ("one.yaml", "{name: shop, services: {web: {image: web, ports: ['8080:80']}}}"),
        (
            "two.yaml",
            "{name: shop, services: {web: {image: web, ports: ['8080:80'], deploy: {replicas: 2}}}}",
        ),
    ]);
    let findings = |file| workspace.findings(&format!("{file} --faults power-loss --count 2"));
    assert_eq!(findings("one.yaml"), json!([["outage", "web", "deploy.replicas"]]));
    assert_eq!(findings("two.yaml"), json!([]));
}

#[test]
fn a_second_instance_removes_an_outage() {
    let workspace = Workspace::with(&[
        ("one.yaml", "{name: web, run: ./serve}"),
        ("two.yaml", "{name: web, run: ./serve, instances: 2}"),
    ]);
    let findings = |file| workspace.findings(&format!("{file} --faults power-loss --count 2"));
    assert_eq!(findings("one.yaml"), json!([["outage", "web", "instances"]]));
    assert_eq!(findings("two.yaml"), json!([]));
}

#[test]
fn a_health_check_removes_the_outage_of_an_update_to_a_slow_version() {
    let workspace = Workspace::with(&[
        ("old.yaml", "{name: web, run: ./v1, ports: [80], health: {tcp: 80}}"),
        ("unchecked.yaml", "{name: web, run: ./v2, ports: [80]}"),
        (
            "checked.yaml",
            "{name: web, run: ./v2, ports: [80], health: {command: [./check]}, update: {canaries: 1}}",
        ),
        ("slow.yaml", "services: {web: {starts_in: 20s}}"),
    ]);
    let findings = |file| workspace.findings(&format!("old.yaml {file} --stand-ins slow.yaml --seed 0"));
    assert_eq!(findings("unchecked.yaml"), json!([["outage", "web", "health"]]));
    assert_eq!(findings("checked.yaml"), json!([]));
}

#[test]
fn the_cluster_has_the_labels_that_a_spec_names() {
    let spec = "
args: {role: db}
steps:
  a: {run: ./a, where: {role: '${{ args.role }}'}}
  b: {run: ./b, everywhere: {rack: '7'}}
  c: {run: ./c, where: {name: big}, volumes: [{name: data, path: data}]}";
    assert_eq!(Workspace::with(&[("placed.yaml", spec)]).findings("placed.yaml --seed 0"), json!([]));
}

#[test]
fn bad_input_says_what_is_wrong_and_where() {
    let workspace = Workspace::with(&[
        ("good.yaml", "{args: {version: }, steps: {build: make}}"),
        ("typo.yaml", "steps: {build: {run: make, retri: 1}}"),
        ("reads.yaml", "steps: {list: ls, show: {each: '${{ steps.list.lines }}', run: cat}}"),
        ("placed.yaml", "steps: {a: {run: ./a, where: {role: db}}}"),
        ("web.yaml", "{name: web, run: ./serve, instanses: 2}"),
        ("name.yaml", "steps: {biuld: {takes: 1s}}"),
        ("key.yaml", "steps: {build: {take: 1s}}"),
        ("rate.yaml", "steps: {build: {fails: 0.5}}"),
        ("machines.yaml", "machines: {w1: {role: web}}"),
        ("server.yaml", "machines: {server-1: {role: web}}"),
        ("day.yaml", "steps: {bake: {sleep: 24h}}"),
        ("same.yaml", "{name: web, run: ./serve}"),
    ]);
    let cases = [
        ("none.yaml", "cannot read none.yaml"),
        ("typo.yaml", "typo.yaml:1:28"),
        ("web.yaml", "did you mean instances?"),
        ("good.yaml", "version"),
        ("reads.yaml", "steps: {list: {outputs: {lines: VALUE}}}"),
        ("placed.yaml --stand-ins machines.yaml", "fails without any fault: step a waits"),
        ("good.yaml --stand-ins name.yaml", "named biuld; did you mean build?"),
        ("good.yaml --stand-ins key.yaml", "key.yaml: line 1, column 17: steps.build has no key take"),
        ("good.yaml --stand-ins rate.yaml", "steps.build.fails must be a percentage"),
        (
            "placed.yaml --stand-ins server.yaml",
            "server.yaml: line 1, column 12: names that begin with server-",
        ),
        ("day.yaml", "step bake sleeps for more than 1h"),
        ("same.yaml same.yaml", "same.yaml changes nothing"),
    ];
    for (words, expected) in cases {
        workspace.assert_rejected(words, expected);
    }
}

#[test]
fn all_examples_work_without_faults() {
    let workspace = Workspace::with(&[("dirs.yaml", "steps: {find: {outputs: {dirs: [/a, /b]}}}")]);
    let examples = yaml_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples"));
    assert!(!examples.is_empty());
    for path in examples {
        let name = path.file_stem().and_then(|name| name.to_str()).expect("it has a name");
        let words = [&[path.to_str().expect("it is UTF-8"), "--seed", "0"], args_of_example(name)].concat();
        assert_eq!(workspace.findings(&words.join(" ")), json!([]), "{}", path.display());
    }
}

fn args_of_example(name: &str) -> &'static [&'static str] {
    match name {
        "build" => &[COMMIT],
        "build-and-test" | "wait-until-healthy" => &[URL],
        "ci" | "deploy" => &[URL, COMMIT],
        "deploy-blue-green" => &["blue=web", r#"lrp={"run":"./serve"}"#],
        "fetch-artifact" => &[URL, "to=/tmp/file", "sha256=0"],
        "notify" => &[URL, "text=hello"],
        "pack-log-tree" => &["root=/logs", "--stand-ins", "dirs.yaml"],
        "pack-logs" | "rotate-logs" => &["dir=/logs"],
        "pack-many-logs" => &[r#"dirs:=["/a","/b"]"#],
        "promote" => &["primary=a", "standby=b"],
        "pull" => &[URL, COMMIT, "action=opened", "number=7"],
        "release" | "release-with-approval" => &["version=1.2.3"],
        "restore-postgres" | "restore-volume" => &["snapshot=latest"],
        "status" => &[URL, COMMIT, "state=pending"],
        _ => &[],
    }
}

/// Those in the subdirectories of a directory.
fn yaml_files(directory: &Path) -> Vec<PathBuf> {
    let entries =
        |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = entries(directory).flat_map(|subdirectory| entries(&subdirectory));
    files.filter(|path| path.extension().is_some_and(|extension| extension == "yaml")).collect()
}
