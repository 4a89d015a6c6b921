//! `DATA/IDENTITY`: a small text file that names the owner of the data. `proto-spec/data-dir.md`
//! has its format.
//!
//! The incarnation is a random number that is chosen when the directory is created. A node whose
//! disk was wiped returns with a different one, so it is never mistaken for the old voter.
//!
//! Invariants:
//! - The file is written before anything else in the directory.
//! - Each write is atomic: temporary name, sync, rename, sync of the directory.
//! - [`rejoin`](crate::rejoin()), [`restore`](crate::restore()),
//!   [`Recovery`](crate::Recovery), and a split each add their line before they change any data,
//!   and remove it when they have finished. The line of a removed replica stays.
//! - The first start removes *beginning* and sets the [`Origin`], before any message is sent.
//! - A running node changes the file only to record a new [`Origin`] or its removal, or to take
//!   another number while it is blank.
//! - A directory with data but without the file is refused. So is one with neither *beginning* nor
//!   a log, because the log held the promises of this incarnation.

use crate::replica::disk::region_dirs::REGIONS_DIR;
use crate::replica::disk::{files, moved_keys, note};
use beachdb_base::shell::shell_path;
use beachdb_base::{ClusterUid, LogIndex, NodeId, ReplicaId, checksum};
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_env::{Disk, IoError, LockGuard, OpenMode};
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

pub(crate) use beachdb_engine::db::NODE_FILE as NAME;

const MAGIC: &str = "beachdb-identity";
/// The newest format version: with *origin* or *left*.
const VERSION: u32 = 4;
/// The one with *splitting* or *removed*.
const REGIONS_VERSION: u32 = 3;
/// The one with *beginning*.
const BEGINNING_VERSION: u32 = 2;
/// The one without, which older versions read as well.
const PLAIN_VERSION: u32 = 1;
pub(crate) const TEMP_NAME: &str = "IDENTITY.tmp";
/// Locked by whoever works in the directory.
pub(crate) const LOCK_NAME: &str = "LOCK";
/// The directory of the Raft log.
pub(crate) const LOG_DIR: &str = "raft";
/// The directories with a replica's data. Each may be a separate mount, which exists before the
/// data does.
pub(crate) const PARTS: [&str; 2] = [ENGINE_DIR, LOG_DIR];
/// The beginning of the names of directories with data that was given up.
pub(crate) const DAMAGED: &str = "damaged-";
/// The directory that ext4 creates at its top level. Only root can read it.
pub(crate) const LOST_FOUND: &str = "lost+found";
/// Names that do not count as data: the files of an interrupted first start and of a new ext4, and
/// the reserved space.
const NOTHING: [&str; 7] = [
    LOCK_NAME,
    TEMP_NAME,
    LOST_FOUND,
    beachdb_env::RESERVE_FILE_NAME,
    SEED_DIR,
    CHOSEN_SEED_DIR,
    "fixtures",
];
/// The two states of a [seed](crate::directory::seed).
pub(crate) const SEED_DIR: &str = "beachdb-seed";
pub(crate) const CHOSEN_SEED_DIR: &str = "beachdb-seed.chosen";
/// The entry that keeps etcd out of the directory. It is no data either. It is a plain file up to
/// 0.3.0, and now a directory with [`ETCD_BLOCKER`].
const ETCD_GUARD: &str = "member";
/// etcd creates a file with this path to test its access, and exits if it finds a directory.
pub const ETCD_BLOCKER: &str = "member/.touch";
/// Longest file that is read.
const MAX_BYTES: u64 = 4 << 10;
/// Longest cluster id.
pub(crate) const MAX_CLUSTER_ID_BYTES: usize = 255;

/// What a cluster id must be, for messages.
pub const CLUSTER_ID_RULE: &str = "must be 1 to 255 printable ASCII characters without spaces";

/// Whether a cluster can have this name.
#[must_use]
pub fn is_cluster_id(id: &str) -> bool {
    let id = id.as_bytes();
    !id.is_empty() && id.len() <= MAX_CLUSTER_ID_BYTES && id.iter().all(u8::is_ascii_graphic)
}

