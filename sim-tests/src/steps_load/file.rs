//! Generates files in the steps format.
//!
//! Most steps run `PROGRAM MS FAILS`, followed by the name and the output `out` of each step that they read.

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};

/// The most groups around a step.
const DEPTH_MAX: usize = 2;

/// No step runs in its workspace for most of its time.
pub(super) const IDLE: &str = "
args: {flag: true}
workspace: true
steps: {a: {run: [work, '50', '0']}, idle: {sleep: 20s}, b: {run: [work, '50', '0']}}
";

struct Generator<'a> {
    rng: &'a mut SmallRng,
    /// The request types that steps may start.
    callable: &'a [&'a str],
    /// Counts the steps, for their names.
    steps: u32,
    /// Whether all steps that run a process keep and get artifacts.
    has_artifacts: bool,
}

/// A step that runs a process, and has ended before another one starts.
#[derive(Clone)]
struct Source {
    name: String,
    /// Whether its outputs are lists, because it is in an `each`.
    is_listed: bool,
}

/// Generates the YAML of a random steps file. Its steps may start the request types in `callable`. Only with `is_v5`
/// may they use artifacts and compose steps.
pub(super) fn draw(rng: &mut SmallRng, callable: &[&str], is_v5: bool) -> String {
    let has_artifacts = is_v5 && rng.random_bool(0.4);
    let mut generator = Generator { rng, callable, has_artifacts, steps: 0 };
    let mut keys = vec!["args: {flag: true}".to_owned()];
    keys.extend(generator.maybe(0.2, "workspace: true"));
    keys.extend(generator.maybe(0.15, "timeout: 6s"));
    keys.extend(generator.maybe(0.15, "limit: 2"));
    let (steps, sources) = generator.group(0, &[]);
    keys.push(format!("steps: {steps}"));
    if generator.rng.random_bool(0.5) {
        let (finally, _) = generator.group(1, &sources);
        keys.push(format!("finally: {finally}"));
    }
    keys.join("\n") + "\n"
}

/// Generates a file with two steps that outlast a fault, and often their grace periods.
pub(super) fn long(rng: &mut SmallRng) -> String {
    let [a, b] = [(); 2].map(|()| {
        let ms = rng.random_range(3_000..25_000);
        let grace = [0, 1, 1, 3, 8, 30][rng.random_range(0..6)];
        let retry = rng.random_range(0..2);
        let timeout = rng.random_range(2..40);
        let grace_keys =
            format!("grace: {grace}s, env: {{SENT_GRACE: '{grace}'}}, idempotent: {}", rng.random_bool(0.4));
        format!("{{run: [work, '{ms}', '0'], needs: [], {grace_keys}, retry: {retry}, timeout: {timeout}s}}")
    });
    // The owner of the request runs these sleeps itself, so one of them is running whenever the owner is drained.
    let ticks = "{each: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10], parallel: 1, sleep: 1s, needs: []}";
    format!(
        "args: {{flag: true}}\nworkspace: {}\nsteps: {{a: {a}, b: {b}, ticks: {ticks}}}\nfinally: {{c: {{run: [work, '50', '0']}}}}\n",
        rng.random_bool(0.5)
    )
}

