//! The same requests in both formats of specs.

use bytes::Bytes;
use serde_json::{Value, json};

use super::cases::{SEQUENCE_JOBS, SEQUENCE_SCRIPTS};

/// Reads a secret, and writes an output.
pub(super) const SCRIPT: &str = r#"echo "size=${#TOKEN}" >>"$CAPSTAN_OUTPUT""#;
/// The name of that secret.
pub(super) const SECRET: &str = "token";

const SEQUENCES: &str = r#"sequences:
  shell-command-parallel:
    request: true
    args:
      required: [{ name: items, desc: a job for each }]
      static: [{ name: cmd, default: /bin/true }]
    nodes:
      job: { category: job, type: shell-command, each: ["items:item"], args: [{ expected: cmd, given: cmd }] }
  shell-command-sleeps:
    request: true
    args:
      required: [{ name: items, desc: a job for each }]
      static: [{ name: cmd, default: /bin/sleep }, { name: seconds, default: "600" }]
    nodes:
      job:
        category: job
        type: shell-command
        each: ["items:item"]
        args: [{ expected: cmd, given: cmd }, { expected: args, given: seconds }]
"#;

#[derive(Debug, Clone, Copy)]
pub(super) enum Format {
    /// `shell-command` jobs in Spin Cycle's format.
    ShellCommand,
    /// `run` steps in the steps format.
    Run,
}

impl Format {
    pub(super) const ALL: [Self; 2] = [Self::ShellCommand, Self::Run];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::ShellCommand => "shell-command",
            Self::Run => "run",
        }
    }

    /// The body that creates a request of one `/bin/true`.
    pub(super) fn one(self) -> Bytes {
        self.body("one", &json!({}))
    }

    pub(super) fn sequence(self) -> Bytes {
        self.body("sequence", &json!({}))
    }

    pub(super) fn parallel(self, count: usize) -> Bytes {
        self.body("parallel", &items(count))
    }

    /// The body that creates a request of parallel `sleep`s, which outlast the measurement.
    pub(super) fn sleeps(self, count: usize) -> Bytes {
        self.body("sleeps", &items(count))
    }

    fn body(self, kind: &str, args: &Value) -> Bytes {
        json!({ "type": format!("{}-{kind}", self.name()), "args": args }).to_string().into()
    }
}

pub(super) fn parallel_scripts(count: usize) -> Bytes {
    Format::Run.body("scripts", &items(count))
}

pub(super) fn script_sequence() -> Bytes {
    Format::Run.body("script-sequence", &json!({}))
}

fn items(count: usize) -> Value {
    json!({ "items": (0..count).map(|item| item.to_string()).collect::<Vec<_>>() })
}

/// The name and the content of each spec file.
pub(super) fn files() -> [(&'static str, String); 7] {
    [
        ("sequences.yaml", [SEQUENCES, &nodes("one", 1), &nodes("sequence", SEQUENCE_JOBS)].concat()),
        ("run-one.yaml", steps(1)),
        ("run-sequence.yaml", steps(SEQUENCE_JOBS)),
        ("run-parallel.yaml", step_for_each_item("[/bin/true]")),
        ("run-sleeps.yaml", step_for_each_item("[/bin/sleep, '600']")),
        ("run-scripts.yaml", script_for_each_item()),
        ("run-script-sequence.yaml", scripts(SEQUENCE_SCRIPTS)),
    ]
}

/// A sequence in Spin Cycle's format, in which each job follows the one before.
fn nodes(kind: &str, jobs: usize) -> String {
    const HEAD: &str = "request: true, args: { static: [{ name: cmd, default: /bin/true }] }";
    const JOB: &str = "category: job, type: shell-command, args: [{ expected: cmd, given: cmd }]";
    let nodes = (0..jobs).map(|job| {
        let deps = job.checked_sub(1).map(|before| format!("job{before}")).unwrap_or_default();
        format!("job{job}: {{ {JOB}, deps: [{deps}] }}")
    });
    format!("  shell-command-{kind}: {{ {HEAD}, nodes: {{ {} }} }}\n", nodes.collect::<Vec<_>>().join(", "))
}

fn steps(jobs: usize) -> String {
    let steps: Vec<String> = (0..jobs).map(|job| format!("  job{job}:\n    run: [/bin/true]\n")).collect();
    format!("steps:\n{}", steps.concat())
}

fn step_for_each_item(command: &str) -> String {
    ["args:\n  items: {type: list}\nsteps:\n  job:\n    each: ${{ args.items }}\n    run: ", command, "\n"]
        .concat()
}

/// A last step reads the outputs, because Capstan drops those that no step reads.
fn script_for_each_item() -> String {
    let scripts = step_for_each_item(&format!("'{SCRIPT}'\n    secrets: {{TOKEN: {SECRET}}}"));
    scripts + "  last: [/bin/true, '${{ steps.job.size }}']\n"
}

/// Returns a spec with `jobs` script steps. Each step gets the output `size` of the previous one.
fn scripts(jobs: usize) -> String {
    let steps = (0..jobs).map(|job| {
        let size = job.checked_sub(1).map(|before| format!("${{{{ steps.job{before}.size }}}}"));
        format!("  job{job}: {{run: '{SCRIPT}', env: {{SIZE: '{}'}}}}", size.unwrap_or_default())
    });
    format!("secrets: {{TOKEN: {SECRET}}}\nsteps:\n{}\n", steps.collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_specs_are_valid() {
        let specs = capstan_formats::spec::load(files()).unwrap();
        assert_eq!(specs.request_list().len(), 10);
        assert_eq!(specs.warnings(), []);
    }
}
