//! [`SimDisk`]: a file system in memory that crashes the way real ones do.
//!
//! - Every crash invalidates the open handles and releases the locks.
//! - After a process crash, un-synced data and names remain in the page cache, still un-synced.
//! - After a power loss, any subset of the un-synced 512-byte sectors survives. So does any subset
//!   of the un-synced changes of names that keeps the order for each name.
//!
//! **Covered:**
//! - Writes may be lost, kept, torn, or reordered. Length changes and truncations may be lost.
//! - New entries, renames, and removals may be lost until their directory is synced.
//! - A failed sync drops dirty data permanently. The page cache still shows it, but may stop doing
//!   so after the next crash.
//! - A crash may interrupt any change, which is applied in part or in full but never acknowledged.
//! - The n-th operation may fail with `EIO`, `ENOSPC`, or a short write, once or permanently.
//! - The disk may fill up. `set_len` creates holes, which reserve no space.
//! - Bits may flip. Locks are exclusive. Removed files stay readable through open handles.
//!
//! **Not covered:**
//! - Tearing inside a sector, and old bytes of other files in a hole.
//! - A medium whose cache loses synced data. Only [`SimDisk::flip`] damages such data.
//! - Permissions and symbolic links.
//! - Delayed allocation that reports `ENOSPC` only at the sync.
//! - A new entry that survives although an earlier rename of its directory is lost. Here both are
//!   lost.
//!
//! Determinism: one seed and one order of calls give one outcome. Threads that race for the disk
//! give their own order; use [`SimJobs`](super::SimJobs).

use super::SimRandom;
use super::faults::{FailKind, FailOn, FailPoint, Faults, OpKind};
use super::file::SimFileState;
use super::names::{Names, Node, normal, under};
use crate::{
    DirEntry, DirFate, Disk, File, HeldDir, IoError, IoResult, LockGuard, OpenMode, SimulatedCrash,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const TRACE_LEN: usize = 10_000;
const OPS: usize = OpKind::Stat as usize + 1;
const FREE_WITHOUT_CAPACITY: u64 = 1 << 40;

/// Whether the process or the whole machine crashed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrashKind {
    /// The process (`kill -9`, abort): the kernel lives on, and with it all that was written.
    Process,
    /// The machine: what was not synced may be lost.
    PowerLoss,
}

/// The simulated disk. Clones share it; [`SimDisk::fork`] makes an independent copy.
#[derive(Clone, Debug)]
pub struct SimDisk {
    machine: Arc<Mutex<Machine>>,
}

#[derive(Clone, Debug)]
struct Machine {
    random: SimRandom,
    names: Names,
    files: BTreeMap<u64, Inode>,
    next_inode: u64,
    locks: BTreeSet<PathBuf>,
    /// The current path of each directory that was ever held open, or `None` if it was removed.
    held_dirs: Vec<Option<PathBuf>>,
    faults: Faults,
    changes: u64,
    tried: [u64; OPS],
    capacity: Option<u64>,
    /// Goes up with each crash; handles of an older epoch are dead.
    epoch: u64,
    power: Power,
    trace: VecDeque<Record>,
    /// Whether the last operations are remembered.
    records: bool,
}

/// One recorded event. It is formatted only when the trace is requested.
#[derive(Clone, Debug)]
enum Record {
    Done { number: u64, op: OpKind, path: Arc<Path>, detail: Detail, error: Option<io::ErrorKind> },
    Halt { number: u64, op: OpKind, path: Arc<Path>, detail: Detail, extent: Option<Extent> },
    Crash(CrashKind),
    Restart,
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done { number, op, path, detail, error } => {
                write!(f, "{number} {op:?} {}{detail}", path.display())?;
                error.map_or(Ok(()), |e| write!(f, " -> {e}"))
            }
            Self::Halt { number, op, path, detail, extent } => {
                write!(f, "{number} {op:?} {}{detail} -> halt, done: {extent:?}", path.display())
            }
            Self::Crash(kind) => write!(f, "crash {kind:?}"),
            Self::Restart => f.write_str("restart"),
        }
    }
}

