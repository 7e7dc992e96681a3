//! Scans a Dockerfile for its images, and for the instructions that builders get wrong. It accepts any text, and leaves
//! all errors to the builder.

use std::{
    collections::{BTreeMap, BTreeSet},
    env::consts::ARCH,
};

type Variables = BTreeMap<String, String>;

/// No reference is longer. Variables that contain each other could fill the memory.
const EXPANDED_BYTES: usize = 1024;

/// A Dockerfile, split into its instructions.
pub struct Dockerfile(Vec<Instruction>);

struct Instruction {
    line: usize,
    /// In upper case.
    keyword: String,
    flags: Vec<String>,
    words: Vec<String>,
    has_heredoc: bool,
}

/// A build stage: the instructions from one `FROM` to the next.
struct Stage<'a> {
    name: Option<&'a String>,
    /// The images and stages that it uses, as written and as expanded.
    sources: Vec<(&'a str, String)>,
}

impl Dockerfile {
    /// Splits a Dockerfile into instructions. Joins continued lines, and skips a byte order mark, comments and the
    /// bodies of heredocs.
    pub fn parse(text: &str) -> Self {
        let numbered_lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim_end));
        let mut lines =
            numbered_lines.filter(|(_, text)| !text.is_empty() && !text.trim_start().starts_with('#'));
        let mut instructions = Vec::new();
        while let Some((line, first)) = lines.next() {
            let mut text = first.to_owned();
            while text.ends_with('\\') {
                text.pop();
                let (_, continuation) = lines.next().unwrap_or_default();
                text.push_str(continuation);
            }

            let mut words = text.split_whitespace().map(str::to_owned).peekable();
            let keyword = words.next().unwrap_or_default().to_ascii_uppercase();
            let flags = std::iter::from_fn(|| words.next_if(|word| word.starts_with("--"))).collect();
            let words = Vec::from_iter(words);

            let mut has_heredoc = false;
            for delimiter in words.iter().filter_map(|word| word.strip_prefix("<<")) {
                let delimiter = delimiter.trim_matches(['-', '"', '\'']);
                if let Some(body_lines) = lines.clone().position(|(_, text)| text.trim_start() == delimiter) {
                    // Skip the body of the heredoc and its last line.
                    lines.nth(body_lines);
                    has_heredoc = true;
                }
            }
            instructions.push(Instruction { line, keyword, flags, words, has_heredoc });
        }
        Self(instructions)
    }

    /// The images that the stage `target` or else the last one needs, each with the ways in which the file names it.
    pub fn images(&self, args: &Variables, target: Option<&str>) -> BTreeMap<String, BTreeSet<String>> {
        let stages = self.stages(args);
        let target_stage = match target {
            Some(name) if !name.is_empty() => find_stage(&stages, name),
            _ => stages.len().checked_sub(1),
        };
        let mut stages_to_visit = BTreeSet::from_iter(target_stage);
        let mut images = BTreeMap::<String, BTreeSet<String>>::new();
        while let Some(index) = stages_to_visit.pop_last() {
            for (written, name) in &stages[index].sources {
                if let Some(earlier) = find_stage(&stages[..index], name) {
                    stages_to_visit.insert(earlier);
                } else if !matches!(&**name, "" | "scratch") {
                    images.entry(name.clone()).or_default().extend([(*written).to_owned(), name.clone()]);
                }
            }
        }
        images
    }

    /// Splits the instructions into stages, and finds the sources of each: its `FROM`, and each `from=` in a flag, as
    /// in `COPY --from=build`. `args` are the build arguments.
    fn stages(&self, args: &Variables) -> Vec<Stage<'_>> {
        let mut global = Variables::new();
        for (name, value) in [("OS", "linux"), ("ARCH", go_architecture())] {
            global.extend(["BUILD", "TARGET"].map(|side| (format!("{side}{name}"), value.to_owned())));
        }

        let mut stages = Vec::new();
        let mut variables = global.clone();
        for Instruction { keyword, flags, words, .. } in &self.0 {
            let mut base = None;
            if keyword == "ARG" {
                for word in words {
                    declare_arg(word, args, &mut variables);
                }
            } else if keyword == "FROM" {
                // The arguments before the first `FROM` are global. Each stage begins with only those.
                if stages.is_empty() {
                    global.clone_from(&variables);
                } else {
                    variables.clone_from(&global);
                }
                // The words are `IMAGE AS NAME`.
                stages.push(Stage { name: words.get(2), sources: Vec::new() });
                base = words.first().map(String::as_str);
            }

            let options =
                flags.iter().flat_map(|flag| flag["--".len()..].trim_start_matches("mount=").split(','));
            let written = options.filter_map(|option| option.strip_prefix("from=")).chain(base);
            if let Some(stage) = stages.last_mut() {
                stage.sources.extend(written.map(|text| (text, expand(text, &variables))));
            }
        }
        stages
    }

    /// The line of the first `RUN` with a bind mount. buildah reuses its layer even if the files have changed
    /// (buildah#5400, buildah#6609).
    pub fn bind_mount(&self) -> Option<usize> {
        let binds = |flag: &String| {
            // `bind` is the default type of a mount.
            flag.starts_with("--mount=") && (flag.contains("type=bind") || !flag.contains("type="))
        };
        self.0
            .iter()
            .find(|instruction| instruction.flags.iter().any(binds))
            .map(|instruction| instruction.line)
    }

    /// Finds the instructions that put a build argument into the configuration of the image, such as `ENV`. Returns, by
    /// line, a string that changes with the values of those arguments. `given` returns the value of a build argument.
    pub fn configured_args(&self, given: impl Fn(&str) -> Option<String>) -> BTreeMap<usize, String> {
        let mut args = Variables::new();
        let mut values_by_line = BTreeMap::new();
        for Instruction { line, keyword, words, .. } in &self.0 {
            let text = words.join(" ").replace("${", "$");
            let used_args = args.iter().filter(|(name, _)| text.contains(&format!("${name}")));
            let used_values = String::from_iter(used_args.map(|(_, value)| &**value));
            match &**keyword {
                "ARG" => {
                    for (name, default) in words.iter().map(|word| word.split_once('=').unwrap_or((word, "")))
                    {
                        // A default depends on its own text, and on the arguments that the instruction uses.
                        let value = given(name).unwrap_or_else(|| format!("={default}{used_values}"));
                        args.entry(name.to_owned()).or_default().push_str(&value);
                    }
                }
                "ENV" | "LABEL" | "WORKDIR" | "USER" | "EXPOSE" | "VOLUME" | "STOPSIGNAL"
                    if !used_values.is_empty() =>
                {
                    values_by_line.insert(*line, used_values);
                }
                _ => {}
            }
        }
        values_by_line
    }

    /// Returns an error message, with a remedy, for the first instruction that this version of buildah does not
    /// support.
    pub fn too_new_for(&self, version @ (major, minor): (u32, u32)) -> Option<String> {
        self.0.iter().find_map(|Instruction { line, flags, has_heredoc, .. }| {
            // Debian and Ubuntu have removed heredocs from 1.33.
            let (what, remedy) = if *has_heredoc && version < (1, 35) {
                ("heredocs", "move the text into a file, or install buildah 1.35")
            } else if flags.iter().any(|flag| flag.starts_with("--link")) && version < (1, 41) {
                ("--link", "remove that flag, or install buildah 1.41")
            } else {
                return None;
            };
            Some(format!(
                "line {line} of the Dockerfile: buildah {major}.{minor} lacks {what}\nnext: {remedy} or later"
            ))
        })
    }
}

