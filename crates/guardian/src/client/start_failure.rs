//! The text for a program that did not start.

use std::{
    env,
    fs::{self, File},
    io::Read,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use nix::errno::Errno;

use crate::protocol::{StartFailure, StartStep};

/// Linux reads no more of the first line of a script.
const HEAD_BYTES: u64 = 256;

/// Says why a program did not start, in the words of Go's `os/exec` as in the job logs of Spin Cycle, and adds the
/// cause if it is known.
/// `directory` is the working directory from the description of the process. May read the binary.
pub fn text(failure: StartFailure, program: &str, directory: &str) -> String {
    let reason = errno_text(failure.errno);
    match failure.step {
        StartStep::Exec if !program.contains('/') && failure.errno == Errno::ENOENT as i32 => {
            // Go quotes and escapes the name here, as `Debug` does.
            format!("exec: {program:?}: executable file not found in $PATH")
        }
        StartStep::Exec | StartStep::Spawn | StartStep::Interpreter => {
            let cause = cause(&file_of(program, directory), failure.errno);
            match cause {
                Some(cause) => format!("fork/exec {program}: {reason}: {cause}"),
                None if failure.step == StartStep::Interpreter => {
                    format!(
                        "fork/exec {program}: {reason}: its interpreter, named in its first line, is missing"
                    )
                }
                None => format!("fork/exec {program}: {reason}"),
            }
        }
        StartStep::Directory => format!("chdir {directory}: {reason}"),
        StartStep::Scratch => format!("making the scratch directory of {program}: {reason}"),
        StartStep::Setup => format!("preparing to run {program}: {reason}"),
        StartStep::User => format!("becoming the user to run {program}: {reason}"),
        StartStep::Limits => format!("limiting {program}: {reason}"),
        StartStep::Network => format!("joining the network of the instance to run {program}: {reason}"),
    }
}

/// Describes an errno, with a lower-case first letter as in Go.
fn errno_text(errno: i32) -> String {
    let text = Errno::from_raw(errno).desc();
    let mut chars = text.chars();
    chars.next().map(|first| first.to_lowercase().chain(chars).collect()).unwrap_or_default()
}

/// The file of a program. A name without a slash is looked up in `PATH`, which jobs share with the node.
fn file_of(program: &str, directory: &str) -> PathBuf {
    if program.contains('/') {
        return Path::new(directory).join(program);
    }
    let directories = env::var_os("PATH").unwrap_or_default();
    let found =
        env::split_paths(&directories).map(|directory| directory.join(program)).find(|file| file.is_file());
    found.unwrap_or_default()
}

/// The cause and the remedy for a file that was not executed; `None` if it is missing, or the cause is
/// unknown.
fn cause(program: &Path, errno: i32) -> Option<String> {
    let metadata = fs::metadata(program).ok().filter(fs::Metadata::is_file)?;
    match Errno::from_raw(errno) {
        Errno::EACCES if metadata.permissions().mode() & 0o111 == 0 => Some(not_executable(program)),
        Errno::ENOENT => {
            let interpreter = interpreter(program)?;
            let name = interpreter.split([' ', '\t']).next().unwrap_or_default();
            let cause = format!("its interpreter \"{}\" is missing", name.escape_debug());
            match crlf_script_error(program) {
                Some(why) => Some(format!("{cause}: {why}")),
                None => Some(cause),
            }
        }
        Errno::ENOEXEC => {
            let head = head(program)?;
            let byte_order_marks = [&b"\xef\xbb\xbf"[..], b"\xff\xfe", b"\xfe\xff"];
            let cause = if byte_order_marks.iter().any(|mark| head.starts_with(mark)) {
                "it begins with a byte-order mark; save it as UTF-8 without one"
            } else {
                "it is neither a program for this machine nor a script that begins with #!"
            };
            Some(cause.to_owned())
        }
        _ => None,
    }
}

/// The text for a file without the permission to execute it.
pub fn not_executable(program: &Path) -> String {
    format!("{} is not executable; run chmod +x on it", program.display())
}

/// The text for a script with Windows line endings. The system takes the carriage return for a part of the
/// interpreter's name.
pub fn crlf_script_error(program: &Path) -> Option<&'static str> {
    let has_crlf = interpreter(program)?.ends_with('\r');
    has_crlf.then_some("the script has Windows line endings (CR LF); save it with LF")
}

/// Whether a file is a script with a `#!` line.
pub fn is_script(program: &Path) -> bool {
    interpreter(program).is_some()
}

/// The first line of a script after `#!`.
fn interpreter(program: &Path) -> Option<String> {
    let head = String::from_utf8_lossy(&head(program)?).into_owned();
    let line = head.strip_prefix("#!")?.split('\n').next()?;
    Some(line.trim_start_matches([' ', '\t']).to_owned())
}

fn head(program: &Path) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    File::open(program).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    Some(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_not_in_the_path_has_its_own_text() {
        let failure = StartFailure { step: StartStep::Exec, errno: Errno::ENOENT as i32 };
        assert_eq!(text(failure, "nosuch", "/gone"), "exec: \"nosuch\": executable file not found in $PATH");
    }

    #[test]
    fn a_program_is_a_path_or_a_name_in_the_path() {
        assert_eq!(file_of("./a", "/d"), Path::new("/d/./a"));
        assert_eq!(file_of("/b/a", "/d"), Path::new("/b/a"));
        assert!(file_of("sh", "/d").ends_with("sh"));
        assert_eq!(file_of("no such program", "/d"), Path::new(""));
    }

    #[test]
    fn the_cause_comes_from_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let cases: [(&[u8], Errno, Option<&str>); 7] = [
            (
                b"#!/bin/sh\r\necho\r\n",
                Errno::ENOENT,
                Some(
                    "its interpreter \"/bin/sh\\r\" is missing: the script has Windows line endings (CR LF); save it with LF",
                ),
            ),
            (b"#! /no/python3 -u\n", Errno::ENOENT, Some("its interpreter \"/no/python3\" is missing")),
            (b"\x7fELF", Errno::ENOENT, None),
            (b"#!/bin/sh\n", Errno::EACCES, Some("PROGRAM is not executable; run chmod +x on it")),
            (b"\xef\xbb\xbf#!/bin/sh\n", Errno::ENOEXEC, Some("it begins with a byte-order mark")),
            (b"echo\n", Errno::ENOEXEC, Some("it is neither a program for this machine")),
            (b"#!/bin/sh\n", Errno::ENOMEM, None),
        ];
        for (text, errno, expected) in cases {
            let program = directory.path().join("script");
            fs::write(&program, text).unwrap();
            let cause = cause(&program, errno as i32);
            let cause = cause.map(|cause| cause.replace(&program.display().to_string(), "PROGRAM"));
            let matches = match (&cause, expected) {
                (Some(cause), Some(expected)) => cause.starts_with(expected),
                (cause, expected) => cause.is_none() && expected.is_none(),
            };
            assert!(matches, "{:?}, {errno}: {cause:?}", String::from_utf8_lossy(text));
        }
        assert_eq!(cause(&directory.path().join("none"), Errno::ENOENT as i32), None);
        assert_eq!(cause(directory.path(), Errno::EACCES as i32), None);
    }
}