/// Where in the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Detail {
    None,
    Range { offset: u64, len: usize },
    Length(u64),
}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => Ok(()),
            Self::Range { offset, len } => write!(f, " {offset}+{len}"),
            Self::Length(len) => write!(f, " {len}"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Power {
    /// Running.
    On,
    /// A planned crash struck; what it did to the disk is not decided yet.
    Halted,
    /// Crashed and decided, waiting for [`SimDisk::restart`].
    Off,
}

#[derive(Clone, Debug, Default)]
struct Inode {
    data: SimFileState,
    handles: u64,
    /// Whether the file has lost a name. Only such a file can be unreachable.
    unlinked: bool,
}

/// How much of a change happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Extent {
    Whole,
    /// A prefix, for a write that fails or is cut by a crash; the loss of dirty data, for a sync
    /// that fails.
    Part,
}

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let machine = Machine {
            random: SimRandom::new(seed),
            names: Names::new(),
            files: BTreeMap::new(),
            next_inode: 1,
            locks: BTreeSet::new(),
            held_dirs: Vec::new(),
            faults: Faults::default(),
            changes: 0,
            tried: [0; OPS],
            capacity: None,
            epoch: 0,
            power: Power::On,
            trace: VecDeque::new(),
            records: true,
        };
        Self { machine: Arc::new(Mutex::new(machine)) }
    }

    fn lock_machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An independent machine in the same state, with the randomness of `seed` from here on: crash
    /// one state many times. Handles and locks stay with the original.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let mut machine = self.lock_machine().clone();
        machine.random = SimRandom::new(seed);
        machine.locks.clear();
        for inode in machine.files.values_mut() {
            inode.handles = 0;
        }
        machine.collect();
        Self { machine: Arc::new(Mutex::new(machine)) }
    }

    /// The machine halts at the change with this number: the change happens in part, in full, or
    /// not at all, and it and everything after it fail with [`SimulatedCrash`]. Say what kind of
    /// crash it was with [`SimDisk::crash`], then [`SimDisk::restart`].
    pub fn crash_at(&self, change: u64) {
        self.lock_machine().faults.crash_at = Some(change);
    }

    /// How many changes (creates, hard links, renames, removes, writes, length changes, syncs,
    /// locks) were tried so far. The next one has this number.
    #[must_use]
    pub fn op_count(&self) -> u64 {
        self.lock_machine().changes
    }

    /// How many operations of this kind were tried so far, those that failed included.
    #[must_use]
    pub fn tried(&self, op: OpKind) -> u64 {
        self.lock_machine().tried[op as usize]
    }

    /// Whether a planned crash has struck, or [`SimDisk::crash`] was called, and there was no
    /// restart since.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.lock_machine().power != Power::On
    }

    /// Plans a failure.
    pub fn fail(&self, point: FailPoint) {
        self.lock_machine().faults.plan(point);
    }

    /// The next sync of a file whose path contains `path` fails with `EIO`.
    pub fn fail_next_sync(&self, path: &str) {
        let on = FailOn::Matching { op: Some(OpKind::Sync), path: path.into(), nth: 0 };
        self.fail(FailPoint { on, error: FailKind::Eio, forever: false });
    }

    /// Forgets all planned failures and the planned crash.
    pub fn clear_faults(&self) {
        self.lock_machine().faults.clear();
    }

    /// The size of the disk in bytes; writes that need more fail with `ENOSPC`. Space is counted in
    /// 4 KiB blocks.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock_machine().capacity = bytes;
    }

    /// Bytes in use, in whole blocks.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock_machine().used()
    }

    /// Crashes now (or decides about the planned crash that struck): handles die, locks are
    /// released, and for [`CrashKind::PowerLoss`] the seed chooses what survives. Every operation
    /// fails until [`SimDisk::restart`].
    pub fn crash(&self, kind: CrashKind) {
        self.lock_machine().crash(kind);
    }

    /// Starts the machine or a new process with the data that survived. Planned crashes are
    /// cleared, but planned failures stay. A halt without a call to [`SimDisk::crash`] counts as a
    /// power loss.
    pub fn restart(&self) {
        let mut machine = self.lock_machine();
        if machine.power == Power::Halted {
            machine.crash(CrashKind::PowerLoss);
        }
        machine.power = Power::On;
        machine.faults.crash_at = None;
        machine.note(Record::Restart);
    }

    /// Damage on the medium: flips the bits of `mask` at `offset`.
    ///
    /// # Panics
    /// When there is no such file or it is not that long: the test is wrong.
    pub fn flip(&self, path: impl AsRef<Path>, offset: u64, mask: u8) {
        let path = normal(path.as_ref());
        let mut machine = self.lock_machine();
        let flipped = machine.inode_of(&path).is_some_and(|inode| inode.data.flip(offset, mask));
        assert!(flipped, "cannot flip {} at {offset}: no such byte", path.display());
    }

    /// The file as a process would read it, or `None` if it does not exist. This works even while
    /// the machine is down, and does not count as an operation.
    #[must_use]
    pub fn read_file(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let path = normal(path.as_ref());
        self.lock_machine().inode_of(&path).map(|inode| inode.data.view().to_vec())
    }

    /// The part of the file that a power loss cannot take, if its name is durable too.
    #[must_use]
    pub fn read_durable(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        let machine = self.lock_machine();
        match machine.names.get_durable(&normal(path.as_ref()))? {
            Node::File(id) => machine.files.get(&id).map(|inode| inode.data.durable().to_vec()),
            Node::Dir => None,
        }
    }

    /// Puts a durable file there, and its directories. Counts as no operation; replaces what was
    /// there.
    pub fn write_file(&self, path: impl AsRef<Path>, content: &[u8]) {
        let path = normal(path.as_ref());
        let mut machine = self.lock_machine();
        for dir in path.ancestors().skip(1) {
            machine.names.create_durable(dir, Node::Dir);
        }
        let inode = Inode { data: SimFileState::durable_with(content), ..Inode::default() };
        let id = machine.add_inode(inode);
        machine.unlink(&path);
        machine.names.create_durable(&path, Node::File(id));
        machine.collect();
    }

    /// Remembers no operations from now on: [`SimDisk::trace`] stays empty, and every operation is
    /// cheaper.
    pub fn forget_operations(&self) {
        let mut machine = self.lock_machine();
        machine.records = false;
        machine.trace = VecDeque::new();
    }

    /// The last operations, oldest first, for a failure's report.
    #[must_use]
    pub fn trace(&self) -> Vec<String> {
        self.lock_machine().trace.iter().map(Record::to_string).collect()
    }
}