/// The name of some data in the data directory `dir`; `None` if it has no data. Files of other
/// programs count as data, unless [`ETCD_GUARD`] shows that the directory is meant for a node.
pub(crate) fn first_data(disk: &dyn Disk, dir: &Path) -> Result<Option<String>, IoError> {
    first_data_besides(disk, dir, &[])
}

/// Whether `dir` has data, apart from the `expected` entries. Blocks.
pub fn has_data_besides(disk: &dyn Disk, dir: &Path, expected: &[String]) -> Result<bool, IoError> {
    Ok(first_data_besides(disk, dir, expected)?.is_some())
}

fn first_data_besides(
    disk: &dyn Disk,
    dir: &Path,
    expected: &[String],
) -> Result<Option<String>, IoError> {
    let entries = disk.list(dir)?;
    let is_guard = |is_dir: bool| !is_dir || disk.list(&dir.join(ETCD_BLOCKER)).is_ok();
    let has_guard = entries.iter().any(|entry| entry.name == ETCD_GUARD && is_guard(entry.is_dir));
    for entry in entries {
        let is_nothing = match entry.name.as_str() {
            // A part may be a link to a directory.
            name if PARTS.contains(&name) => match is_empty_part(disk, &dir.join(name)) {
                Err(_) if !entry.is_dir => false,
                is_empty => is_empty?,
            },
            name if name == NAME || name == REGIONS_DIR || name.starts_with(DAMAGED) => false,
            name => {
                has_guard
                    || expected.contains(&entry.name)
                    || NOTHING.contains(&name)
                    || note::is_name(name)
                    || moved_keys::is_name(name)
            }
        };
        if !is_nothing {
            return Ok(Some(entry.name));
        }
    }
    Ok(None)
}

/// Whether one of the [`PARTS`] has nothing in it.
pub(crate) fn is_empty_part(disk: &dyn Disk, part: &Path) -> Result<bool, IoError> {
    Ok(disk.list(part)?.iter().all(|entry| entry.name == LOST_FOUND))
}

/// Locks a data directory. `locked` makes the error if another process holds the lock.
pub(crate) fn lock<E: From<IoError>>(
    disk: &dyn Disk,
    dir: &Path,
    locked: impl FnOnce(PathBuf) -> E,
) -> Result<Box<dyn LockGuard>, E> {
    let path = dir.join(LOCK_NAME);
    disk.lock(&path).map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => locked(path),
        _ => e.into(),
    })
}

/// Who this node is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster's name: 1 to `MAX_CLUSTER_ID_BYTES` printable ASCII characters without spaces.
    pub cluster_id: String,
    /// The node's number in the cluster, not 0.
    pub node_id: NodeId,
    /// Which life of the node this is: changes when its disk is wiped.
    pub incarnation: u64,
    /// Whether it was started to join an existing cluster: it never forms one of its own.
    pub joining: bool,
}

/// Why this node cannot open a data directory.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum IdentityError {
    /// The operating system failed.
    #[error(transparent)]
    Io(#[from] IoError),
    #[error("{}: another process holds this lock: stop the beachd that runs on this directory first", path.display())]
    Locked { path: PathBuf },
    #[error("{what}: {problem}")]
    BadSetting { what: &'static str, problem: String },
    #[error(
        "{}: byte {offset}: expected {expected}, found {found}. Restore this file from a backup of the directory. A member of a \
         cluster can also return as a new one: beachd rejoin --data-dir {} --cluster-id NAME --node-id N. If this is the only copy \
         left, beachd recover makes a new cluster from it",
        path.display(), shell_path(path.parent().unwrap_or(path))
    )]
    Corrupt { path: PathBuf, offset: usize, expected: String, found: String },
    #[error(
        "{}: format version {found} is too new, this beachd reads up to version {VERSION}: use the newer beachd that wrote \
         this directory", path.display()
    )]
    NewerVersion { path: PathBuf, found: u32 },
    #[error(
        "{}: this directory belongs to {what} {found}, but beachd was started with {what} {expected}: \
         correct --{what} or --data-dir", path.display()
    )]
    Foreign { path: PathBuf, what: &'static str, expected: String, found: String },
    #[error(
        "{}: beachd rejoin was interrupted while it moved the old data to {to}; run it again: beachd rejoin --data-dir {}",
        path.display(), shell_path(path.parent().unwrap_or(path))
    )]
    Unfinished { path: PathBuf, to: String },
    #[error(
        "{}: beachd recover was interrupted before the new cluster was complete; run it again: beachd recover --data-dir {} \
         --force-new-cluster",
        path.display(), shell_path(path.parent().unwrap_or(path))
    )]
    Unrecovered { path: PathBuf },
    #[error(
        "{}: beachd restore was interrupted before all data was in this directory; run it again: beachd restore --data-dir {} \
         --from … --cluster-id …",
        path.display(), shell_path(path.parent().unwrap_or(path))
    )]
    Unrestored { path: PathBuf },
    #[error("{}: {why}, so this directory has no replica; beachctl region list shows the members that have one", path.display())]
    NoReplica { path: PathBuf, why: &'static str },
    #[error(
        "{}: the directory has data ({entry}) but no IDENTITY file: it is not a BeachDB data directory, or the file \
         was removed. Restore the file, or choose an empty directory. For a checkpoint, use beachd restore. If a node's IDENTITY is \
         lost, beachd rejoin lets it return to its cluster as a new member, and beachd recover makes a new cluster from the only copy",
        path.display()
    )]
    Missing { path: PathBuf, entry: String },
}

