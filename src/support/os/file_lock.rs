//! An exclusive lock on a file, which ends when it is dropped.

use std::fs::{File, TryLockError};

#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    pub fn try_new(file: File) -> Result<Self, TryLockError> {
        file.try_lock().map(|()| Self(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread starts shares the lock until `exec`.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lock = FileLock::try_new(file.as_file().try_clone().unwrap()).unwrap();
        assert!(FileLock::try_new(file.reopen().unwrap()).is_err());

        drop(lock);
        FileLock::try_new(file.reopen().unwrap()).unwrap();
    }
}