/// The name that images use for this machine's architecture.
pub fn go_architecture() -> &'static str {
    match ARCH {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        same => same,
    }
}

/// The index of the last stage with this name, or of the stage with this number.
fn find_stage(stages: &[Stage<'_>], name: &str) -> Option<usize> {
    let has_name = |stage: &Stage<'_>| stage.name.is_some_and(|given| given.eq_ignore_ascii_case(name));
    let by_number = || name.parse::<usize>().ok().filter(|number| *number < stages.len());
    stages.iter().rposition(has_name).or_else(by_number)
}

/// Applies one `NAME` or `NAME=DEFAULT` of an `ARG` instruction. A build argument overrides the default.
fn declare_arg(word: &str, args: &Variables, variables: &mut Variables) {
    let (name, default) = match word.split_once('=') {
        Some((name, default)) => (name, Some(default)),
        None => (word, None),
    };
    if let Some(value) = args.get(name) {
        variables.insert(name.to_owned(), value.clone());
    } else if let Some(default) = default {
        let value = expand(default, variables);
        variables.insert(name.to_owned(), value);
    }
}

/// Removes quotes, and replaces `$NAME`, `${NAME}`, `${NAME:-DEFAULT}` and `${NAME:+OTHER}`, the innermost first.
fn expand(text: &str, variables: &Variables) -> String {
    // Each value is inserted behind a `'`, so that it does not continue the name of a variable before it.
    let mut text = text.to_owned();
    let mut unexpanded_end = text.len();
    while let Some(dollar) = text[..unexpanded_end].rfind('$')
        && text.len() <= EXPANDED_BYTES
    {
        let rest = &text[dollar + 1..];
        let name_end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        let in_braces = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let (inside, rest) = in_braces.unwrap_or(rest.split_at(name_end));
        let (name, modifier) = inside.split_once(':').unwrap_or((inside, ""));
        let value = variables.get(name).map_or("", String::as_str);
        // `:-` replaces an empty value, and `:+` any other.
        let operator = if value.is_empty() { '-' } else { '+' };
        let value = modifier.strip_prefix(operator).unwrap_or(value);
        text = format!("{}'{value}{rest}", &text[..dollar]);
        unexpanded_end = dollar;
    }
    text.replace(['"', '\''], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_images_of_needed_stages_are_found() {
        let stages = "FROM a AS one\nFROM unused AS two\nFROM One\nCOPY --from=0 / /\nCOPY --from=b / /";
        let cases = [
            (stages, None, "a b"),
            (stages, Some("two"), "unused"),
            (stages, Some("typo"), ""),
            ("\u{feff}from --platform=$BUILDPLATFORM \\\r\n# note\r\n  node as node\r\n", None, "node"),
            ("FROM scratch\nRUN --mount=from=a,target=/a --mount=type=bind,from=b x --from=c", None, "a b"),
            (
                "ARG GIVEN=1 R\nARG I=\"${R:+$R/}a:$GIVEN$GIVEN\"\nFROM $I-${NO:-$TARGETOS}",
                None,
                "a:22-linux",
            ),
            ("ARG I=a\nFROM scratch\nARG I=b\nCOPY --from=$I / /\nFROM $I\nCOPY --from=0 / /", None, "a b"),
            ("FROM a\nRUN python3 <<'END'\nfrom os import path\nEND", None, "a"),
            ("FROM a\nRUN echo $((1 <<N))\nFROM b\\", None, "b"),
        ];
        for (text, target, expected) in cases {
            let images = Dockerfile::parse(text).images(&[("GIVEN".into(), "2".into())].into(), target);
            assert_eq!(Vec::from_iter(images.into_keys()).join(" "), expected, "{text}");
        }
    }

    #[test]
    fn a_mount_without_a_type_is_a_bind_mount() {
        let line = |mount| Dockerfile::parse(&format!("FROM a\nRUN --mount={mount} x")).bind_mount();
        assert_eq!(
            ["target=/a", "target=/a,type=bind", "type=cache,target=/a"].map(line),
            [Some(2), Some(2), None]
        );
    }

    #[test]
    fn syntax_that_buildah_lacks_is_named() {
        let file = Dockerfile::parse("FROM a\n\nRUN <<END\ntrue\nEND\nCOPY --link a b");
        let hint = |minor| file.too_new_for((1, minor)).unwrap_or_default();
        assert!(hint(28).starts_with("line 3 of the Dockerfile: buildah 1.28 lacks heredocs\n"));
        assert!(hint(39).starts_with("line 6 of the Dockerfile: buildah 1.39 lacks --link\n"));
        assert_eq!(hint(41), "");
    }
}