impl IdentityError {
    /// Whether IDENTITY is missing or damaged, so that the operator may state its content.
    pub(crate) const fn is_unreadable(&self) -> bool {
        matches!(self, Self::Io(_) | Self::Corrupt { .. })
    }
}

/// The file's content: who it is, and what is under way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct IdentityFile {
    pub identity: Identity,
    /// Where an unfinished [`rejoin`](crate::rejoin()) moves the old data.
    pub moving: Option<String>,
    /// The incarnation before an unfinished [`Recovery`](crate::Recovery).
    pub recovering: Option<u64>,
    /// A [`restore`](crate::restore()) has not finished.
    pub restoring: bool,
    /// No log was made yet.
    pub beginning: bool,
    /// A split has not finished the directory.
    pub splitting: bool,
    /// The replica was removed from its region.
    pub removed: bool,
    pub origin: Option<Origin>,
    /// The node is no longer a member, as of this entry. It keeps its data.
    pub left: Option<LogIndex>,
}

/// How the cluster in a directory began, as long as this affects the node's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// The node founds or has founded it alone, without data.
    Empty,
    /// The same, and another cluster has claimed the node since then. A claim with the uid of the
    /// node's own cluster means that the directory is an old copy.
    Claimed(Claim),
    /// A restore without other members has created it, and the node has not started yet.
    Restore,
    /// The same after the start, while the node [looks for a rival](crate::cluster::inquiry).
    Inquiring,
    /// The inquiry has found a rival, which has this number.
    Rival(NodeId),
}

/// A cluster has called this node as one of its members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Claim {
    /// The member's number in that cluster; 0 if a restored cluster has yet to add the node.
    pub member: NodeId,
    pub by: ClusterUid,
}

impl Origin {
    fn encode(self) -> String {
        match self {
            Self::Empty => "empty".to_owned(),
            Self::Claimed(Claim { member, by }) => format!("claimed {member} {:016x}", by.0),
            Self::Restore => "restore".to_owned(),
            Self::Inquiring => "inquiring".to_owned(),
            Self::Rival(node) => format!("rival {node}"),
        }
    }

    fn decode(text: &str) -> Option<Self> {
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["empty"] => Some(Self::Empty),
            ["claimed", member, by] => Some(Self::Claimed(Claim {
                member: NodeId(member.parse().ok()?),
                by: ClusterUid(u64::from_str_radix(by, 16).ok()?),
            })),
            ["restore"] => Some(Self::Restore),
            ["inquiring"] => Some(Self::Inquiring),
            ["rival", node] => Some(Self::Rival(NodeId(node.parse().ok()?))),
            _ => None,
        }
    }
}

