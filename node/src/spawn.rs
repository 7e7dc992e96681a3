//! Errors of helper processes that start a user's program.

use std::{env, io, process::Command};

use nix::errno::Errno;

/// Corrects the error of starting `command`. execvp(3) reports a missing program as "Permission denied" if `PATH` has
/// a directory that the user cannot enter. Isolated work often inherits one from its node.
pub(crate) fn corrected(error: io::Error, command: &Command) -> io::Error {
    let program = command.get_program();
    let own_path = command.get_envs().find_map(|(name, value)| value.filter(|_| name == "PATH"));
    let path = own_path.map(ToOwned::to_owned).or_else(|| env::var_os("PATH")).unwrap_or_default();
    let is_missing = error.kind() == io::ErrorKind::PermissionDenied
        && !program.as_encoded_bytes().contains(&b'/')
        && !env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if is_missing { Errno::ENOENT.into() } else { error }
}

#[cfg(test)]
mod tests {
    use io::ErrorKind::{NotFound, PermissionDenied};

    use super::*;

    #[test]
    fn only_a_program_that_the_search_cannot_find_is_missing() {
        for (program, kind) in
            [("no-such", NotFound), ("passwd", PermissionDenied), ("./no-such", PermissionDenied)]
        {
            let error = corrected(Errno::EACCES.into(), Command::new(program).env("PATH", "/etc"));
            assert_eq!(error.kind(), kind, "{program}");
        }
    }
}