impl Machine {
    fn note(&mut self, record: Record) {
        if !self.records {
            return;
        }
        if self.trace.len() == TRACE_LEN {
            self.trace.pop_front();
        }
        self.trace.push_back(record);
    }

    fn add_inode(&mut self, inode: Inode) -> u64 {
        let id = self.next_inode;
        self.next_inode += 1;
        self.files.insert(id, inode);
        id
    }

    fn inode_of(&mut self, path: &Path) -> Option<&mut Inode> {
        match self.names.get(path)? {
            Node::File(id) => self.files.get_mut(&id),
            Node::Dir => None,
        }
    }

    /// Drops the files that have neither a name nor an open handle.
    fn collect(&mut self) {
        let in_question = |inode: &Inode| inode.handles == 0 && inode.unlinked;
        if self.files.values().any(in_question) {
            let reachable = self.names.reachable();
            self.files.retain(|id, inode| !in_question(inode) || reachable.contains(id));
        }
    }

    /// Marks the file at `path` before that name is replaced or removed.
    fn unlink(&mut self, path: &Path) {
        if let Some(inode) = self.inode_of(path) {
            inode.unlinked = true;
        }
    }

    /// Bytes of the files that a process can reach; a removed file gives its space back with its
    /// last handle.
    fn used(&self) -> u64 {
        let visible = self.names.visible();
        let alive = |(id, inode): &(&u64, &Inode)| inode.handles > 0 || visible.contains(id);
        self.files.iter().filter(alive).map(|(_, inode)| inode.data.allocated_bytes()).sum()
    }

