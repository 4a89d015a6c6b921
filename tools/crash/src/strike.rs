//! `StrikingDisk`: the real disk of a process that dies at a [`Point`].
//!
//! It lies between the database and `OsDisk`, in the children of `beach-crash` only: `worker`,
//! which has the embedded engine, and `daemon`, which is the server of `beachd` behind another
//! `main`. `beachd` itself knows nothing of it.

use super::point::{Call, Point, Watch};
use super::sys;
use beachdb_env::os::OsDisk;
use beachdb_env::{DirEntry, Disk, File, HeldDir, IoResult, LockGuard, OpenMode};
use clap::Args;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// When and how a process ends itself.
#[derive(Args, Clone, PartialEq, Eq, Debug)]
pub struct Strike {
    /// Dies at this point.
    #[arg(long, value_enum)]
    pub at: Option<Point>,
    /// When it passes it for the n-th time.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub pass: u64,
    /// Takes the file system of this directory along.
    #[arg(long)]
    pub power: Option<PathBuf>,
}

impl Strike {
    /// The disk of a process that is to end so.
    #[must_use]
    pub fn disk(self) -> Arc<dyn Disk> {
        if self.at.is_none() {
            return Arc::new(OsDisk::new());
        }
        let state = Mutex::new(State { watch: Watch::default(), left: self.pass });
        Arc::new(StrikingDisk {
            inner: OsDisk::new(),
            fate: Arc::new(Fate { strike: self, state }),
        })
    }

    /// As arguments of a child.
    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        if let Some(point) = self.at {
            arguments.extend(["--at".into(), point.to_string()]);
            arguments.extend(["--pass".into(), self.pass.to_string()]);
        }
        if let Some(dir) = &self.power {
            arguments.extend(["--power".into(), dir.display().to_string()]);
        }
        arguments
    }
}

#[derive(Debug)]
struct Fate {
    strike: Strike,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    watch: Watch,
    /// Passes of the point until the end.
    left: u64,
}

impl Fate {
    /// Does not return when this was it. Meanwhile no other thread gets past a call of its own.
    fn see(&self, path: &Path, call: Call<'_>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let point = state.watch.see(path, call, std::thread::current().name());
        if point.is_none() || point != self.strike.at {
            return;
        }
        state.left -= 1;
        if state.left > 0 {
            return;
        }
        if let Some(dir) = &self.strike.power
            && let Err(e) = sys::cut(dir)
        {
            eprintln!("beach-crash: cannot simulate a power failure on {}: {e}", dir.display());
            std::process::abort();
        }
        sys::kill_this_process();
        loop {
            std::thread::park();
        }
    }
}

/// A disk that ends the process at the planned point.
#[derive(Debug)]
struct StrikingDisk {
    inner: OsDisk,
    fate: Arc<Fate>,
}

impl Disk for StrikingDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> IoResult<Arc<dyn File>> {
        let inner = self.inner.open(path, mode)?;
        if mode == OpenMode::CreateNew {
            self.fate.see(path, Call::Create);
        }
        Ok(Arc::new(StrikingFile { inner, fate: Arc::clone(&self.fate) }))
    }
    fn rename(&self, from: &Path, to: &Path) -> IoResult<()> {
        self.fate.see(from, Call::BeforeRemove);
        self.inner.rename(from, to)?;
        self.fate.see(from, Call::Rename(to));
        Ok(())
    }
    fn remove(&self, path: &Path) -> IoResult<()> {
        self.fate.see(path, Call::BeforeRemove);
        self.inner.remove(path)
    }
    fn hard_link(&self, from: &Path, to: &Path) -> IoResult<()> {
        self.inner.hard_link(from, to)
    }
    fn remove_dir(&self, dir: &Path) -> IoResult<()> {
        self.inner.remove_dir(dir)
    }
    fn list(&self, dir: &Path) -> IoResult<Vec<DirEntry>> {
        self.inner.list(dir)
    }
    fn create_dir_all(&self, dir: &Path) -> IoResult<()> {
        self.inner.create_dir_all(dir)
    }
    fn sync_dir(&self, dir: &Path) -> IoResult<()> {
        self.inner.sync_dir(dir)?;
        self.fate.see(dir, Call::SyncDir);
        Ok(())
    }
    fn lock(&self, path: &Path) -> IoResult<Box<dyn LockGuard>> {
        self.inner.lock(path)
    }
    fn free_bytes(&self, dir: &Path) -> IoResult<u64> {
        self.inner.free_bytes(dir)
    }
    fn free_inodes(&self, dir: &Path) -> IoResult<Option<u64>> {
        self.inner.free_inodes(dir)
    }
    fn overwrite_in_place(&self, dir: &Path, extension: &str) -> bool {
        self.inner.overwrite_in_place(dir, extension)
    }
    fn hold_dir(&self, dir: &Path) -> IoResult<Arc<dyn HeldDir>> {
        self.inner.hold_dir(dir)
    }
    fn exists(&self, path: &Path) -> IoResult<bool> {
        self.inner.exists(path)
    }
}

#[derive(Debug)]
struct StrikingFile {
    inner: Arc<dyn File>,
    fate: Arc<Fate>,
}

impl File for StrikingFile {
    fn path(&self) -> &Path {
        self.inner.path()
    }
    fn len(&self) -> IoResult<u64> {
        self.inner.len()
    }
    fn is_removed(&self) -> IoResult<bool> {
        self.inner.is_removed()
    }
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> IoResult<usize> {
        self.inner.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> IoResult<()> {
        self.inner.write_at(offset, data)?;
        self.fate.see(self.path(), Call::Write);
        Ok(())
    }
    fn write_back(&self, offset: u64, len: u64) {
        self.inner.write_back(offset, len);
    }
    fn write_behind(&self, offset: u64, len: u64) -> IoResult<()> {
        self.inner.write_behind(offset, len)
    }
    fn set_len(&self, len: u64) -> IoResult<()> {
        self.inner.set_len(len)
    }
    fn sync_data(&self) -> IoResult<()> {
        self.inner.sync_data()?;
        self.fate.see(self.path(), Call::Sync);
        Ok(())
    }
}
