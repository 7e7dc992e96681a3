//! `~` in paths. A shell replaces it by the home directory, but not in files, in variables, or after the `=`
//! of a flag.

use std::{
    env,
    path::{Component, Path, PathBuf},
};

use clap::builder::{PathBufValueParser, TypedValueParser};
use nix::unistd::{User, getuid};

/// Why the `~` in a configured path cannot be expanded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HomeError {
    #[error("{0}: this user has no home directory; write the whole path")]
    Missing(PathBuf),
    #[error(
        "{0}: `~` stands for the home directory only before a `/`: write the whole path, or ./{0} for a \
         directory of that name"
    )]
    OtherUser(PathBuf),
}

/// Parses a path on the command line, with [`expand`].
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expand)
}

/// Replaces a leading `~` by the home directory of this process's user.
///
/// Earlier versions took `~` for the name of a directory. If there is such a directory, it stays in use, because it
/// may have the data of a node.
///
/// # Errors
/// There is no home directory, or the path names that of another user.
pub fn expand(path: PathBuf) -> Result<PathBuf, HomeError> {
    let mut components = path.components();
    let Some(Component::Normal(first)) = components.next() else { return Ok(path) };
    match first.to_string_lossy().strip_prefix('~') {
        None => Ok(path),
        Some(_) if path.exists() => Ok(path),
        Some("") => {
            let home = home().ok_or_else(|| HomeError::Missing(path.clone()))?;
            // Joining nothing would add a slash.
            Ok(if components.as_path() == Path::new("") { home } else { home.join(components) })
        }
        Some(_) => Err(HomeError::OtherUser(path.clone())),
    }
}

fn home() -> Option<PathBuf> {
    let given = env::var_os("HOME").map(PathBuf::from);
    let recorded = || User::from_uid(getuid()).ok().flatten().map(|user| user.dir);
    given.filter(|home| home.is_absolute()).or_else(recorded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_tilde_is_the_home_directory() {
        let home = home().expect("the user of the tests has a home directory");
        let cases = [("~", home.clone()), ("~/", home.clone()), ("~/a/b", home.join("a/b"))];
        for (given, expected) in cases {
            assert_eq!(expand(given.into()).as_deref(), Ok(&*expected), "{given}");
        }
        for same in ["/a/~/b", "a~", "./~", "./~ann", "a/~", "", "/"] {
            assert_eq!(expand(same.into()).as_deref(), Ok(Path::new(same)), "{same}");
        }
        let error = expand("~ann/data".into()).expect_err("other users are not looked up");
        assert!(error.to_string().starts_with("~ann/data: `~` stands for"), "{error}");
    }
}