impl Identity {
    /// The replica that votes and counts in majorities.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        ReplicaId { node: self.node_id, incarnation: self.incarnation }
    }

    pub(crate) fn check_settings(&self) -> Result<(), IdentityError> {
        let bad = |what, problem: &str| {
            Err(IdentityError::BadSetting { what, problem: problem.to_owned() })
        };
        if !is_cluster_id(&self.cluster_id) {
            return bad("cluster-id", CLUSTER_ID_RULE);
        }
        if self.node_id == NodeId::ZERO {
            return bad("node-id", "must not be 0");
        }
        Ok(())
    }

    /// The file's text.
    #[must_use]
    pub fn encode(&self) -> String {
        IdentityFile::settled(self.clone()).encode()
    }

    /// Reads the text back. `path` is for the messages.
    ///
    /// # Errors
    /// [`IdentityError::Corrupt`], [`IdentityError::NewerVersion`], [`IdentityError::Unfinished`],
    /// [`IdentityError::Unrecovered`].
    pub fn decode(path: &Path, text: &[u8]) -> Result<Self, IdentityError> {
        IdentityFile::decode(path, text)?.into_settled(path)
    }

    /// Checks the directory's identity against `wanted`, or gives an empty directory that identity.
    /// Returns the identity on disk, which keeps its original incarnation, and whether the
    /// directory still needs its first log.
    pub fn open_or_create(
        disk: &dyn Disk,
        dir: &Path,
        wanted: Self,
    ) -> Result<(Self, bool), IdentityError> {
        wanted.check_settings()?;
        let path = dir.join(NAME);
        if disk.exists(&path)? {
            let file = IdentityFile::read(disk, &path)?;
            let beginning = file.beginning;
            let found = file.into_settled(&path)?;
            found.check_is(Some(&wanted.cluster_id), Some(wanted.node_id), &path)?;
            return Ok((found, beginning));
        }
        if let Some(entry) = first_data(disk, dir)? {
            return Err(IdentityError::Missing { path: dir.to_path_buf(), entry });
        }
        let file = IdentityFile { beginning: true, ..IdentityFile::settled(wanted) };
        file.write(disk, dir)?;
        Ok((file.identity, true))
    }

    /// Refuses the identity of another cluster or node. `None` accepts any.
    fn check_is(
        &self,
        cluster_id: Option<&str>,
        node_id: Option<NodeId>,
        path: &Path,
    ) -> Result<(), IdentityError> {
        let foreign = |what, expected: String, found: String| {
            Err(IdentityError::Foreign { path: path.to_path_buf(), what, expected, found })
        };
        if let Some(expected) = cluster_id
            && expected != self.cluster_id
        {
            return foreign("cluster-id", expected.to_owned(), self.cluster_id.clone());
        }
        if let Some(expected) = node_id
            && expected != self.node_id
        {
            return foreign("node-id", expected.to_string(), self.node_id.to_string());
        }
        Ok(())
    }
}

impl IdentityFile {
    /// Nothing is under way.
    pub(crate) const fn settled(identity: Identity) -> Self {
        Self {
            identity,
            moving: None,
            recovering: None,
            restoring: false,
            beginning: false,
            splitting: false,
            removed: false,
            origin: None,
            left: None,
        }
    }

    pub(crate) fn into_settled(self, path: &Path) -> Result<Identity, IdentityError> {
        let path = path.to_path_buf();
        if self.restoring {
            return Err(IdentityError::Unrestored { path });
        }
        if self.splitting || self.removed {
            let why =
                if self.removed { "the region was moved away" } else { "a split was interrupted" };
            return Err(IdentityError::NoReplica { path, why });
        }
        match (self.moving, self.recovering) {
            (None, None) => Ok(self.identity),
            (Some(to), _) => Err(IdentityError::Unfinished { path, to }),
            (None, Some(_)) => Err(IdentityError::Unrecovered { path }),
        }
    }

    /// The oldest format version that has all of these lines.
    const fn version(&self) -> u32 {
        if self.origin.is_some() || self.left.is_some() {
            VERSION
        } else if self.splitting || self.removed {
            REGIONS_VERSION
        } else if self.beginning {
            BEGINNING_VERSION
        } else {
            PLAIN_VERSION
        }
    }