    fn free(&self) -> u64 {
        self.capacity.map_or(FREE_WITHOUT_CAPACITY, |c| c.saturating_sub(self.used()))
    }

    fn crash(&mut self, kind: CrashKind) {
        self.epoch += 1;
        self.power = Power::Off;
        self.locks.clear();
        for inode in self.files.values_mut() {
            inode.handles = 0;
            match kind {
                CrashKind::PowerLoss => inode.data.lose_power(&mut self.random),
                CrashKind::Process => {
                    if inode.data.has_phantoms() && self.random.chance(1, 2) {
                        inode.data.evict();
                    }
                }
            }
        }
        if kind == CrashKind::PowerLoss {
            self.names.lose_power(&mut self.random);
        }
        // Any name may be gone, and no handle is left.
        let reachable = self.names.reachable();
        self.files.retain(|id, _| reachable.contains(id));
        self.note(Record::Crash(kind));
    }

    fn operate<T>(
        &mut self,
        op: OpKind,
        path: &Arc<Path>,
        detail: Detail,
        run: impl FnOnce(&mut Self, Extent) -> io::Result<T>,
    ) -> io::Result<T> {
        if self.power != Power::On {
            return Err(crashed());
        }
        let number = self.changes;
        if op.is_change() {
            self.changes += 1;
            if self.faults.crash_at.is_some_and(|at| number >= at) {
                return Err(self.halt(op, path, detail, run));
            }
        }
        self.tried[op as usize] += 1;
        let outcome = match self.faults.check(op, path, number) {
            None => run(self, Extent::Whole),
            Some(kind) => {
                // A failing write or sync still has a partial effect. The planned error replaces
                // its result.
                if matches!(op, OpKind::Write | OpKind::Sync) {
                    drop(run(self, Extent::Part));
                }
                Err(kind.error())
            }
        };
        if op.is_change() {
            let error = outcome.as_ref().err().map(io::Error::kind);
            self.note(Record::Done { number, op, path: Arc::clone(path), detail, error });
        }
        outcome
    }

    /// The planned crash: the change happens in part, in full, or not at all.
    fn halt<T>(
        &mut self,
        op: OpKind,
        path: &Arc<Path>,
        detail: Detail,
        run: impl FnOnce(&mut Self, Extent) -> io::Result<T>,
    ) -> io::Error {
        let number = self.changes - 1;
        let extent = match self.random.below(3) {
            0 => None,
            1 => Some(Extent::Whole),
            // Only a write has parts.
            _ => (op == OpKind::Write).then_some(Extent::Part),
        };
        if let Some(extent) = extent {
            drop(run(self, extent));
        }
        self.power = Power::Halted;
        self.note(Record::Halt { number, op, path: Arc::clone(path), detail, extent });
        crashed()
    }

    fn write(&mut self, id: u64, offset: u64, data: &[u8], extent: Extent) -> io::Result<()> {
        let free = self.free();
        let wanted = match extent {
            Extent::Whole => data.len(),
            Extent::Part => self.random.below(data.len() as u64 + 1) as usize,
        };
        let inode = self.files.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
        let fits = inode.data.fits(offset, wanted, free);
        inode.data.write(offset, &data[..fits]);
        if fits < wanted { Err(FailKind::Enospc.error()) } else { Ok(()) }
    }

    fn create(&mut self, path: &Path) -> io::Result<u64> {
        self.need_unused(path)?;
        let id = self.add_inode(Inode::default());
        self.names.change(None, Some((path, Node::File(id))));
        Ok(id)
    }