impl Generator<'_> {
    /// Generates a YAML mapping of random steps, and returns it with the steps in it whose outputs later steps may
    /// read. Its steps may read those of `outer`.
    fn group(&mut self, depth: usize, outer: &[Source]) -> (String, Vec<Source>) {
        let mut steps = Vec::new();
        let mut inner_sources = Vec::new();
        for _ in 0..self.rng.random_range(1..=4 - depth) {
            self.steps += 1;
            let name = format!("s{}", self.steps);
            let empty_needs = self.maybe(0.2, "needs: []");
            // A step with `needs: []` does not wait for the steps before it, so it cannot read their outputs.
            let visible =
                if empty_needs.is_some() { outer.to_vec() } else { [outer, &inner_sources].concat() };
            let (mut keys, sources) = self.step(&name, depth, &visible);
            keys.extend(empty_needs);
            steps.push(format!("{name}: {{{}}}", keys.join(", ")));
            inner_sources.extend(sources);
        }
        (format!("{{{}}}", steps.join(", ")), inner_sources)
    }

    /// Generates the keys of a random step, which may read the outputs of `visible`. Also returns the steps in it
    /// whose outputs later steps may read.
    fn step(&mut self, name: &str, depth: usize, visible: &[Source]) -> (Vec<String>, Vec<Source>) {
        let mut keys = Vec::new();
        let mut sources = Vec::new();
        match (self.rng.random_range(0..20), self.callable.choose(self.rng)) {
            (0..4, _) if depth < DEPTH_MAX => {
                let (steps, inner) = self.group(depth + 1, visible);
                keys.push(format!("steps: {steps}"));
                keys.extend(self.maybe(0.3, "workspace: true"));
                sources = inner;
            }
            (4, Some(called)) => keys.push(format!("request: {called}")),
            (5, _) => keys.push("request: again, with: {cmd: moody, args: '300 1 child'}".to_owned()),
            (6, _) => keys.push("approve: Continue".to_owned()),
            (7, _) => keys.push("sleep: 500ms".to_owned()),
            (8, _) if self.has_artifacts => keys.push("compose: {project: shop}".to_owned()),
            _ => {
                keys.push(self.run(visible));
                if self.has_artifacts {
                    let inputs: Vec<&str> = visible.sample(self.rng, 3).map(|source| &*source.name).collect();
                    keys.push(format!("artifacts: out, inputs: {inputs:?}"));
                }
                let idempotent = self.maybe(0.3, "idempotent: true, env: {SENT_GRACE: '0'}");
                keys.push(idempotent.unwrap_or_else(|| "env: {SENT_GRACE: '60'}".to_owned()));
                keys.extend(self.maybe(0.1, "lock: {name: tool, max: 2}"));
                sources.push(Source { name: name.to_owned(), is_listed: false });
            }
        }

        // Add the optional keys that any kind of step may have.
        if self.rng.random_bool(0.2) {
            keys.push(match visible.choose(self.rng).filter(|source| !source.is_listed) {
                Some(source) => format!("each: \"${{{{ steps.{}.lines | default([]) }}}}\"", source.name),
                None => "each: [a, b, c]".to_owned(),
            });
            keys.extend(self.maybe(0.5, "parallel: 2"));
            for source in &mut sources {
                source.is_listed = true;
            }
        }
        if self.rng.random_bool(0.2) {
            keys.push(match visible.choose(self.rng) {
                Some(source) => format!("if: \"steps.{}.out | default('none') != 'none'\"", source.name),
                None => "if: args.flag".to_owned(),
            });
        }
        let retry = if self.rng.random() { "retry: 1" } else { "retry: {times: 2, wait: 400ms}" };
        keys.extend(self.maybe(0.3, retry));
        keys.extend(self.maybe(0.1, "timeout: 1500ms"));
        keys.extend(self.maybe(0.25, "continue_on_error: true"));
        (keys, sources)
    }

    /// Generates the `run` key of a step: a program, its running time and its number of failures, followed by the
    /// name and the output of up to three steps in `visible`.
    fn run(&mut self, visible: &[Source]) -> String {
        let program = ["work", "work", "work", "moody", "moody", "deaf"][self.rng.random_range(0..6)];
        let ms = 50 << self.rng.random_range(0..7);
        let fails = u8::from(self.rng.random_bool(0.15));
        let read = |Source { name, .. }: &Source| {
            format!(", {name}, \"${{{{ steps.{name}.out | default('none') }}}}\"")
        };
        let inputs: String = visible.sample(self.rng, 3).map(read).collect();
        format!("run: [{program}, '{ms}', '{fails}'{inputs}]")
    }

    fn maybe(&mut self, odds: f64, key: &str) -> Option<String> {
        self.rng.random_bool(odds).then(|| key.to_owned())
    }
}

#[cfg(test)]
mod tests {

    use crate::{requests::specs, steps_load};

    #[test]
    fn random_files_are_valid() {
        for seed in 0..100 {
            let files = steps_load::files(seed);
            let loaded = capstan_formats::spec::load(specs::files(seed).into_iter().chain(files.clone()));
            assert!(loaded.is_ok(), "{:?} in {files:?}", loaded.err());
        }
    }
}