    fn encode(&self) -> String {
        let Identity { cluster_id, node_id, incarnation, joining } = &self.identity;
        let version = self.version();
        let mut text = format!(
            "{MAGIC} {version}\ncluster-id {cluster_id}\nnode-id {node_id}\nincarnation {incarnation:016x}\n"
        );
        if *joining {
            text.push_str("joining yes\n");
        }
        if let Some(to) = &self.moving {
            writeln!(text, "moving {to}").expect("writing to a string");
        }
        if let Some(before) = self.recovering {
            writeln!(text, "recovering {before:016x}").expect("writing to a string");
        }
        let marks = [
            ("restoring", self.restoring),
            ("beginning", self.beginning),
            ("splitting", self.splitting),
            ("removed", self.removed),
        ];
        for (name, _) in marks.into_iter().filter(|(_, is_set)| *is_set) {
            writeln!(text, "{name} yes").expect("writing to a string");
        }
        if let Some(origin) = self.origin {
            writeln!(text, "origin {}", origin.encode()).expect("writing to a string");
        }
        if let Some(at) = self.left {
            writeln!(text, "left {at}").expect("writing to a string");
        }
        let crc = checksum::crc32c(text.as_bytes());
        writeln!(text, "crc32c {crc:08x}").expect("writing to a string");
        text
    }

    fn decode(path: &Path, text: &[u8]) -> Result<Self, IdentityError> {
        let mut lines = Lines { path, text, offset: 0 };
        let stated = lines.field(MAGIC)?;
        let version = match stated.parse::<u32>() {
            Ok(found @ PLAIN_VERSION..=VERSION) => found,
            Ok(found) if found > VERSION => {
                return Err(IdentityError::NewerVersion { path: path.to_path_buf(), found });
            }
            _ => return Err(lines.corrupt(0, format!("version {VERSION}"), stated)),
        };
        let cluster_id = lines.field("cluster-id")?.to_owned();
        let node_id = NodeId(lines.parsed("node-id", DECIMAL)?);
        let incarnation = lines.parsed("incarnation", HEXADECIMAL)?;
        let joining = lines.optional_yes("joining")?;
        let moving = lines.optional("moving", TEXT)?;
        let recovering = lines.optional("recovering", HEXADECIMAL)?;
        let restoring = lines.optional_yes("restoring")?;
        let beginning = lines.optional_yes("beginning")?;
        let splitting = lines.optional_yes("splitting")?;
        let removed = lines.optional_yes("removed")?;
        let origin = lines.optional("origin", ORIGIN)?;
        let left = lines.optional("left", DECIMAL)?.map(LogIndex);
        let at = lines.offset;
        let expected = format!("{:08x}", checksum::crc32c(&text[..at]));
        let found = lines.field("crc32c")?;
        if found != expected {
            return Err(lines.corrupt(at, format!("crc32c {expected}"), found));
        }
        if lines.offset != text.len() {
            return Err(lines.corrupt(lines.offset, "the end of the file".into(), "more bytes"));
        }
        let identity = Identity { cluster_id, node_id, incarnation, joining };
        let file = Self {
            identity,
            moving,
            recovering,
            restoring,
            beginning,
            splitting,
            removed,
            origin,
            left,
        };
        if version != file.version() {
            return Err(lines.corrupt(0, format!("version {}", file.version()), stated));
        }
        Ok(file)
    }

    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Result<Self, IdentityError> {
        let file = disk.open(path, OpenMode::Read)?;
        let len = file.len()?;
        if len > MAX_BYTES {
            return Err(IdentityError::Corrupt {
                path: path.to_path_buf(),
                offset: 0,
                expected: format!("at most {MAX_BYTES} bytes"),
                found: format!("{len} bytes"),
            });
        }
        let mut text = vec![0; len as usize];
        file.read_exact_at(0, &mut text)?;
        Self::decode(path, &text)
    }

    /// Reads the file, and checks it against the values that the operator has stated.
    pub(crate) fn read_as_stated(
        disk: &dyn Disk,
        path: &Path,
        cluster_id: Option<&str>,
        node_id: Option<NodeId>,
    ) -> Result<Self, IdentityError> {
        let file = Self::read(disk, path)?;
        file.identity.check_is(cluster_id, node_id, path)?;
        Ok(file)
    }

    /// Writes the file atomically, and replaces an existing one.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
        Ok(files::replace(disk, dir, NAME, self.encode().as_bytes())?)
    }
}

