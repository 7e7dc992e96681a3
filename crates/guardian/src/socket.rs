//! The socket in a data directory at which a guardian that runs as a service waits for nodes.

use std::{
    fs::{self, File},
    io,
    os::unix::net::{SocketAddr, UnixListener, UnixStream},
    path::{Path, PathBuf},
};

use capstan_os::path_of;
use rustix::{
    fs::{Mode, fchmod},
    net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType},
};

/// The name of the socket in the data directory.
pub const SOCKET_FILE: &str = "guardian.sock";

/// Fails with [`io::ErrorKind::NotFound`] or [`io::ErrorKind::ConnectionRefused`] if no service listens.
pub(crate) fn connect(data: &Path) -> io::Result<UnixStream> {
    let (path, _directory) = address(data)?;
    UnixStream::connect(path)
}

/// Listens on the guardian's socket, to which only the user of this process can connect. It replaces the socket of an
/// earlier service, so the caller must hold the lock.
pub(crate) fn listen(data: &Path) -> io::Result<UnixListener> {
    remove(data)?;
    let (path, _directory) = address(data)?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    // Linux creates the file with the mode of the socket. A umask would also affect other threads.
    fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
    net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    net::listen(&socket, nix::libc::SOMAXCONN)?;
    Ok(socket.into())
}

pub(crate) fn remove(data: &Path) -> io::Result<()> {
    match fs::remove_file(data.join(SOCKET_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns a path to the socket that fits the kernel's limit of 107 bytes. If the usual path is too long, it returns a
/// path through the descriptor of the data directory, which is valid while the returned file is open.
fn address(data: &Path) -> io::Result<(PathBuf, Option<File>)> {
    let path = data.join(SOCKET_FILE);
    if SocketAddr::from_pathname(&path).is_ok() {
        return Ok((path, None));
    }
    let directory = File::open(data)?;
    Ok((path_of(&directory).join(SOCKET_FILE), Some(directory)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_its_user_reaches_a_socket_in_any_folder() {
        let directory = tempfile::tempdir().unwrap();
        let far_below = directory.path().join("a".repeat(100)).join("b".repeat(100));
        fs::create_dir_all(&far_below).unwrap();
        for data in [directory.path(), &far_below] {
            assert_eq!(connect(data).unwrap_err().kind(), io::ErrorKind::NotFound);
            drop(listen(data).unwrap());
            assert_eq!(connect(data).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            let listener = listen(data).unwrap();
            connect(data).unwrap();
            listener.accept().unwrap();
            let mode = fs::metadata(data.join(SOCKET_FILE)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
    }
}
