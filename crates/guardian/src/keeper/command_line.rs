//! The arguments and the environment of a program, and its search in `PATH`, as in execvp(3).

use std::{
    collections::BTreeMap,
    env,
    ffi::{CString, OsStr, OsString, c_char, c_int},
    os::unix::ffi::OsStringExt,
    ptr,
};

use nix::{errno::Errno, libc};
use rustix::fs::{FileType, stat};

use super::exec::failed;
use crate::protocol::{StartFailure, StartStep};

/// A program inherits which signals are ignored. Rust ignores the first, `nohup` the second, and the `&` of a script
/// the others.
const OFTEN_IGNORED: [c_int; 4] = [libc::SIGPIPE, libc::SIGHUP, libc::SIGINT, libc::SIGQUIT];

/// Everything that `execve` needs. Only [`CommandLine::new`] allocates.
pub(super) struct CommandLine {
    /// The paths to try, in order. Each has a slash.
    paths: Vec<CString>,
    /// Whether they are those of a search in `PATH`.
    is_searched: bool,
    arguments: CStrings,
    environment: CStrings,
}

/// An array of C strings that ends with a null pointer.
struct CStrings {
    pointers: Vec<*const c_char>,
    _strings: Vec<CString>,
}

impl CommandLine {
    /// Converts the arguments and the environment to C strings, and lists the paths at which to look for the program.
    /// `words` are the program and its arguments. Of two variables with the same name, the later one counts.
    pub(super) fn new(words: &[OsString], environment: &[(OsString, OsString)]) -> Result<Self, Errno> {
        let environment: BTreeMap<_, _> =
            environment.iter().map(|(name, value)| (&**name, &**value)).collect();
        let is_searched = !words[0].as_encoded_bytes().contains(&b'/');
        let paths = if is_searched {
            let search_path = environment.get(OsStr::new("PATH")).copied().unwrap_or_default();
            // An empty entry of `PATH` means the working directory.
            let directories = env::split_paths(search_path)
                .map(|directory| if directory.as_os_str().is_empty() { ".".into() } else { directory });
            directories.map(|directory| c_string(directory.join(&words[0]))).collect::<Result<_, _>>()?
        } else {
            vec![c_string(&words[0])?]
        };
        let assignments = environment.iter().map(|(name, value)| [*name, *value].join(OsStr::new("=")));
        let arguments = CStrings::of(words.iter().cloned())?;
        let environment = CStrings::of(assignments)?;
        Ok(Self { paths, is_searched, arguments, environment })
    }

    /// Executes the program in place of this process. Returns only if that fails.
    pub(super) fn execute(&self) -> StartFailure {
        let mut reported = Errno::ENOENT;
        for path in &self.paths {
            // A failed `execve` costs several times as much as `stat`.
            let errno = if self.is_searched
                && let Err(errno) = stat(path)
            {
                Errno::from_raw(errno.raw_os_error())
            } else {
                self.execute_at(path)
            };
            let may_be_elsewhere = matches!(
                errno,
                Errno::ENOENT
                    | Errno::ENOTDIR
                    | Errno::ESTALE
                    | Errno::ENODEV
                    | Errno::ETIMEDOUT
                    | Errno::EACCES
            );
            if !may_be_elsewhere {
                return self.why_not_executed(errno);
            }
            // As in execvp(3), a denied permission is reported in preference to later errors.
            if reported != Errno::EACCES {
                reported = errno;
            }
        }
        self.why_not_executed(reported)
    }

    /// Restores the default action of often ignored signals, and executes the file at `path`. Returns only on failure.
    #[expect(unsafe_code, reason = "the safe wrappers allocate")]
    fn execute_at(&self, path: &CString) -> Errno {
        // SAFETY: both arrays end with a null pointer, and their strings live as long as `self`. The default
        // action of a signal runs no code.
        unsafe {
            for signal in OFTEN_IGNORED {
                libc::signal(signal, libc::SIG_DFL);
            }
            libc::execvpe(
                path.as_ptr(),
                self.arguments.pointers.as_ptr(),
                self.environment.pointers.as_ptr(),
            );
        }
        Errno::last()
    }

    fn why_not_executed(&self, errno: Errno) -> StartFailure {
        let is_file =
            |path: &CString| stat(path).is_ok_and(|file| FileType::from_raw_mode(file.st_mode).is_file());
        StartFailure::of_exec(errno, self.is_searched, self.paths.iter().any(is_file))
    }
}

impl StartFailure {
    /// Interprets an error of execvp(3). `is_searched`: whether the program was looked up in `PATH`.
    pub fn of_exec(errno: Errno, is_searched: bool, file_exists: bool) -> Self {
        match (errno, file_exists) {
            // The program exists, so the missing file is its interpreter.
            (Errno::ENOENT, true) => failed(StartStep::Interpreter)(errno),
            // The program was not found; the error only comes from a directory in PATH that the user may not enter.
            (Errno::EACCES, false) if is_searched => failed(StartStep::Exec)(Errno::ENOENT),
            _ => failed(StartStep::Exec)(errno),
        }
    }
}

impl CStrings {
    fn of(strings: impl Iterator<Item = OsString>) -> Result<Self, Errno> {
        let strings = strings.map(c_string).collect::<Result<Vec<_>, _>>()?;
        let pointers = strings.iter().map(|string| string.as_ptr()).chain([ptr::null()]).collect();
        Ok(Self { pointers, _strings: strings })
    }
}

pub(super) fn c_string(string: impl Into<OsString>) -> Result<CString, Errno> {
    CString::new(string.into().into_vec()).map_err(|_| Errno::EINVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_distinguishes_a_missing_program_from_a_missing_interpreter() {
        let cases = [
            ("/no/such", Errno::ENOENT, StartStep::Exec, Errno::ENOENT),
            ("/bin/sh", Errno::ENOENT, StartStep::Interpreter, Errno::ENOENT),
            ("sh", Errno::ENOENT, StartStep::Interpreter, Errno::ENOENT),
            ("/bin/sh", Errno::EACCES, StartStep::Exec, Errno::EACCES),
            ("sh", Errno::EACCES, StartStep::Exec, Errno::EACCES),
            ("no-such-program", Errno::EACCES, StartStep::Exec, Errno::ENOENT),
        ];
        for (program, errno, step, reported) in cases {
            let environment = [("PATH".into(), "/no/such:/usr/bin:/bin".into())];
            let failure = CommandLine::new(&[program.into()], &environment).unwrap().why_not_executed(errno);
            assert_eq!(failure, failed(step)(reported), "{program} {errno}");
        }
    }
}
