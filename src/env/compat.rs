//! Support for implementations of the traits that were written for 0.1.0.

use crate::{DirFate, HeldDir, IoResult};

/// A directory on a disk that does not implement [`Disk::hold_dir`](crate::Disk::hold_dir).
#[derive(Debug)]
pub(crate) struct UnwatchedDir;

impl HeldDir for UnwatchedDir {
    fn fate(&self) -> IoResult<DirFate> {
        Ok(DirFate::InPlace)
    }
}
