//! The input of a build, and what the caches of builders miss in it.

use std::{
    collections::BTreeSet,
    env, fs, io,
    path::{Path, PathBuf},
};

use capstan_model::{ids::hex, machine::sha256};
use capstan_os::dockerfile::Dockerfile;

use super::packed::write_and_hash;

/// The input of a build.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Recipe {
    /// A directory or a URL.
    pub(crate) context: String,
    /// The text of the Dockerfile, if it is not a file.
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

    /// Returns the text of the Dockerfile, or an empty string if it cannot be read.
    fn dockerfile(&self) -> String {
        self.inline.clone().or_else(|| fs::read_to_string(self.path()?).ok()).unwrap_or_default()
    }

    /// Returns the Dockerfile with a label before each instruction such as `ENV V=$V`, or `None` if it has none. The
    /// label has a hash of the argument's value, which the cache of buildah 1.28 would ignore.
    pub(super) fn with_cache_keys(&self) -> Option<String> {
        let text = self.dockerfile();
        let build_arg = |name: &str| {
            let mut args = self.flags.iter().rev().filter_map(|flag| flag.strip_prefix("--build-arg="));
            let arg = args.find(|arg| arg.split('=').next() == Some(name))?;
            // A `--build-arg` without a value takes it from the environment.
            if arg == name { Some(env::var(name).unwrap_or_default()) } else { Some(arg.to_owned()) }
        };
        let args_by_line = Dockerfile::parse(&text).configured_args(build_arg);
        if args_by_line.is_empty() {
            return None;
        }
        let mut lines = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            if let Some(args) = args_by_line.get(&number) {
                lines.push(format!("LABEL capstan.args={:.16}", hex(sha256::of(args))));
            }
            lines.push(line.to_owned());
        }
        Some(lines.join("\n"))
    }

    /// Hashes the Dockerfile, the flags, and the paths and contents of all files in the context, except those in
    /// `.git`. The location of the context does not count, and links to directories inside it are not followed.
    pub(crate) fn sources(&self) -> io::Result<String> {
        write_and_hash(&mut io::sink(), |hasher| {
            write!(hasher, "{}{}", self.dockerfile(), self.flags.concat().replace(&self.context, ""))?;
            let mut pending = BTreeSet::from([PathBuf::from(&self.context)]);
            while let Some(path) = pending.pop_first() {
                write!(hasher, "\0{}\0", path.strip_prefix(&self.context).unwrap_or(&path).display())?;
                // The builder may ignore what cannot be read.
                if path.is_file() {
                    let _ = fs::File::open(&path).and_then(|mut file| io::copy(&mut file, hasher));
                    continue;
                }
                let is_inner_link = path.is_symlink() && path != Path::new(&self.context);
                if !path.ends_with(".git") && !is_inner_link {
                    pending
                        .extend(fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()));
                }
            }
            Ok(())
        })
    }

    pub(super) fn has_bind_mount(&self) -> bool {
        Dockerfile::parse(&self.dockerfile()).bind_mount().is_some()
    }
}
