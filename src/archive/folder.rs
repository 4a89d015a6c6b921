//! [`Folder`]: the files of one cluster in an archive.
//!
//! ```text
//!  DIR/UID/00000000000000000100.backup      a base, with the entries up to 100
//!          00000000000000000140-40.piece    the 40 entries up to 140
//! ```
//!
//! A name begins with the file's last index. So a base needs no file whose name sorts before its
//! own, and a shell script can remove old chains from a copy of the archive.
//!
//! Invariants:
//! - A file gets its name only after it is complete and synced. It never changes afterwards.
//! - Several archivers may use one folder. Each one locks its partial files, so the others remove
//!   only those of a dead archiver.

use crate::backup::{BackupReader, Origin, Section};
use crate::piece::PieceReader;
use crate::record::{FileError, FileReader};
use beachdb_base::archive::Position;
use beachdb_base::{ClusterUid, LogIndex};
use beachdb_env::{Disk, File, IoError, LockGuard, OpenMode};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const PARTIAL: &str = ".partial";

/// Why an archive cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A file or directory cannot be written or read.
    #[error(transparent)]
    Io(#[from] IoError),
    /// One file is not valid.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        error: FileError,
    },
    /// Any other reason, as a message for the operator.
    #[error("{0}")]
    Other(String),
}

/// The name of a base or a piece. The order is that of the names' last indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileName {
    /// Its last entry.
    pub last: LogIndex,
    /// Its first entry, which is 0 for a base. A base follows the pieces with the same last entry.
    first: std::cmp::Reverse<LogIndex>,
}

impl FileName {
    /// The base with the entries up to `last`.
    #[must_use]
    pub const fn base(last: LogIndex) -> Self {
        Self::piece(LogIndex::ZERO, last)
    }

    /// The piece with these entries.
    #[must_use]
    pub const fn piece(first: LogIndex, last: LogIndex) -> Self {
        Self { last, first: std::cmp::Reverse(first) }
    }

    /// Its first entry.
    #[must_use]
    pub const fn first(self) -> LogIndex {
        self.first.0
    }

    /// Whether it names a base.
    #[must_use]
    pub fn is_base(self) -> bool {
        self.first() == LogIndex::ZERO
    }

    /// `None` for the name of any other file.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let name = match text.strip_suffix(".backup") {
            Some(last) => Self::base(LogIndex(last.parse().ok()?)),
            None => {
                let (last, count) = text.strip_suffix(".piece")?.split_once('-')?;
                let (last, count): (u64, u64) = (last.parse().ok()?, count.parse().ok()?);
                Self::piece(LogIndex(last.checked_sub(count.checked_sub(1)?)?), LogIndex(last))
            }
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.last.0;
        match self.first().0 {
            0 => write!(f, "{last:020}.backup"),
            first => write!(f, "{last:020}-{}.piece", last - first + 1),
        }
    }
}

/// The bases and pieces of a folder, with their lengths.
#[derive(Clone, Debug, Default)]
pub struct Listing(pub BTreeMap<FileName, u64>);

impl Listing {
    /// The bases, the oldest first.
    pub fn bases(&self) -> impl DoubleEndedIterator<Item = FileName> {
        self.0.keys().copied().filter(|name| name.is_base())
    }

    /// The pieces, by their last entries.
    pub fn pieces(&self) -> impl DoubleEndedIterator<Item = FileName> {
        self.0.keys().copied().filter(|name| !name.is_base())
    }

    /// The lowest index after which the pieces have every entry up to `end`.
    #[must_use]
    pub fn unbroken_after(&self, end: LogIndex) -> LogIndex {
        let mut after = end;
        for piece in self.pieces().rev() {
            if piece.last < after {
                break;
            }
            after = after.min(piece.first().prev());
        }
        after
    }
}

/// A base whose head was read.
#[derive(Clone, Debug)]
pub struct Base {
    /// Its state.
    pub position: Position,
    /// Its only region.
    pub section: Section,
}

/// A file that a reader gets from a folder.
pub type Input = BufReader<FileReader>;

/// The folder of one cluster in an archive. All methods block.
#[derive(Clone)]
pub struct Folder {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    uid: ClusterUid,
}