    fn rename_dir(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if from == to {
            return Ok(());
        }
        if to.starts_with(from) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.names.need_parent(to)?;
        match self.names.get(to) {
            Some(Node::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
            Some(Node::Dir) => self.need_empty(to)?,
            None => {}
        }
        self.names.change(Some(from), Some((to, Node::Dir)));
        for held in self.held_dirs.iter_mut().flatten() {
            *held = under(held, from, to).unwrap_or_else(|| std::mem::take(held));
        }
        Ok(())
    }

    fn need_unused(&self, path: &Path) -> io::Result<()> {
        self.names.need_parent(path)?;
        if self.names.get(path).is_some() {
            Err(io::ErrorKind::AlreadyExists.into())
        } else {
            Ok(())
        }
    }

    fn need_empty(&self, dir: &Path) -> io::Result<()> {
        if self.names.children(dir).is_empty() {
            return Ok(());
        }
        Err(io::ErrorKind::DirectoryNotEmpty.into())
    }

    fn file_named(&self, path: &Path) -> io::Result<u64> {
        match self.names.get(path) {
            Some(Node::File(id)) => Ok(id),
            Some(Node::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn need_dir(&self, dir: &Path) -> io::Result<()> {
        match self.names.get(dir) {
            Some(Node::Dir) => Ok(()),
            Some(Node::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

fn crashed() -> io::Error {
    io::Error::other(SimulatedCrash)
}

impl SimDisk {
    /// One operation on a name.
    fn named<T>(
        &self,
        op: OpKind,
        path: &Path,
        run: impl FnOnce(&mut Machine, &Path) -> io::Result<T>,
    ) -> IoResult<T> {
        let name: Arc<Path> = normal(path).into();
        self.lock_machine()
            .operate(op, &name, Detail::None, |machine, _| run(machine, &name))
            .map_err(|e| IoError::new(op.name(), path, None, e))
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> IoResult<Arc<dyn File>> {
        let op = if mode == OpenMode::CreateNew { OpKind::Create } else { OpKind::Open };
        let (inode, epoch) = self.named(op, path, |machine, name| {
            let id = match mode {
                OpenMode::CreateNew => machine.create(name)?,
                OpenMode::Read | OpenMode::ReadWrite => machine.file_named(name)?,
            };
            if let Some(inode) = machine.files.get_mut(&id) {
                inode.handles += 1;
            }
            Ok((id, machine.epoch))
        })?;
        Ok(Arc::new(SimFile {
            disk: self.clone(),
            name: normal(path).into(),
            path: path.to_path_buf(),
            inode,
            epoch,
            writable: mode != OpenMode::Read,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> IoResult<()> {
        let target = normal(to);
        self.named(OpKind::Rename, from, |machine, name| {
            if machine.names.get(name) == Some(Node::Dir) {
                return machine.rename_dir(name, &target);
            }
            let id = machine.file_named(name)?;
            machine.names.need_parent(&target)?;
            if machine.names.get(&target) == Some(Node::Dir) {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            // POSIX: between two names of one file a rename does nothing.
            if machine.names.get(&target) == Some(Node::File(id)) {
                return Ok(());
            }
            machine.unlink(&target);
            machine.names.change(Some(name), Some((&target, Node::File(id))));
            machine.collect();
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> IoResult<()> {
        self.named(OpKind::Remove, path, |machine, name| {
            machine.file_named(name)?;
            machine.unlink(name);
            machine.names.change(Some(name), None);
            machine.collect();
            Ok(())
        })
    }

    fn hard_link(&self, from: &Path, to: &Path) -> IoResult<()> {
        let target = normal(to);
        let exists = |e: &IoError| e.kind() == io::ErrorKind::AlreadyExists;
        let linked = self.named(OpKind::Link, from, |machine, name| {
            let id = match machine.names.get(name) {
                Some(Node::File(id)) => id,
                Some(Node::Dir) => return Err(io::ErrorKind::PermissionDenied.into()),
                None => return Err(io::ErrorKind::NotFound.into()),
            };
            machine.need_unused(&target)?;
            machine.names.change(None, Some((&target, Node::File(id))));
            Ok(())
        });
        linked.map_err(|e| if exists(&e) { IoError { path: to.to_path_buf(), ..e } } else { e })
    }

    fn remove_dir(&self, dir: &Path) -> IoResult<()> {
        self.named(OpKind::RemoveDir, dir, |machine, name| {
            machine.need_dir(name)?;
            machine.need_empty(name)?;
            machine.names.change(Some(name), None);
            for held in &mut machine.held_dirs {
                held.take_if(|held| held == name);
            }
            Ok(())
        })
    }

    fn list(&self, dir: &Path) -> IoResult<Vec<DirEntry>> {
        self.named(OpKind::List, dir, |machine, name| {
            machine.need_dir(name)?;
            let mut out = Vec::new();
            for (name, node) in machine.names.children(name) {
                let (len, is_dir) = match node {
                    Node::Dir => (0, true),
                    Node::File(id) => (machine.files[&id].data.view().len() as u64, false),
                };
                out.push(DirEntry { name, len, is_dir });
            }
            out.sort();
            Ok(out)
        })
    }

    fn create_dir_all(&self, dir: &Path) -> IoResult<()> {
        let name = normal(dir);
        let Some(parent) = name.parent() else { return Ok(()) };
        let exists =
            self.named(OpKind::Stat, dir, |machine, name| match machine.names.get(name) {
                Some(Node::Dir) => Ok(true),
                Some(Node::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
                None => Ok(false),
            })?;
        if !exists {
            self.create_dir_all(parent)?;
            self.named(OpKind::CreateDir, dir, |machine, name| {
                machine.names.change(None, Some((name, Node::Dir)));
                Ok(())
            })?;
        }
        // Sync even if the directory existed, because its creator may have crashed before the sync.
        self.sync_dir(parent)
    }

    fn sync_dir(&self, dir: &Path) -> IoResult<()> {
        self.named(OpKind::SyncDir, dir, |machine, name| {
            machine.need_dir(name)?;
            machine.names.sync_dir(name);
            machine.collect();
            Ok(())
        })
    }

    fn lock(&self, path: &Path) -> IoResult<Box<dyn LockGuard>> {
        let epoch = self.named(OpKind::Lock, path, |machine, name| {
            match machine.names.get(name) {
                Some(_) => drop(machine.file_named(name)?),
                None => drop(machine.create(name)?),
            }
            if !machine.locks.insert(name.to_path_buf()) {
                let reason = "another process holds the lock";
                return Err(io::Error::new(io::ErrorKind::WouldBlock, reason));
            }
            Ok(machine.epoch)
        })?;
        Ok(Box::new(SimLock { disk: self.clone(), path: normal(path), epoch }))
    }

    fn free_bytes(&self, dir: &Path) -> IoResult<u64> {
        self.named(OpKind::Stat, dir, |machine, name| {
            machine.need_dir(name)?;
            Ok(machine.free())
        })
    }

    fn hold_dir(&self, dir: &Path) -> IoResult<Arc<dyn HeldDir>> {
        let (number, epoch) = self.named(OpKind::Open, dir, |machine, name| {
            machine.need_dir(name)?;
            machine.held_dirs.push(Some(name.to_path_buf()));
            Ok((machine.held_dirs.len() - 1, machine.epoch))
        })?;
        Ok(Arc::new(SimHeldDir { disk: self.clone(), path: dir.to_path_buf(), number, epoch }))
    }

    fn exists(&self, path: &Path) -> IoResult<bool> {
        self.named(OpKind::Stat, path, |machine, name| Ok(machine.names.get(name).is_some()))
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    name: Arc<Path>,
    inode: u64,
    epoch: u64,
    writable: bool,
}

impl SimFile {
    fn operate<T>(
        &self,
        op: OpKind,
        offset: Option<u64>,
        detail: Detail,
        run: impl FnOnce(&mut Machine, Extent) -> io::Result<T>,
    ) -> IoResult<T> {
        let mut machine = self.disk.lock_machine();
        let outcome = if machine.epoch == self.epoch {
            machine.operate(op, &self.name, detail, run)
        } else {
            Err(crashed())
        };
        outcome.map_err(|e| IoError::new(op.name(), &self.path, offset, e))
    }

    /// Like writing through a read-only descriptor: `EBADF`.
    fn need_writable(&self) -> io::Result<()> {
        if self.writable { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EBADF)) }
    }
}

impl File for SimFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn len(&self) -> IoResult<u64> {
        self.operate(OpKind::Stat, None, Detail::None, |machine, _| {
            Ok(machine.files[&self.inode].data.view().len() as u64)
        })
    }

    fn is_removed(&self) -> IoResult<bool> {
        self.operate(OpKind::Stat, None, Detail::None, |machine, _| {
            let unlinked = machine.files[&self.inode].unlinked;
            Ok(unlinked && !machine.names.visible().contains(&self.inode))
        })
    }

    fn is_last_handle(&self) -> bool {
        let handles = self.operate(OpKind::Stat, None, Detail::None, |machine, _| {
            Ok(machine.files[&self.inode].handles)
        });
        handles.is_ok_and(|handles| handles == 1) && self.is_removed().unwrap_or(false)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> IoResult<usize> {
        self.operate(OpKind::Read, Some(offset), Detail::None, |machine, _| {
            let view = machine.files[&self.inode].data.view();
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(view.len());
            let count = buf.len().min(view.len() - start);
            buf[..count].copy_from_slice(&view[start..start + count]);
            Ok(count)
        })
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> IoResult<()> {
        let detail = Detail::Range { offset, len: data.len() };
        self.operate(OpKind::Write, Some(offset), detail, |machine, extent| {
            self.need_writable()?;
            machine.write(self.inode, offset, data, extent)
        })
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.operate(OpKind::SetLen, Some(len), Detail::Length(len), |machine, _| {
            self.need_writable()?;
            let inode = machine.files.get_mut(&self.inode).ok_or(io::ErrorKind::NotFound)?;
            inode.data.set_len(len);
            Ok(())
        })
    }

    fn sync_data(&self) -> IoResult<()> {
        self.operate(OpKind::Sync, None, Detail::None, |machine, extent| {
            let inode = machine.files.get_mut(&self.inode).ok_or(io::ErrorKind::NotFound)?;
            match extent {
                Extent::Whole => inode.data.sync(),
                Extent::Part => inode.data.fail_sync(),
            }
            Ok(())
        })
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut machine = self.disk.lock_machine();
        if machine.epoch == self.epoch {
            let Some(inode) = machine.files.get_mut(&self.inode) else { return };
            inode.handles = inode.handles.saturating_sub(1);
            if inode.handles == 0 && inode.unlinked {
                machine.collect();
            }
        }
    }
}

#[derive(Debug)]
struct SimHeldDir {
    disk: SimDisk,
    path: PathBuf,
    number: usize,
    epoch: u64,
}

impl HeldDir for SimHeldDir {
    fn fate(&self) -> IoResult<DirFate> {
        self.disk.named(OpKind::Stat, &self.path, |machine, name| {
            if machine.epoch != self.epoch {
                return Err(crashed());
            }
            Ok(match &machine.held_dirs[self.number] {
                Some(path) if path == name => DirFate::InPlace,
                Some(path) => DirFate::Renamed(path.clone()),
                None => DirFate::Removed,
            })
        })
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    epoch: u64,
}

impl LockGuard for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut machine = self.disk.lock_machine();
        if machine.epoch == self.epoch {
            machine.locks.remove(&self.path);
        }
    }
}