/// What an error expects of a field's value, and the parser of the value.
type Format<T> = (&'static str, fn(&str) -> Option<T>);

const DECIMAL: Format<u64> = ("a number", |text| text.parse().ok());
const HEXADECIMAL: Format<u64> = ("a hexadecimal number", |hex| u64::from_str_radix(hex, 16).ok());
const TEXT: Format<String> = ("any text", |text| Some(text.to_owned()));
const ORIGIN: Format<Origin> = ("an origin", Origin::decode);
const YES: Format<()> = ("yes", |text| (text == "yes").then_some(()));

/// Reads `name value` lines, and tracks the offset.
struct Lines<'a> {
    path: &'a Path,
    text: &'a [u8],
    offset: usize,
}

impl<'a> Lines<'a> {
    fn field(&mut self, name: &str) -> Result<&'a str, IdentityError> {
        let at = self.offset;
        let rest = &self.text[at..];
        let line = rest.split(|&b| b == b'\n').next().unwrap_or_default();
        let parsed = std::str::from_utf8(line)
            .ok()
            .filter(|_| line.len() < rest.len())
            .and_then(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let Some(value) = parsed else {
            let shown =
                String::from_utf8_lossy(&line[..line.len().min(64)]).escape_debug().to_string();
            return Err(self.corrupt(at, format!("a line \"{name} …\""), &format!("\"{shown}\"")));
        };
        self.offset = at + line.len() + 1;
        Ok(value)
    }

    /// A field whose value has this format.
    fn parsed<T>(&mut self, name: &str, format: Format<T>) -> Result<T, IdentityError> {
        let (expected, parse) = format;
        let at = self.offset;
        let value = self.field(name)?;
        parse(value).ok_or_else(|| self.corrupt(at, expected.into(), value))
    }

    /// A field that may be left out.
    fn optional<T>(&mut self, name: &str, format: Format<T>) -> Result<Option<T>, IdentityError> {
        let here = self.text[self.offset..].strip_prefix(name.as_bytes());
        if !here.is_some_and(|rest| rest.starts_with(b" ")) {
            return Ok(None);
        }
        self.parsed(name, format).map(Some)
    }

    /// Whether the field is there, which then says `yes`.
    fn optional_yes(&mut self, name: &str) -> Result<bool, IdentityError> {
        Ok(self.optional(name, YES)?.is_some())
    }

    fn corrupt(&self, offset: usize, expected: String, found: &str) -> IdentityError {
        IdentityError::Corrupt {
            path: self.path.to_path_buf(),
            offset,
            expected,
            found: found.to_owned(),
        }
    }
}

