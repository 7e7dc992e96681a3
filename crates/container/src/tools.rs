//! The programs of the machine that containers need.

use std::{
    env, io,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use crate::failure::{Context, with_remedy};

/// The usual `PATH` of root. That of other users often lacks `sbin`.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub(crate) const INSTALL: &str = "install the package capstan-containers, or crun, skopeo, uidmap, nftables, \
                                  iproute2 and catatonit";

/// Fedora and RHEL keep catatonit there.
const LIBEXEC: &str = "/usr/libexec/catatonit:/usr/libexec/podman";

/// The oldest versions that work: skopeo needs `--preserve-digests`, and crun must create a missing `WORKDIR`.
const VERSIONS_MIN: [(&str, (u32, u32)); 2] = [("skopeo", (1, 6)), ("crun", (1, 5))];

/// Fails if a required tool is too old. Such a version would pass the trial container, but fail on some images.
pub(crate) fn check_versions() -> io::Result<()> {
    for (name, oldest @ (major, minor)) in VERSIONS_MIN {
        let (version, numbers) = version(name)?;
        if numbers.is_some_and(|found| found < oldest) {
            return Err(with_remedy(
                format_args!("{name} {version} is too old"),
                format_args!("install {name} {major}.{minor} or later"),
            ));
        }
    }
    Ok(())
}

/// Runs a program with `--version`. Returns its version string, and the major and minor number if it has them.
pub(crate) fn version(name: &str) -> io::Result<(String, Option<(u32, u32)>)> {
    // Even `--version` makes crun create its state directory, so it gets one that exists.
    let state_dir_flag = (name == "crun").then_some("--root=/");
    let output = command(name)?.args(state_dir_flag).arg("--version").stdout(Stdio::piped()).output();
    let output = output.cannot(format_args!("run {name}"))?;
    // `NAME version 1.2.3`. A build from source may have no number.
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split_whitespace().nth(2).unwrap_or_default();
    let mut numbers = version.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    Ok((version.to_owned(), numbers.next().zip(numbers.next())))
}

pub(crate) fn find(name: &str) -> io::Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).filter(|dir| dir.is_absolute()).chain(env::split_paths(SYSTEM_PATH));
    let found = dirs.chain(env::split_paths(LIBEXEC)).map(|dir| dir.join(name)).find(|file| file.is_file());
    found.ok_or_else(|| with_remedy(format_args!("{name} is not installed"), INSTALL))
}

/// Prepares a command for the tool `name`. Its environment is empty, so it sees no secrets, and its standard error is
/// captured for [`finish`].
pub(crate) fn command(name: &str) -> io::Result<Command> {
    let mut command = Command::new(find(name)?);
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    Ok(command)
}

/// Waits for the success of a [`command`].
pub(crate) fn finish(child: io::Result<Child>, attempt: &str) -> io::Result<()> {
    let output = child.and_then(Child::wait_with_output).cannot(attempt)?;
    if output.status.success() {
        return Ok(());
    }
    match String::from_utf8_lossy(&output.stderr).trim() {
        "" => Err(io::Error::other(output.status.to_string())).cannot(attempt),
        reason => Err(io::Error::other(reason)).cannot(attempt),
    }
}
