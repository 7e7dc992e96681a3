//! The input of a build, and what the caches of builders miss in it.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    path::{Path, PathBuf},
};

use super::packed::hashed;

/// The input of a build.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Recipe {
    /// A directory or a URL.
    pub(crate) context: String,
    /// The text of the Dockerfile, if it is no file.
    pub(crate) inline: Option<String>,
    /// All builders know them.
    pub(crate) flags: Vec<String>,
    /// The values of secrets, which other users could read in a command line.
    pub(crate) env: Vec<(String, String)>,
    /// Whether it reads the tags of its base images again.
    pub(crate) pull: bool,
}

impl Recipe {
    pub(super) fn path(&self) -> Option<PathBuf> {
        let named = self.flags.iter().filter_map(|flag| flag.strip_prefix("--file="));
        named
            .chain(["Containerfile", "Dockerfile"])
            .map(|file| Path::new(&self.context).join(file))
            .find(|path| path.is_file())
    }

    /// Empty if it cannot be read.
    fn dockerfile(&self) -> String {
        self.inline.clone().or_else(|| fs::read_to_string(self.path()?).ok()).unwrap_or_default()
    }

    /// The cache of buildah 1.28 compares `ENV V=$V` without the value of the argument. So a label with a hash of the
    /// value precedes each such instruction. `None` if the Dockerfile has none.
    pub(super) fn with_cache_keys(&self) -> Option<String> {
        let text = self.dockerfile();
        let mut instructions: Vec<String> = Vec::new();
        for line in text.lines() {
            let is_open = |it: &str| {
                it.lines()
                    .map(str::trim)
                    .rfind(|line| !line.is_empty() && !line.starts_with('#'))
                    .is_some_and(|line| line.ends_with('\\'))
            };
            match instructions.last_mut().filter(|last| is_open(last)) {
                Some(last) => *last += &format!("\n{line}"),
                None => instructions.push(line.to_owned()),
            }
        }
        let given = |name: &str| {
            let mut args = self.flags.iter().rev().filter_map(|flag| flag.strip_prefix("--build-arg="));
            args.find(|arg| arg.split('=').next() == Some(name))
                .map(|arg| if arg == name { env::var(name).unwrap_or_default() } else { arg.to_owned() })
        };
        // All that the value of each argument depends on.
        let (mut args, mut has_keys) = (BTreeMap::<String, String>::new(), false);
        for instruction in &mut instructions {
            let used =
                args.iter().filter(|(name, _)| instruction.replace("${", "$").contains(&format!("${name}")));
            let (used, mut words) =
                (String::from_iter(used.map(|(_, value)| &**value)), instruction.split_whitespace());
            match &*words.next().unwrap_or_default().to_uppercase() {
                "ARG" => {
                    for (name, default) in words.map(|word| word.split_once('=').unwrap_or((word, ""))) {
                        *args.entry(name.to_owned()).or_default() +=
                            &given(name).unwrap_or_else(|| format!("={default}{used}"));
                    }
                }
                "ENV" | "LABEL" | "WORKDIR" | "USER" | "EXPOSE" | "VOLUME" | "STOPSIGNAL"
                    if !used.is_empty() =>
                {
                    let key = hashed(&mut io::sink(), |to| to.write_all(used.as_bytes())).ok()?;
                    (*instruction, has_keys) = (format!("LABEL capstan.args={key:.16}\n{instruction}"), true);
                }
                _ => {}
            }
        }
        has_keys.then(|| instructions.join("\n"))
    }

    /// A hash of its options and of the files in its context, except those of git.
    pub(crate) fn sources(&self) -> io::Result<String> {
        hashed(&mut io::sink(), |to| {
            write!(to, "{}{}", self.dockerfile(), self.flags.concat().replace(&self.context, ""))?;
            let mut pending = BTreeSet::from([PathBuf::from(&self.context)]);
            while let Some(path) = pending.pop_first() {
                write!(to, "\0{}\0", path.strip_prefix(&self.context).unwrap_or(&path).display())?;
                // The builder may ignore what cannot be read.
                if path.is_file() {
                    let _ = fs::File::open(&path).and_then(|mut file| io::copy(&mut file, to));
                } else if !path.ends_with(".git") && (!path.is_symlink() || path == Path::new(&self.context))
                {
                    pending
                        .extend(fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()));
                }
            }
            Ok(())
        })
    }

    /// buildah and podman reuse the layer of such a `RUN` even if the files have changed (buildah#5400, buildah#6609).
    pub(super) fn has_bind_mount(&self) -> bool {
        let text = self.dockerfile();
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let mut mounts = lines.flat_map(str::split_whitespace).filter(|word| word.starts_with("--mount="));
        mounts.any(|mount| mount.contains("type=bind") || !mount.contains("type="))
    }
}