/// The identity in a data directory, even if a recovery was interrupted there. Blocks.
pub fn stored_identity(disk: &dyn Disk, dir: &Path) -> Option<Identity> {
    let file = IdentityFile::read(disk, &dir.join(NAME)).ok()?;
    (!file.removed && !file.restoring).then_some(file.identity)
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_env::sim::SimDisk;

    fn identity() -> Identity {
        Identity {
            cluster_id: "beach".into(),
            node_id: NodeId(3),
            incarnation: 0x9f3c_62a1_d04e_77b8,
            joining: false,
        }
    }

    fn decode(text: &str) -> Result<Identity, IdentityError> {
        Identity::decode(Path::new("D/IDENTITY"), text.as_bytes())
    }

    #[test]
    fn the_text_round_trips() {
        let text = identity().encode();
        assert!(text.starts_with(
            "beachdb-identity 1\ncluster-id beach\nnode-id 3\nincarnation 9f3c62a1d04e77b8\ncrc32c "
        ));
        assert_eq!(decode(&text).unwrap(), identity());
        let joining = Identity { joining: true, ..identity() };
        assert!(joining.encode().contains("77b8\njoining yes\ncrc32c "));
        assert_eq!(decode(&joining.encode()).unwrap(), joining);
        let recovering = IdentityFile { recovering: Some(7), ..IdentityFile::settled(identity()) };
        let text = recovering.encode();
        assert!(text.contains("77b8\nrecovering 0000000000000007\ncrc32c "), "{text}");
        assert_eq!(IdentityFile::decode(Path::new("I"), text.as_bytes()).unwrap(), recovering);
        let error = decode(&text).unwrap_err().to_string();
        assert!(error.ends_with("beachd recover --data-dir D --force-new-cluster"), "{error}");
        let file =
            IdentityFile { moving: Some("damaged-7".into()), ..IdentityFile::settled(joining) };
        assert_eq!(IdentityFile::decode(Path::new("I"), file.encode().as_bytes()).unwrap(), file);
        let error = decode(&file.encode()).unwrap_err().to_string();
        assert!(error.contains("moved the old data to damaged-7; run it again"), "{error}");
        assert!(error.ends_with("beachd rejoin --data-dir D"), "{error}");
    }

    /// Their checksums were made by a separate encoder.
    #[test]
    fn the_examples_of_the_page_are_what_is_written() {
        let page = include_str!("../../proto-spec/data-dir.md");
        let joining = Identity { joining: true, ..identity() };
        let new = IdentityFile { beginning: true, ..IdentityFile::settled(joining) };
        for text in [identity().encode(), new.encode()] {
            assert!(page.contains(&format!("```text\n{text}```")), "{text}");
        }
    }

    #[test]
    fn every_flipped_byte_and_every_truncation_is_refused() {
        let joining = Identity { joining: true, ..identity() };
        let moving = Some("damaged-7".into());
        let file = IdentityFile {
            identity: joining,
            moving,
            recovering: Some(7),
            restoring: true,
            beginning: true,
            splitting: true,
            removed: true,
            left: Some(LogIndex(9)),
            origin: Some(Origin::Claimed(Claim { member: NodeId(3), by: ClusterUid(0xab) })),
        };
        let text = file.encode().into_bytes();
        assert_eq!(IdentityFile::decode(Path::new("I"), &text).unwrap(), file);
        for at in 0..text.len() {
            let mut flipped = text.clone();
            flipped[at] ^= 0x04;
            IdentityFile::decode(Path::new("I"), &flipped).unwrap_err();
            IdentityFile::decode(Path::new("I"), &text[..at]).unwrap_err();
        }
    }

    #[test]
    fn a_newer_version_says_what_to_do() {
        let error = decode("beachdb-identity 5\nwhatever\n").unwrap_err();
        assert!(matches!(error, IdentityError::NewerVersion { found: 5, .. }));
        assert!(
            error.to_string().contains("use the newer beachd that wrote this directory"),
            "{error}"
        );
    }

    /// An `IDENTITY` file with a line that older versions do not know has a higher version, so they
    /// refuse it.
    #[test]
    fn a_line_that_older_versions_do_not_know_has_a_version_of_its_own() {
        let settled = IdentityFile::settled(identity());
        assert!(settled.encode().starts_with("beachdb-identity 1\n"));
        let beginning = IdentityFile { beginning: true, ..settled };
        let text = beginning.encode();
        assert!(text.starts_with("beachdb-identity 2\n"), "{text}");
        assert_eq!(IdentityFile::decode(Path::new("I"), text.as_bytes()).unwrap(), beginning);
    }

    /// Guarantee: C10
    #[test]
    fn pitfall_31_another_cluster_or_node_is_refused_by_name() {
        let found = identity();
        let error = found
            .check_is(Some("lake"), Some(found.node_id), Path::new("I"))
            .unwrap_err()
            .to_string();
        assert_eq!(
            error,
            "I: this directory belongs to cluster-id beach, but beachd was started with cluster-id lake: \
             correct --cluster-id or --data-dir"
        );
        let error =
            found.check_is(Some("beach"), Some(NodeId(4)), Path::new("I")).unwrap_err().to_string();
        assert!(error.contains("node-id 3, but beachd was started with node-id 4"), "{error}");
    }

    /// A data directory counts as empty if it contains only `lost+found` and empty mount points.
    #[test]
    fn new_file_systems_are_an_empty_directory() {
        let disk = SimDisk::new(1);
        let dir = Path::new("data");
        for new in ["lost+found", "engine/lost+found", "raft"] {
            disk.create_dir_all(&dir.join(new)).unwrap();
        }
        let made = Identity::open_or_create(&disk, dir, identity()).unwrap();
        assert_eq!(made, (identity(), true));
    }

    #[test]
    fn impossible_settings_are_refused() {
        for cluster_id in ["", "a b", "a\nnode-id 7", "näme", &"x".repeat(256)] {
            let wanted = Identity { cluster_id: cluster_id.into(), ..identity() };
            assert!(wanted.check_settings().is_err(), "{cluster_id:?}");
        }
        assert!(Identity { node_id: NodeId(0), ..identity() }.check_settings().is_err());
    }
}
