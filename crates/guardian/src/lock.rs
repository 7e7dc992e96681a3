//! The lock that a guardian holds in its data directory while one of its processes is alive. A guardian that
//! runs as a service always holds it.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
};

/// The name of the lock in the data directory.
pub const LOCK_FILE: &str = "guardian.lock";

/// The lock file that the guardian (the process supervisor) holds in its data directory. The kernel releases the lock
/// when the guardian ends, also after a crash.
#[derive(Debug)]
pub(crate) struct Lock {
    file: File,
    held: bool,
}

impl Lock {
    /// Opens the file, or makes it, without taking the lock.
    ///
    /// # Errors
    /// The data directory is missing or cannot be written.
    pub(crate) fn open(data: &Path) -> io::Result<Self> {
        let path = data.join(LOCK_FILE);
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
        Ok(Self { file, held: false })
    }

    /// Continues with a file whose lock this process holds.
    pub(crate) fn held(file: File) -> Self {
        Self { file, held: true }
    }

    /// Takes the lock without waiting. Returns false if another process holds it.
    ///
    /// # Errors
    /// The file system does not support locks.
    pub(crate) fn try_take(&mut self) -> io::Result<bool> {
        if !self.held {
            self.held = match self.file.try_lock() {
                Ok(()) => true,
                Err(TryLockError::WouldBlock) => false,
                Err(TryLockError::Error(error)) => return Err(error),
            };
        }
        Ok(self.held)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.held
    }

    /// Releases the lock if it is held.
    ///
    /// # Errors
    /// The operating system refuses, which it never does.
    pub(crate) fn release(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.held) {
            self.file.unlock()?;
        }
        Ok(())
    }
}

/// The lock belongs to the open file, so a program that gets the file also gets the lock.
impl AsFd for Lock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_holder_at_a_time() {
        let data = tempfile::tempdir().unwrap();
        let mut first = Lock::open(data.path()).unwrap();
        let mut second = Lock::open(data.path()).unwrap();
        assert!(first.try_take().unwrap());
        assert!(first.try_take().unwrap(), "a holder may take it again");
        assert!(!second.try_take().unwrap());
        first.release().unwrap();
        assert!(second.try_take().unwrap());
        drop(second);
        assert!(first.try_take().unwrap());
    }
}