impl Folder {
    /// Reads nothing yet.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, uid: ClusterUid) -> Self {
        Self { disk, dir, uid }
    }

    /// The cluster.
    #[must_use]
    pub const fn uid(&self) -> ClusterUid {
        self.uid
    }

    /// The directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of a file.
    #[must_use]
    pub fn path(&self, name: FileName) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// Whether the file exists.
    pub fn has(&self, name: FileName) -> Result<bool, IoError> {
        self.disk.exists(&self.path(name))
    }

    /// The bytes that new files can use.
    pub fn free_bytes(&self) -> Result<u64, IoError> {
        self.disk.free_bytes(&self.dir)
    }

    /// Its bases and pieces.
    pub fn list(&self) -> Result<Listing, IoError> {
        let files = self.disk.list(&self.dir)?.into_iter();
        Ok(Listing(files.filter_map(|it| Some((FileName::parse(&it.name)?, it.len))).collect()))
    }

    /// Creates the directory if it is missing, and removes the partial files of dead archivers.
    pub fn tidy(&self) -> Result<(), IoError> {
        let partials = self.dir.join(PARTIAL);
        self.disk.create_dir_all(&partials)?;
        for file in self.disk.list(&partials)? {
            let path = partials.join(file.name);
            if let Ok(_lock) = self.disk.lock(&path) {
                self.remove_if_present(&path)?;
            }
        }
        Ok(())
    }

    /// Removes the files that sort before `base`. The bases go first, so an interruption leaves no
    /// chain with a gap.
    pub fn remove_before(&self, base: FileName, listing: &Listing) -> Result<(), IoError> {
        for are_bases in [true, false] {
            let old = listing.0.range(..base).map(|(name, _)| *name);
            for name in old.filter(|name| name.is_base() == are_bases) {
                self.remove_if_present(&self.path(name))?;
            }
            self.disk.sync_dir(&self.dir)?;
        }
        Ok(())
    }

    /// Another archiver may have removed the file.
    fn remove_if_present(&self, path: &Path) -> Result<(), IoError> {
        match self.disk.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// The error about one of its files.
    pub fn error(&self, name: FileName, error: impl Into<FileError>) -> ArchiveError {
        ArchiveError::File { path: self.path(name), error: error.into() }
    }

    /// Opens a file without any check.
    pub fn input(&self, name: FileName) -> Result<Input, IoError> {
        self.disk.open(&self.path(name), OpenMode::Read).map(FileReader::buffered)
    }

    /// Opens a piece, and checks that its head matches its name and the folder.
    pub fn open_piece(&self, name: FileName) -> Result<PieceReader<Input>, ArchiveError> {
        let piece = PieceReader::open(self.input(name)?).map_err(|it| self.error(name, it))?;
        let head = piece.head();
        if head.end.uid != self.uid || FileName::piece(head.first, head.end.index) != name {
            return Err(self.error(name, MISPLACED));
        }
        Ok(piece)
    }

    /// The cluster that the head of a file names, whichever folder it is in.
    pub(crate) fn uid_in(&self, name: FileName) -> Option<ClusterUid> {
        let input = self.input(name).ok()?;
        match name.is_base() {
            true => Some(BackupReader::open(input).ok()?.1.origin?.uid),
            false => Some(PieceReader::open(input).ok()?.head().end.uid),
        }
    }

    /// Reads the head of a base.
    pub fn base(&self, name: FileName) -> Result<Base, ArchiveError> {
        let (_, section) =
            BackupReader::open(self.input(name)?).map_err(|it| self.error(name, it))?;
        let is_whole = section.head.range.end.is_empty();
        let origin = section.origin.filter(|origin| origin.uid == self.uid && is_whole);
        let Origin { uid, unix_ms, fingerprint } = origin.ok_or(self.error(name, MISPLACED))?;
        let (index, revision) = (name.last, section.head.last_seq);
        Ok(Base { position: Position { uid, index, revision, unix_ms, fingerprint }, section })
    }

    /// Reads a whole file, and checks its checksums.
    pub fn check(&self, name: FileName) -> Result<(), ArchiveError> {
        if name.is_base() {
            self.base(name)?;
            BackupReader::check(self.input(name)?).map_err(|it| self.error(name, it))?;
            return Ok(());
        }
        let mut piece = self.open_piece(name)?;
        while piece.next_entry().map_err(|it| self.error(name, it))?.is_some() {}
        Ok(())
    }

    /// Begins a file. No other archiver may use the same `writer`.
    pub fn create(&self, name: FileName, writer: u64) -> Result<NewFile<'_>, IoError> {
        let partial = self.dir.join(PARTIAL).join(format!("{name}.{writer:016x}"));
        let _lock = self.disk.lock(&partial)?;
        let file = self.disk.open(&partial, OpenMode::ReadWrite)?;
        file.set_len(0)?;
        Ok(NewFile { folder: self, name, partial, file, len: 0, _lock })
    }
}

const MISPLACED: FileError =
    FileError::Damaged { offset: 0, expected: "a head that matches the file's name and cluster" };

/// A file that is being written. It is removed if it is dropped before [`NewFile::publish`].
pub struct NewFile<'a> {
    folder: &'a Folder,
    name: FileName,
    partial: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    _lock: Box<dyn LockGuard>,
}

impl NewFile<'_> {
    /// Makes the file durable under its name. Returns `false` if an intact file of another archiver
    /// has that name, and therefore stays.
    pub fn publish(self) -> Result<bool, IoError> {
        let Folder { disk, dir, .. } = self.folder;
        self.file.sync_data()?;
        let is_new = self.folder.check(self.name).is_err();
        if is_new {
            disk.rename(&self.partial, &self.folder.path(self.name))?;
        }
        disk.sync_dir(dir).map(|()| is_new)
    }
}

impl Write for NewFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(self.len, bytes).map_err(|error| error.source)?;
        self.len += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for NewFile<'_> {
    fn drop(&mut self) {
        // A file that remains is removed by a later `tidy`.
        drop(self.folder.remove_if_present(&self.partial));
    }
}
